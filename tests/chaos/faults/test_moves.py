"""Members that restart at a new address are reached, and the log records the address."""

from raftcoord.consensus.rules.membership import Configuration
from tests.chaos.faults.harness import Scene


def recorded(scene: Scene) -> dict[str, set[str]]:
    """Return member → its peer addresses according to all logs."""
    found: dict[str, set[str]] = {name: set() for name in scene.world.members}
    for member in scene.world.members.values():
        assert member.node is not None
        configuration: Configuration = member.node.raft.history.current
        for name, one in configuration.members.items():
            found[name].add(one.peer)
    return found


def actual(scene: Scene) -> dict[str, set[str]]:
    return {name: {member.addresses[0]} for name, member in scene.world.members.items()}


def test_all_members_move_at_once() -> None:
    scene = Scene()
    before = recorded(scene)
    scene.do("move_all")
    scene.run(8.0)
    assert scene.world.leader() is not None
    assert recorded(scene) == actual(scene)
    assert all(before[name].isdisjoint(now) for name, now in actual(scene).items())
    scene.settle()


def test_members_that_move_one_by_one_are_recorded_while_the_others_run() -> None:
    """Running members have the old address configured and can learn the new one only by log."""
    scene = Scene()
    moved = set()
    for seed in range(6):
        moved.add(scene.do("move", seed))
        scene.run(4.0)
        assert recorded(scene) == actual(scene)
    assert moved == set(scene.world.members)
    scene.settle()
