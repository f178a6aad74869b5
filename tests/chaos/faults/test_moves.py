"""Members that restart at a new address are reached, and the log records the address."""

from raftcoord.consensus.rules.membership import Configuration
from tests.chaos.faults.harness import FaultHarness


def recorded(sim: FaultHarness) -> dict[str, set[str]]:
    """Return member → its peer addresses according to all logs."""
    found: dict[str, set[str]] = {name: set() for name in sim.world.members}
    for member in sim.world.members.values():
        assert member.node is not None
        configuration: Configuration = member.node.core.history.current
        for name, one in configuration.members.items():
            found[name].add(one.peer)
    return found


def actual(sim: FaultHarness) -> dict[str, set[str]]:
    return {name: {member.addresses[0]} for name, member in sim.world.members.items()}


def test_all_members_move_at_once() -> None:
    sim = FaultHarness()
    before = recorded(sim)
    sim.inject("move_all")
    sim.run(8.0)
    assert sim.world.leader() is not None
    assert recorded(sim) == actual(sim)
    assert all(before[name].isdisjoint(now) for name, now in actual(sim).items())
    sim.settle()


def test_members_that_move_one_by_one_are_recorded_while_the_others_run() -> None:
    """Running members have the old address configured and can learn the new one only by log."""
    sim = FaultHarness()
    moved = set()
    for seed in range(6):
        moved.add(sim.inject("move", seed))
        sim.run(4.0)
        assert recorded(sim) == actual(sim)
    assert moved == set(sim.world.members)
    sim.settle()
