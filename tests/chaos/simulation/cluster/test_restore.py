"""A cluster restored from another's backup, running under faults."""

from __future__ import annotations

from chaos.simulation.cluster.restore import restore, take_backup
from chaos.simulation.cluster.world import World
from chaos.simulation.profiles import replace
from chaos.simulation.simulate import simulate
from chaos.simulation.situations import Situation
from raftcoord.machine.successor import LEAP
from tests.chaos.simulation.cluster.successors import ALL, judges, run_under_faults


def test_new_cluster_satisfies_all_invariants() -> None:
    outcome = simulate(2, replace(ALL, start="restore"))
    assert (outcome.broken, outcome.undecided) == (None, {})
    assert Situation.RESTORED in outcome.situations


def test_new_cluster_keeps_running_with_inherited_resources() -> None:
    """The reference models and the checkers know nothing of the former cluster's clients."""
    world = World(101, profile=ALL, observers=judges())
    restore(world, take_backup(1, ALL))
    run_under_faults(world, 101)
    for member in world.members.values():
        assert member.node is not None
        assert member.node.applied > LEAP
    world.loop.close()
