"""A cluster restored from another's backup, with both running under faults."""

from __future__ import annotations

import pytest

from chaos.checkers import check_history
from chaos.checkers.counters import FRESH
from chaos.checkers.resources.rings.model import RESTORED
from chaos.simulation.cluster.recovery import settle
from chaos.simulation.cluster.world import World
from chaos.simulation.judges import all_judges
from chaos.simulation.judges.safety.applied_log import AppliedLog
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.judges.service.callbacks import Callbacks
from chaos.simulation.judges.service.sagas import SagaRequests
from chaos.simulation.observer import Observer
from chaos.simulation.profiles import PROFILES, Profile, replace
from chaos.simulation.runtime.determinism import deterministic
from chaos.simulation.schedule import Nemesis, draw
from raftcoord.consensus.bootstrap import backups
from raftcoord.consensus.rules.membership import Configuration, Member
from raftcoord.machine.successor import LEAP, Successor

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

    def applied(self, time: float, member: str, index: int, term: int, *_: object) -> None:
        self._entries.add((index, term))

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


@pytest.mark.parametrize(("seed", "before"), [(1, ALL), (2, EPHEMERAL)])
def test_new_cluster_satisfies_all_invariants(seed: int, before: Profile) -> None:
    old = World(seed, profile=before)
    run_under_faults(old, seed)
    leader = old.leader()
    assert leader is not None
    state = old.members[leader].machine
    assert state is not None
    new = World(seed + 100, profile=ALL, observers=judges())
    for name, member in new.members.items():
        successor = Successor()
        successor.restore(state.pack())
        known = {other.name: other.addresses for other in new.members.values()}
        with new.loop.host(name):
            env = member.create_environment(new.loop, new.sync, pytest.fail)
            settings = member.make(env, known, None).node.settings  # type: ignore[arg-type]
            backups.make_data(
                env,
                settings,
                successor.found_cluster("old"),
                index=successor.applied,
                clock=successor.clock,
                birth=7,
            )
        member.disk.crash()
        member.start_as = "normal"
    members = {name: Member(*member.addresses, 7) for name, member in new.members.items()}
    new._membership._index, new._membership._newest = (
        successor.applied,
        Configuration(members, origin=7),
    )
    run_under_faults(new, seed + 100)
    if before is EPHEMERAL:  # otherwise the checkers see state from the old cluster's clients
        history = new.history()
        history.run.update({FRESH: False, RESTORED: True})
        verdict = check_history(history)
        assert verdict.good, verdict.violations
        assert not verdict.undecided
    for member in new.members.values():
        assert member.node is not None
        assert member.node.applied > LEAP + state.applied
    old.loop.close()
    new.loop.close()
