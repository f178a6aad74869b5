"""The faults that the nemesis can inject, by name.

A fault is a function of a `FaultContext`. It picks its victims, injects the fault, schedules the
repair, and returns whether it applied.
"""

from chaos.simulation.faults import (
    backups,
    clients,
    clocks,
    corruption,
    disks,
    first_start,
    folders,
    garbage,
    intruders,
    journal_tail,
    links,
    membership,
    operations,
    other_cluster,
    processes,
    snapshots,
    stalls,
)
from chaos.simulation.faults.context import Fault, FaultContext, FaultRegistry

CLUSTER_FAULTS: dict[str, Fault] = {
    **processes.FAULTS,
    **links.FAULTS,
    **garbage.FAULTS,
    **intruders.FAULTS,
    **disks.FAULTS,
    **corruption.FAULTS,
    **journal_tail.FAULTS,
    **clocks.FAULTS,
    **operations.FAULTS,
    **membership.FAULTS,
    **snapshots.FAULTS,
    **backups.FAULTS,
    **stalls.FAULTS,
    **other_cluster.FAULTS,
    **folders.FAULTS,
    **first_start.FAULTS,
}
"""The faults that `mixed` draws from. Reordering them changes the schedule of every seed."""
FAULTS = CLUSTER_FAULTS | clients.FAULTS

__all__ = ["CLUSTER_FAULTS", "FAULTS", "Fault", "FaultContext", "FaultRegistry"]
