"""A cluster forked from the last survivor of another, with both running under faults."""

from __future__ import annotations

import pytest

from chaos.checkers import check_history
from chaos.checkers.counters import FRESH
from chaos.checkers.resources.rings.model import RESTORED
from chaos.simulation.cluster.world import World
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.runtime.determinism import deterministic
from chaos.simulation.schedule import Nemesis, draw
from raftcoord.cli.backups.recovery import found_cluster
from raftcoord.consensus.bootstrap.stopped_node import StoppedNodeData
from raftcoord.machine.successor import LEAP
from tests.chaos.simulation.cluster.successors import ALL, EPHEMERAL, judges, run_under_faults


def interrupted(seed: int) -> World:
    """Run a cluster under faults and stop it without a recovery phase."""
    world = World(seed, profile=EPHEMERAL)
    for member in world.members.values():
        member.cluster = "former"
    with deterministic(world.loop.time, seed), world.sizes.in_force():
        world.begin()
        nemesis = Nemesis(world, draw(seed, world.profile))
        world.run(world.profile.seconds)
        nemesis.end()
    return world


@pytest.mark.parametrize("seed", [1, 2])
def test_new_cluster_satisfies_all_invariants(seed: int) -> None:
    old = interrupted(seed)
    found = [member for member in old.members.values() if not member.damaged]
    left = found[seed % len(found)]
    left.disk.crash(left.rng, power=True)
    # Joining members start after an index that was never applied as an entry.
    watching = [one for one in judges() if not isinstance(one, Logs)]
    new = World(seed + 100, profile=ALL, observers=watching)
    known = {other.name: other.addresses for other in new.members.values()}
    for member in new.members.values():
        member.start_as = "join"
    first = new.members[left.name]
    first.disk, first.start_as = left.disk, "normal"
    with new.loop.host(first.name):
        env = first.create_environment(new.loop, new.sync, pytest.fail)
        settings = first.make(env, known, None).node.settings  # type: ignore[arg-type]
        remains = StoppedNodeData(env, settings)
        assert (remains.cluster, remains.votes) == ("former", True)
        revision = found_cluster(remains)
        first.disk.crash(first.rng, power=True)
        begun = StoppedNodeData(env, settings)
        first.disk.crash()
    assert (begun.last, [*begun.members.members]) == (remains.last + LEAP, [first.name])
    run_under_faults(new, seed + 100)
    history = new.history()
    history.run.update({FRESH: False, RESTORED: True})
    verdict = check_history(history)
    assert verdict.good, verdict.violations
    assert not verdict.undecided
    for member in new.members.values():
        assert member.node is not None
        assert member.node.applied > LEAP + revision
        assert member.node.core.is_voter()
    old.loop.close()
    new.loop.close()
