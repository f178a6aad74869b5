"""A cluster restored from another's backup, with both running under faults."""

from __future__ import annotations

import pytest

from chaos.checkers import check_history
from chaos.checkers.counters import FRESH
from chaos.checkers.resources.rings.model import RESTORED
from chaos.simulation.cluster.world import World
from chaos.simulation.profiles import Profile
from raftcoord.consensus.bootstrap import backups
from raftcoord.consensus.rules.membership import Configuration, Member
from raftcoord.machine.successor import LEAP, Successor
from tests.chaos.simulation.cluster.successors import ALL, EPHEMERAL, judges, run_under_faults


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
