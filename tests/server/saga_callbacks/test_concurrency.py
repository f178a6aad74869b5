"""Limits on concurrent callbacks, in virtual time."""

import asyncio
from collections import Counter
from itertools import product
from typing import Any

import pytest

from raftcoord.commands import AdvanceClock, RollbackTransaction
from raftcoord.server.config.sections import CallbacksConfig
from raftcoord.server.process import callback_concurrency
from raftcoord.server.saga_callbacks import limits
from raftcoord.server.saga_callbacks.limits import Health, RequestSlots, Ticket
from raftcoord.server.saga_callbacks.sender import HttpResponse
from tests.memory import kept_entries
from tests.server.saga_callbacks.helpers import begin_many, taking
from tests.server.saga_callbacks.leader import Handler, SagaLeader, in_skipped_time

HEALTHY = Health(overloaded=False, latency=0.1, timeout=10)


@pytest.mark.parametrize(
    ("seconds", "url"), [(2, "http://r/a"), (9, "http://r/a"), (2, "http://r/{}")]
)
def test_concurrency_doubles_while_a_slow_participant_responds(seconds: int, url: str) -> None:
    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader()
        for order in range(400):
            leader.sender.responses[url.format(order)] = taking(seconds)
            await leader.begin({"a": url.format(order)})
        await asyncio.sleep(5 * seconds + 0.1)
        assert leader.notifier.attempts == {("vote", "ok"): 400}

    run()


@pytest.mark.parametrize("overloaded", [taking(1, 429), taking(1, 503), taking(60)])
def test_concurrency_shrinks_on_overload_and_grows_again(overloaded: Handler) -> None:
    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader()
        leader.sender.responses["http://r/a"] = taking(1)
        await begin_many(leader, 600, "a")
        await asyncio.sleep(2.5)
        assert len(leader.sender.open) == 64
        leader.sender.responses["http://r/a"] = overloaded
        await asyncio.sleep(12)
        assert len(leader.sender.open) == limits.MIN_PER_ENDPOINT
        leader.sender.responses["http://r/a"] = taking(1)
        await asyncio.sleep(15)
        assert leader.notifier.attempts["vote", "ok"] == 600

    run()


@in_skipped_time
async def test_a_backlog_does_not_swamp_a_service_with_few_workers() -> None:
    leader, workers = SagaLeader(), asyncio.Semaphore(4)

    async def work() -> HttpResponse:
        async with workers:
            await asyncio.sleep(0.4)
        return HttpResponse(200)

    # Like a real server, it also executes the requests that the leader has given up.
    leader.sender.responses["http://r/a"] = lambda message: asyncio.shield(work())
    await begin_many(leader, 500, "a")
    await asyncio.sleep(51)
    assert leader.notifier.attempts == {("vote", "ok"): 500}


@in_skipped_time
async def test_an_unused_limit_decays() -> None:
    started: list[Ticket[None]] = []
    slots = RequestSlots(started.append)

    async def acquire(count: int) -> None:
        for _ in range(count):
            slots.acquire(None, "http://r/a", "a", voting=True)
        await asyncio.sleep(1)

    await acquire(200)
    for _ in range(199):
        slots.release(started.pop(), HEALTHY)
        await asyncio.sleep(0)
    for _ in range(100):
        await acquire(1)
        slots.release(started.pop(), HEALTHY)
    await acquire(200)
    assert len(started) == limits.MIN_PER_ENDPOINT


@pytest.mark.parametrize(
    ("settings", "most"), [({"per_url": 3}, 3), ({"per_url": 90}, 90), ({"concurrency": 40}, 20)]
)
def test_the_operator_limits_concurrency(settings: dict[str, Any], most: int) -> None:
    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader(**settings)
        leader.sender.responses["http://r/a"] = taking(1)
        await begin_many(leader, 200, "a")
        await asyncio.sleep(70)
        assert (leader.notifier.attempts["vote", "ok"], leader.sender.max_concurrent) == (200, most)

    run()


@pytest.mark.parametrize(
    ("configured", "connections", "expected"),
    [(0, 65_280, 2_048), (0, 768, 192), (5_000, 65_280, 5_000), (5_000, 768, 384)],
)
def test_the_open_file_limit_bounds_concurrency(
    configured: int, connections: int, expected: int
) -> None:
    assert callback_concurrency(CallbacksConfig(concurrency=configured), connections) == expected


@in_skipped_time
async def test_every_queued_request_starts_within_the_limits() -> None:
    running: dict[Ticket[str], str] = {}
    slots = RequestSlots[str](lambda ticket: running.update({ticket: ticket.request}), total=100)
    requests = [(host, name) for host in "xyz" for name in "abcdef" for _ in range(40)]
    for host, name in requests:
        slots.acquire(host, f"http://{host}/{name}", name, voting=True)
    assert len(running) == limits.STARTS_PER_TURN
    await asyncio.sleep(1)
    assert Counter(running.values()) == {"x": 75, "y": 25}
    for count, _ in enumerate(requests):
        assert len(running) <= 100
        assert max(Counter(running.values()).values()) <= 75
        del running[ticket := next(iter(running))]
        slots.release(ticket, HEALTHY._replace(overloaded=count % 30 == 0))
        await asyncio.sleep(0)
    assert (running, kept_entries(slots)) == ({}, 0)


@pytest.mark.parametrize(
    ("hanging", "healthy"),
    [
        pytest.param(["http://x/{}", "http://y/{}"], "http://z/", id="node"),
        pytest.param(["http://x/{}"], "http://x/other", id="receiver"),
        pytest.param(["http://x/?{}"], "http://x/", id="endpoint"),
    ],
)
@pytest.mark.parametrize("participants", [["p"], ["p", "q", "r"]])
def test_hanging_requests_of_one_identity_do_not_delay_another(
    hanging: list[str], healthy: str, participants: list[str]
) -> None:
    @in_skipped_time
    async def run() -> None:
        started: list[Ticket[None]] = []
        slots = RequestSlots(started.append, total=40)
        for url, name, order in product(hanging, participants, range(50)):
            slots.acquire(None, url.format(order), name, voting=True, identity="a")
        for _ in range(100):
            slots.acquire(None, healthy, "p", voting=True, identity="b")
        await asyncio.sleep(1)
        assert [ticket.identity for ticket in started].count("a") <= 40
        for _ in range(100):
            ticket = started.pop()
            assert ticket.identity == "b"
            slots.release(ticket, None)
            await asyncio.sleep(0)

    run()


@in_skipped_time
async def test_fixed_limit_per_url_has_no_reserve_but_identities_take_turns() -> None:
    started: list[Ticket[None]] = []
    slots = RequestSlots(started.append, per_url=1)
    for identity in "aaaabb":
        slots.acquire(None, "http://r/", "p", voting=True, identity=identity)
    for count, ticket in enumerate(started, 1):
        assert len(started) == count
        slots.release(ticket, HEALTHY)
    assert "".join(ticket.identity for ticket in started) == "aababa"


@pytest.mark.parametrize(
    ("stock", "payment"),
    [
        ("http://s/stock", "http://r/payment"),
        ("http://r/stock", "http://r/payment"),
        ("http://r/stock", "http://r/payment/{}"),
        ("http://r/", "http://r/"),
    ],
)
def test_a_hanging_participant_delays_no_undo_at_a_healthy_one(stock: str, payment: str) -> None:
    async def handler(message: dict[str, Any]) -> HttpResponse:
        await asyncio.sleep(100 if message["participant"] == "payment" else 0.01)
        return HttpResponse(200)

    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader(allow="http://r/ http://s/")
        for order in range(240):
            urls = {"stock": stock, "payment": payment.format(order)}
            leader.sender.responses |= dict.fromkeys(urls.values(), handler)
            await leader.begin(urls, seconds=5)
        await asyncio.sleep(5.1)
        assert leader.notifier.attempts == {("vote", "ok"): 240}
        await leader.submit(AdvanceClock(1_000))
        await asyncio.sleep(20)
        assert leader.requests().count("abort stock") == 240
        assert "no answer within 10 s" in leader.callback(240, "payment").error

    run()


@pytest.mark.parametrize(("seconds", "undo"), [(2, "overtake"), (100, "in_order")])
def test_no_undo_overtakes_a_healthy_backlog_or_an_ordered_one(seconds: int, undo: str) -> None:
    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader(per_url=2)
        leader.sender.responses["http://r/b"] = taking(seconds)
        await begin_many(leader, 40, "abc", undo=undo)
        await asyncio.sleep(0.1)
        for number in range(1, 41):
            await leader.submit(RollbackTransaction(number))
        await asyncio.sleep(25)
        steps = [leader.machine.transactions.get(number).participants for number in range(1, 41)]
        assert [one["a"].acked for one in steps] == [one["b"].acked for one in steps]
        assert not all(one["b"].acked for one in steps)

    run()
