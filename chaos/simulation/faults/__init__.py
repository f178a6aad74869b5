"""The faults that the nemesis can inject, by name.

A fault is a function of a `FaultContext`. It picks its victims, injects the fault, schedules the
repair, and returns whether it applied.
"""

from chaos.simulation.faults import (
    clocks,
    disks,
    intruders,
    links,
    moves,
    operations,
    processes,
    upgrades,
)
from chaos.simulation.faults import corruption as damage
from chaos.simulation.faults import garbage as strangers
from chaos.simulation.faults import journal_tail as tails
from chaos.simulation.faults import membership as changes
from chaos.simulation.faults.context import Act, Catalogue, Fault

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
