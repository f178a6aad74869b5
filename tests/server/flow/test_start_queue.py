"""The start queue's decisions, in counted turns of a virtual clock."""

import asyncio
from collections import Counter

import pytest

from raftcoord.server.flow.start_queue import (
    CAPACITY,
    FEW,
    IMPATIENT_FOR,
    LONG_QUEUE,
    SHORT_QUEUE,
    STARTS_PER_TURN,
    StartQueue,
)
from tests.server.harness import in_loop

TURN = 0.025
SECOND = round(1 / TURN)


class Crowd:
    """Callers of one queue. A caller is its identity and its connection."""

    def __init__(self, max_wait=2.0):
        loop = asyncio.get_running_loop()
        self.now, self.is_behind = loop.time(), False
        loop.time = lambda: self.now
        self.queue = StartQueue(max_wait, lambda: self.is_behind)
        self.waiting, self.outcomes = {}, []
        self.longest_wait = self.departures = 0

    def send(self, connection, identity="", size=0):
        caller = identity, connection
        if self.queue.admit():
            self.outcomes.append((caller, True))
        elif (future := self.queue.enter(identity, connection, size)) is None:
            self.outcomes.append((caller, False))
        else:
            self.waiting[future] = caller, self.now

    async def turn(self, patience=60):
        """Let one turn pass, and return the callers that it has started and rejected."""
        self.now += TURN
        await asyncio.sleep(0)
        for future, (caller, since) in list(self.waiting.items()):
            if future.done():
                self.outcomes.append((caller, future.result()))
                self.longest_wait = max(self.longest_wait, self.now - since)
            elif self.now - since > patience:
                future.cancel()
                self.queue.abandoned(caller, self.now - since)
                self.outcomes.append((caller, False))
                self.departures += 1
            else:
                continue
            del self.waiting[future]
        outcomes, self.outcomes = self.outcomes, []
        return [[one for one, result in outcomes if result is kind] for kind in (True, False)]

    async def retry_at_once(self, seconds, callers=0, patience=60):
        """Let each caller send again after any outcome. Return each turn's counts of both."""
        for connection in range(callers):
            self.send(connection)
        counts = []
        for _ in range(round(seconds * SECOND)):
            started, rejected = await self.turn(patience)
            counts.append((len(started), len(rejected)))
            for identity, connection in (*started, *rejected):
                self.send(connection, identity)
        return counts


@in_loop
async def test_a_light_load_never_waits():
    crowd = Crowd()
    assert set(await crowd.retry_at_once(1, STARTS_PER_TURN)) == {(STARTS_PER_TURN, 0)}
    assert not crowd.longest_wait


@in_loop
async def test_a_thousand_callers_are_never_rejected():
    counts = await Crowd().retry_at_once(3, LONG_QUEUE)
    assert set(counts[1:]) == {(STARTS_PER_TURN, 0)}


@pytest.mark.parametrize(("callers", "rejected"), [(2_000, 0), (7_000, FEW)])
@in_loop
async def test_callers_that_retry_at_once_end_up_waiting(callers, rejected):
    counts = await Crowd().retry_at_once(4, callers)
    assert set(counts[-SECOND:]) == {(STARTS_PER_TURN, rejected)}
    assert sum(count for _, count in counts[: 2 * SECOND]) < callers / 10


@in_loop
async def test_arrivals_that_do_not_slow_down_are_rejected_before_they_give_up():
    crowd, started, rejected = Crowd(), [], []
    for turn in range(4 * SECOND):
        for number in range(3 * STARTS_PER_TURN):
            crowd.send((turn, number))
        if not turn or ("", "retries at once") in started + rejected:
            crowd.send("retries at once")
        started, rejected = await crowd.turn(patience=1)
        assert len(started) >= STARTS_PER_TURN / 2
    assert rejected
    assert not crowd.departures
    assert crowd.queue.length <= 2 * SHORT_QUEUE


@in_loop
async def test_callers_that_give_up_shorten_the_queue_for_a_while():
    crowd = Crowd()
    await crowd.retry_at_once(2, 4_000, patience=1)
    assert crowd.departures
    crowd.departures = 0
    counts = await crowd.retry_at_once(1.5, patience=1)
    assert not crowd.departures
    assert all(started >= STARTS_PER_TURN / 8 for started, _ in counts)
    crowd.now += IMPATIENT_FOR
    assert (await crowd.retry_at_once(1))[-1] == (STARTS_PER_TURN, 0)


@in_loop
async def test_a_few_departures_cause_no_rejections():
    crowd = Crowd()
    await crowd.retry_at_once(1, 2_000)
    for turn in range(SECOND):
        for _ in range(100):
            crowd.queue.abandoned(("stream", turn), 1)
        crowd.queue.abandoned(("single request", turn), 1)
        assert await crowd.retry_at_once(TURN) == [(STARTS_PER_TURN, 0)]


@in_loop
async def test_the_limit_ends_with_the_overload():
    crowd = Crowd()
    await crowd.retry_at_once(2, 4_000, patience=1)
    for _ in range(3 * SECOND):
        await crowd.turn()
    assert not any(rejected for _, rejected in await crowd.retry_at_once(0.5, 500))


@in_loop
async def test_identities_take_turns_and_so_do_their_connections():
    crowd = Crowd()
    for number in range(300):
        crowd.send(number, "many connections")
    for connection in "ab":
        for _ in range(200):
            crowd.send(connection, "two streams")
    await crowd.turn()
    started = Counter((await crowd.turn())[0])
    assert started["two streams", "a"] == started["two streams", "b"] == STARTS_PER_TURN / 4
    assert started.total() == STARTS_PER_TURN


@in_loop
async def test_a_short_limit_spares_callers_below_their_share():
    crowd = Crowd()
    for _ in range(500):
        crowd.send("stream")
    for number in range(STARTS_PER_TURN):
        crowd.queue.abandoned(number, 1)
    modest = [("", "other connection"), ("other identity", 1), ("other identity", 2)]
    for identity, connection in [*modest, ("", "stream")]:
        crowd.send(connection, identity)
    started, rejected = await crowd.turn()
    assert set(modest) <= set(started)
    assert rejected == [("", "stream")]


@pytest.mark.parametrize(("size", "most"), [(0, 16_384), (1 << 20, CAPACITY >> 20)])
@in_loop
async def test_a_full_queue_admits_only_the_first_request_of_another_identity(size, most):
    crowd = Crowd()
    for number in range(most + 100):
        crowd.send(number, "greedy", size)
    assert crowd.queue.length == most
    crowd.send(1, "other", size)
    crowd.send(2, "other", size)
    started, rejected = await crowd.turn()
    assert ("other", 1) in started
    assert ("other", 2) in rejected


@in_loop
async def test_a_node_that_is_behind_starts_one_request_per_turn():
    crowd = Crowd()
    await crowd.retry_at_once(TURN, 500)
    crowd.is_behind = True
    assert set(await crowd.retry_at_once(1)) == {(1, 0)}


@in_loop
async def test_a_high_target_latency_turns_rejections_off():
    counts = await Crowd(max_wait=4_800).retry_at_once(3, 7_000)
    assert not any(rejected for _, rejected in counts)
