"""The faults that the nemesis can inject, by name.

A fault is a function of a `FaultContext`. It picks its victims, injects the fault, schedules the
repair, and returns whether it applied.
"""

from chaos.simulation.faults import (
    changes,
    clocks,
    damage,
    disks,
    intruders,
    links,
    moves,
    operations,
    processes,
    strangers,
    tails,
    upgrades,
)
from chaos.simulation.faults.act import Act, Catalogue, Fault

FAULTS: dict[str, Fault] = {
    **processes.FAULTS,
    **links.FAULTS,
    **strangers.FAULTS,
    **intruders.FAULTS,
    **disks.FAULTS,
    **damage.FAULTS,
    **tails.FAULTS,
    **clocks.FAULTS,
    **operations.FAULTS,
    **changes.FAULTS,
    **upgrades.FAULTS,
    **moves.FAULTS,
}
"""All faults. Reordering them changes the schedule of every seed."""

__all__ = ["FAULTS", "Act", "Catalogue", "Fault"]
