"""The order of a worker's rounds, and the moment of a handover, in virtual time."""

import math
import random
from collections import Counter
from itertools import count, pairwise
from types import SimpleNamespace

import pytest

from raftcoord.client.pollers import schedule as module
from raftcoord.client.pollers.rounds import PARTITIONS
from raftcoord.client.pollers.schedule import MAX_ABANDONED, Ownership, Schedule
from raftcoord.hashring.partitions import partition_of

TIMEOUT = 60
ALL = set(range(PARTITIONS))


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    clock = SimpleNamespace(time=0.0)
    monkeypatch.setattr(module, "now", lambda: clock.time)
    return clock


def owned(partitions=ALL, token=1, remaining=lambda: 15):
    return dict.fromkeys(partitions, Ownership(token, remaining))


def listing(keys):
    return {str(key): key for key in keys}


def started(keys, *, pause=2, concurrency=8, **ownership):
    schedule = Schedule(pause=pause, timeout=TIMEOUT, concurrency=concurrency, is_shuffled=False)
    schedule.assign(owned(**ownership))
    schedule.set_keys(listing(keys))
    return schedule


def take_all(schedule):
    turns = {turn.key.value: turn for turn in iter(schedule.take, None)}
    assert all(map(schedule.start, turns.values()))
    return turns


def run(schedule, clock, seconds, duration=lambda key: 0.0, fails=lambda key: False):
    """Execute rounds for so long, and return the time and the key of each."""
    rounds, running, end = [], {}, clock.time + seconds
    while clock.time < end:
        for key, turn in take_all(schedule).items():
            rounds.append((clock.time, key))
            running[turn] = clock.time + duration(key)
        clock.time = max(clock.time, min(end, schedule.next_due(), *running.values()))
        for turn in [turn for turn, ends in running.items() if ends <= clock.time]:
            del running[turn]
            schedule.end(turn, has_failed=fails(turn.key.value))
    return rounds


def times_of(key, rounds):
    return [time for time, polled in rounds if polled == key]


def test_pause_counts_from_the_end_of_a_round(clock):
    assert run(started("a"), clock, 11, lambda key: 3) == [(0, "a"), (5, "a"), (10, "a")]


def test_overloaded_worker_serves_its_keys_in_turn(clock):
    rounds = run(started(range(100), pause=0, concurrency=4), clock, 100, lambda key: 1)
    assert [key for _, key in rounds] == 4 * list(range(100))


@pytest.mark.parametrize("is_listed_first", [True, False])
def test_short_lived_workers_reach_different_keys(clock, is_listed_first):
    """Random orders reach 922 keys, with a standard deviation of 8."""
    reached = set()
    for _ in range(5):
        schedule = Schedule(pause=2, timeout=TIMEOUT, concurrency=8)
        if is_listed_first:
            schedule.set_keys(listing(range(1_000)))
        schedule.assign(owned())
        schedule.set_keys(listing(range(1_000)))
        reached.update(key for _, key in run(schedule, clock, 50, lambda key: 1))
    assert len(reached) > 750


def test_hanging_key_delays_no_other(clock):
    schedule = started("abc", concurrency=2)
    rounds = run(schedule, clock, 200, lambda key: math.inf if key == "a" else 0)
    assert Counter(key for _, key in rounds) == {"a": 1, "b": 100, "c": 100}
    assert schedule.counts() == (3, 0, 1)


def test_failing_key_backs_off_up_to_a_minute_and_recovers(clock):
    schedule = started("ab")
    rounds = run(schedule, clock, 600, fails="a".__eq__)
    delays = [later - earlier for earlier, later in pairwise(times_of("a", rounds))]
    for delay, most in zip(delays, [2, 4, 8, 16, 32, *[60] * 20], strict=False):
        assert 0.74 * most <= delay <= most
    assert len(times_of("b", rounds)) == 300
    assert schedule.counts() == (2, 1, 0)
    run(schedule, clock, 61)
    assert schedule.counts() == (2, 0, 0)
    assert len(times_of("a", run(schedule, clock, 20))) == 10


def test_failing_key_backs_off_without_a_pause(clock):
    assert len(run(started("a", pause=0), clock, 10, fails=bool)) == 4


def test_keys_that_fail_slowly_leave_room_for_a_healthy_one(clock):
    schedule = started([*range(100), "healthy"])
    options = {
        "duration": lambda key: 0 if key == "healthy" else 30,
        "fails": lambda key: key != "healthy",
    }
    rounds = run(schedule, clock, 1_000, **options)
    late = [time for time in times_of("healthy", rounds) if time > 500]
    assert max(later - earlier for earlier, later in pairwise(late)) == pytest.approx(2)


def test_round_past_its_timeout_frees_its_place_and_counts_as_failed(clock):
    schedule = started("ab", concurrency=1)
    (hanging,) = take_all(schedule).values()
    clock.time = TIMEOUT + 1
    assert schedule.counts() == (2, 0, 2)
    assert schedule.abandoned() == [hanging]
    assert {key for _, key in run(schedule, clock, 100)} == {"b"}
    schedule.end(hanging, has_failed=False)
    assert schedule.counts() == (2, 1, 0)


def test_abandoned_rounds_are_bounded(clock):
    schedule = started(range(1_000))
    turns = []
    for _ in range(100):
        turns += take_all(schedule).values()
        clock.time += TIMEOUT + 1
    assert len(turns) == MAX_ABANDONED
    schedule.end(turns[0], has_failed=True)
    assert schedule.take() is not None


def test_new_key_is_due_at_once_and_a_removed_one_is_forgotten(clock):
    schedule = started("ab", pause=60)
    run(schedule, clock, 1, fails="a".__eq__)
    schedule.set_keys(listing("bc"))
    assert schedule.counts() == (2, 0, 0)
    assert run(schedule, clock, 60) == [(1, "c"), (60, "b")]


def test_key_that_returns_during_its_round_gets_no_second_one(clock):
    schedule = started("a")
    turn = take_all(schedule)["a"]
    schedule.set_keys({})
    schedule.set_keys(listing("a"))
    assert schedule.take() is None
    schedule.end(turn, has_failed=False)
    assert run(schedule, clock, 3) == [(2, "a")]


def test_only_owned_keys_are_polled_with_their_partitions_token():
    schedule = started(range(1_000), concurrency=1_000, partitions=[7], token=3)
    schedule.assign(owned([9], token=5))
    tokens = {key: turn.token for key, turn in take_all(schedule).items()}
    places = {key: partition_of(str(key), PARTITIONS) for key in range(1_000)}
    assert tokens == {key: {7: 3, 9: 5}[at] for key, at in places.items() if at in (7, 9)}
    assert schedule.counts().keys == len(tokens) > 0


def test_no_round_starts_without_a_lease():
    assert started("a", remaining=lambda: 0).take() is None


def test_handover_waits_for_a_running_round_until_its_timeout(clock):
    schedule = started("ab")
    turns = take_all(schedule)
    schedule.revoke(ALL)
    schedule.end(turns["a"], has_failed=False)
    clock.time = TIMEOUT
    assert not schedule.release()
    clock.time += 1
    assert schedule.release()
    assert schedule.counts() == (0, 0, 0)


def test_other_keys_go_on_while_a_hanging_round_delays_the_handover(clock):
    schedule = started(["quick", "slow", "failing", "hanging"], pause=0.5)
    turns = take_all(schedule)
    schedule.end(turns["quick"], has_failed=False)
    schedule.end(turns["failing"], has_failed=True)
    clock.time = 2
    schedule.end(turns["slow"], has_failed=False)
    schedule.stop()
    rounds = run(schedule, clock, 15.5, lambda key: 2 if key == "slow" else 0)
    assert Counter(key for _, key in rounds) == {"quick": 29, "slow": 3}
    assert times_of("slow", rounds)[0] == 2 + 4 * 2
    assert (schedule.delaying(15), schedule.delaying(16)) == (turns["hanging"], None)
    schedule.end(turns["hanging"], has_failed=False)
    assert run(schedule, clock, 10) == []
    assert schedule.release()


def test_handover_waits_for_a_round_whose_partition_has_left_and_returned(clock):
    """The member's acknowledgement would end the token with which that round guards its writes."""
    schedule = started("ab")
    turns = take_all(schedule)
    schedule.end(turns["b"], has_failed=False)
    schedule.revoke(ALL)
    schedule.assign(owned({turns["a"].key.partition}, token=2))
    assert not schedule.release()
    assert times_of("b", run(schedule, clock, 5)) == [2, 4]
    assert schedule.delaying(5) is turns["a"]
    schedule.end(turns["a"], has_failed=False)
    assert schedule.release()


def test_stopping_worker_accepts_no_partitions():
    schedule = started("a", partitions=[])
    schedule.stop()
    schedule.assign(owned())
    assert schedule.counts().keys == 0


def test_closing_withdraws_a_round_that_has_not_started():
    schedule = started("ab")
    turn = schedule.take()
    schedule.close()
    assert not schedule.start(turn)
    assert schedule.take() is None
    assert schedule.release()


@pytest.mark.parametrize("seed", range(20))
def test_random_changes_never_overlap_rounds_or_lose_a_key(clock, seed):
    rng, tokens = random.Random(seed), count(1)
    universe = range(12)
    places = {key: partition_of(str(key), PARTITIONS) for key in universe}
    schedule = started([], concurrency=4, partitions=[])
    keys, held, leaving, running = set(), {}, set(), {}
    for _ in range(1_000):
        clock.time += rng.choice([0, 0, 0.3, 2, 20])
        partition = places[rng.choice(universe)]
        match rng.randrange(6):
            case 0:
                keys = set(rng.sample(universe, 9))
                schedule.set_keys(listing(keys))
            case 1 if partition not in held or partition in leaving:
                leaving.discard(partition)
                held[partition] = next(tokens)
                schedule.assign(owned([partition], held[partition]))
            case 2 if partition in held:
                leaving.add(partition)
                schedule.revoke([partition])
                if schedule.release():
                    for key, turn in running.items():
                        assert places[key] not in leaving or clock.time > turn.began + TIMEOUT
                    while leaving:
                        del held[leaving.pop()]
            case 3 | 4 if running:
                schedule.end(running.pop(rng.choice(list(running))), has_failed=rng.random() < 0.3)
        for key, turn in take_all(schedule).items():
            assert key in keys - running.keys()
            assert turn.token == held[places[key]]
            running[key] = turn
    for turn in running.values():
        schedule.end(turn, has_failed=False)
    assert schedule.release()
    expected = {key for key in keys if places[key] in held.keys() - leaving}
    assert {key for _, key in run(schedule, clock, 61)} == expected
