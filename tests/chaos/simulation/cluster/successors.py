"""Running and judging a cluster that continues the state of another."""

from __future__ import annotations

from chaos.simulation.cluster.recovery import settle
from chaos.simulation.cluster.world import World
from chaos.simulation.judges import all_judges
from chaos.simulation.judges.safety.applied_log import AppliedLog
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.judges.service.callbacks import Callbacks
from chaos.simulation.judges.service.sagas import SagaRequests
from chaos.simulation.observer import AppliedEntry, Observer
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.runtime.determinism import deterministic
from chaos.simulation.schedule import Nemesis, draw

ALL = replace(PROFILES["three"], seconds=5.0)
EPHEMERAL = replace(ALL, workloads=("locks", "sessions"))
"""Workloads that leave no state in a restored cluster."""


def run_under_faults(world: World, seed: int) -> None:
    with deterministic(world.loop.time, seed), world.sizes.in_force():
        world.begin()
        nemesis = Nemesis(world, draw(seed, world.profile))
        world.run(world.profile.seconds)
        nemesis.end()
        settle(world)


class AppliedEntries(Observer):
    """Index and term of each applied entry: replaces `AppliedLog`, which counts from entry 1."""

    def __init__(self) -> None:
        self._entries: set[tuple[int, int]] = set()

    def applied(self, entry: AppliedEntry) -> None:
        self._entries.add((entry.index, entry.term))

    def contains(self, index: int, term: int) -> bool:
        return (index, term) in self._entries


def judges() -> list[Observer]:
    """Return the judges that do not need a cluster's log from its very first entry."""
    found = [
        one for one in all_judges() if not isinstance(one, AppliedLog | Callbacks | SagaRequests)
    ]
    entries = AppliedEntries()
    next(one for one in found if isinstance(one, Logs)).is_applied = entries.contains
    return [entries, *found]
