"""Members that are stopped, and started again under another address.

All configuration files have the new address from then on. Processes that run have read the old one.
"""

from __future__ import annotations

from chaos.simulation.faults.context import Act, Catalogue
from chaos.simulation.faults.processes import come_back

FAULTS = Catalogue()


@FAULTS.of(0)
def move(act: Act) -> bool:
    """Restart one member at a new address.

    All configuration files get the new address, but running processes have read the old one.
    """
    return _move(act, [act.member()])


@FAULTS.of(0)
def move_all(act: Act) -> bool:
    """Restart all members at new addresses, so that every address in the log is stale."""
    return _move(act, sorted(act.world.members))


def _move(act: Act, names: list[str]) -> bool:
    for name in names:
        act.world.kill(name)
    for name in names:
        act.world.hosts[name].moves += 1
        come_back(act, name, act.rng.uniform(0.05, 1.5))
    act.note(" ".join(names))
    return True
