"""Followers beyond the quorum get their entries later and together, unless a client waits."""

from tests.consensus.harness.lockstep import World, acknowledged

PERIOD = 0.02


def with_slow_b(*, waiters: bool = False) -> World:
    """Return a cluster in which leader A has just committed an entry without B."""
    world = World(deferral=PERIOD)
    world.members["B"].host.waiters = waiters
    world.elect("A")
    world.pump(rounds=2)
    world.propose("A", "first")
    world.exchange("AC")
    world.exchange()
    return world


def commit(world: World, value: str, *, through: str = "A") -> None:
    """Commit a value without letting time pass."""
    outcomes = world.propose(through, value)
    world.exchange(rounds=6)
    assert acknowledged(outcomes) == [value]


def test_the_slower_follower_gets_one_append_at_the_end_of_the_period() -> None:
    world = with_slow_b()
    for value in "xyz":
        commit(world, value)
    assert not world.holds("B", "x")
    assert world["A"].is_idle()
    assert world["A"].wake_at() == world.now + PERIOD
    world.tick("A", dt=PERIOD)
    assert [len(append.entries) for append in world.in_flight("A", "B")] == [3]
    world.exchange()
    assert world.seen("B") == ["first", "x", "y", "z"]


def test_a_follower_with_waiting_clients_is_not_deferred() -> None:
    world = with_slow_b(waiters=True)
    commit(world, "x")
    assert world.holds("B", "x")


def test_a_write_through_a_deferred_follower_does_not_wait() -> None:
    commit(with_slow_b(), "x", through="B")


def test_a_read_through_a_deferred_follower_sees_the_latest_write_at_once() -> None:
    world = with_slow_b()
    commit(world, "x")
    index = world.read("B")
    world.exchange(rounds=6)
    assert index == [world["A"].core.commit]
    assert world.seen("B") == ["first", "x"]


def test_a_silent_member_of_the_quorum_costs_one_period() -> None:
    world = with_slow_b()
    world.isolate("C")
    outcomes = world.propose("A", "x")
    world.exchange()
    assert not outcomes
    world.pump(rounds=1, dt=PERIOD)
    assert acknowledged(outcomes) == ["x"]
    for value in "yz":
        commit(world, value)


def test_a_deferred_follower_that_has_become_faster_joins_the_quorum() -> None:
    world = with_slow_b()
    world.propose("A", "x")
    world.tick("A", dt=PERIOD)
    world.exchange("AC")  # C was sent this entry earlier than B, so its lead does not count
    world.propose("A", "y")
    world.exchange("AB")
    commit(world, "z")
    assert (world.holds("B", "z"), world.holds("C", "z")) == (True, False)


def test_a_deferred_follower_does_not_delay_the_failover() -> None:
    """B campaigns first, and cannot win with its shorter log."""
    world = with_slow_b()
    commit(world, "x")
    world.kill("A")
    world.tick(dt=world.settings.stagger / 5)
    world.exchange(rounds=10)
    assert world.leaders == "C"
    assert world.seen("C") == ["first", "x"]


def test_leadership_is_handed_to_a_deferred_follower_at_once() -> None:
    world = with_slow_b()
    commit(world, "x")
    world["A"].transfer("B", lambda _: None)
    world.exchange(rounds=10)
    assert world.leaders == "B"
