"""An upgrade, node by node, and nodes that are put back to the build they had.

They are drawn only where the profile asks for them: elsewhere there is one build.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from chaos.simulation.cluster.builds import NEW, OLD
from chaos.simulation.faults.context import Act, Catalogue
from chaos.simulation.faults.processes import come_back

if TYPE_CHECKING:
    from raftcoord.commands import Levels

FAULTS = Catalogue()

_TOLD = 0.7
"""Share of upgrades that use SIGTERM instead of SIGKILL."""


@FAULTS.of(0)
def upgrade(act: Act) -> bool:
    """Restart one old node with the new build."""
    old = [name for name, member in act.world.members.items() if member.levels is OLD]
    return bool(old) and _exchange(act, act.rng.choice(sorted(old)), NEW)


@FAULTS.of(0)
def downgrade(act: Act) -> bool:
    """Restart one new node with the old build.

    It works if other old nodes remain, and exits as too old if the feature level has risen.
    """
    world = act.world
    new = [name for name, member in world.members.items() if member.levels is NEW]
    return bool(new) and _exchange(act, act.rng.choice(sorted(new)), OLD)


def _exchange(act: Act, name: str, levels: Levels) -> bool:
    world, rng = act.world, act.rng
    if name not in world.alive():
        return False
    down = rng.uniform(0.05, 1.0)
    act.note(f"{name} to level {levels.highest}")

    def again() -> None:
        come_back(act, name, down)

    world.hosts[name].levels = levels
    if rng.random() >= _TOLD or not world.stop(name, again):
        world.kill(name)
        again()
    return True
