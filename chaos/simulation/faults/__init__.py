"""The faults that the nemesis can inject, by name.

A fault is a function of a `FaultContext`. It picks its victims, injects the fault, schedules the
repair, and returns whether it applied.
"""

from chaos.simulation.faults import (
    backups,
    clocks,
    corruption,
    disks,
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

FAULTS: dict[str, Fault] = {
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
}
"""All faults. Reordering them changes the schedule of every seed."""

__all__ = ["FAULTS", "Fault", "FaultContext", "FaultRegistry"]
