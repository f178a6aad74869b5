"""A follower at which a client waits learns of a commit without a heartbeat. No time passes."""

from raftcoord.consensus import messages as msg
from tests.consensus.harness.lockstep import World, acknowledged


def idle_cluster(*, waiters_at_b):
    world = World(deferral=0.02)
    world.members["B"].host.waiters = waiters_at_b
    world.elect("A")
    world.pump(rounds=2)
    return world


def commit_without_b(world, value):
    outcomes = world.propose("A", value)
    world.exchange("AC", rounds=6)
    assert acknowledged(outcomes) == [value]


def pushed_to_b(world):
    return [one for one in world.in_flight("A", "B") if isinstance(one, msg.Committed)]


def test_only_the_follower_with_a_waiting_client_applies_an_entry_at_once():
    world = idle_cluster(waiters_at_b=True)
    for values in "x", "xy":
        world.propose("A", values[-1])
        world.exchange(rounds=6)
        assert world.seen("B") == list(values)
        assert world.seen("C") == list(values[:-1])


def test_a_client_that_began_to_wait_after_the_last_heartbeat_is_served_at_once():
    world = idle_cluster(waiters_at_b=False)
    world.members["B"].host.waiters = True
    commit_without_b(world, "x")
    assert not pushed_to_b(world)
    world.exchange(rounds=6)
    assert world.seen("B") == ["x"]


def test_commits_do_not_pile_up_for_a_follower_that_reads_nothing():
    world = idle_cluster(waiters_at_b=True)
    for number in range(world.settings.window + 10):
        commit_without_b(world, str(number))
    assert len(pushed_to_b(world)) == world.settings.window
