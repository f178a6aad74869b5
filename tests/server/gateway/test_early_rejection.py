"""Non-waiting acquires on held locks are rejected without a log entry."""

import asyncio
from collections.abc import Callable

import pytest

from raftcoord.commands import (
    AnyCommand,
    CloseSession,
    Envelope,
    ReleaseLock,
    SimpleLock,
    SimpleUnlock,
    encode,
)
from tests.server.harness import Harness, in_loop, sent, served, until

pytestmark = pytest.mark.usefixtures("each_path")


def elsewhere(*commands: AnyCommand) -> list[bytes]:
    """Return log entries as if another node had accepted these commands."""
    return [encode(Envelope("n2", 1, 0, 0, "", command)) for command in commands]


def lagging(server: Harness, *commands: AnyCommand) -> None:
    """Make the node act like a follower that has not yet applied these committed commands."""
    behind, barrier = elsewhere(*commands), server.node.read_barrier

    def read_barrier(done: Callable[[int | None], None]) -> None:
        def passed(index: int | None) -> None:
            while behind:
                server.node.append(behind.pop(0))
            done(index)

        barrier(passed)

    server.node.read_barrier = read_barrier  # type: ignore[method-assign]


@in_loop
async def test_a_refused_acquire_costs_no_entry() -> None:
    async with served() as server:
        await server.post("/v1/sessions", {"ttl": 10})
        await server.acquire("a", "w1", meta={"host": "h1"})
        for number in range(3):
            refused = await server.acquire("a", "w2", wait=0)
            problem = refused.json()
            assert (refused.status, problem["type"], problem["reason"]) == (
                409,
                "lock-held",
                "held",
            )
            assert problem["holders"][0]["meta"] == {"host": "h1"}
            assert refused.headers["raftcoord-revision"] == "2"
            assert server.node.barriers == number + 1
        assert (await server.acquire("a", "w1")).json()["type"] == "already-held"
        gone = await server.post("/v1/locks/a/acquire", {"owner": "w", "session": 7})
        assert (gone.status, gone.json()["type"]) == (409, "session-gone")
        simple = await server.get("/lock?key=a&expire=5&value=w1")
        assert (simple.status, simple.json()["type"]) == (409, "lock-held")
        assert (server.node.applied, len(server.gateway.acquires)) == (2, 0)
        assert len(server.gateway.submissions) == 0
        # The response equals that of a rejection through the log.
        server.gateway.acquires._clock_lag = lambda: 0
        unlogged = (await server.acquire("a", "w2")).json()
        server.gateway.acquires._clock_lag = lambda: 1 << 40
        assert (await server.acquire("a", "w2")).json() == unlogged
        assert server.node.applied == 3


@in_loop
async def test_a_simple_lock_is_rejected_even_for_its_holder() -> None:
    async with served() as server:
        await server.get("/lock?key=k&expire=5&value=v")
        for _ in range(2):
            refused = await server.get("/lock?key=k&expire=5&value=v")
            assert (refused.status, refused.json()["type"]) == (409, "lock-held")
            assert refused.json()["resource"] == "/v1/locks/k"
            assert refused.headers["cache-control"] == "no-store"
        assert server.node.applied == 1


@in_loop
async def test_a_free_lock_needs_no_barrier() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        await server.get("/lock?key=k&expire=5&value=v")
        assert (server.node.barriers, server.node.proposed) == (0, 2)


@in_loop
async def test_a_waiting_acquire_goes_through_the_log() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        task = asyncio.create_task(server.acquire("a", "w2", wait=60))
        await until(lambda: server.node.applied == 2)
        refused = await server.acquire("a", "w3")
        assert (refused.json()["reason"], refused.json()["queue"]) == ("queued", 1)
        await server.post("/v1/locks/a/release", {"owner": "w1", "token": 1})
        assert (await task).json()["token"] == 2
        assert (server.node.applied, server.node.barriers) == (3, 1)


@in_loop
async def test_a_lock_that_was_freed_meanwhile_is_granted_through_a_node_that_lags() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        lagging(server, ReleaseLock("a", "w1", 1))
        taken = await server.acquire("a", "w2")
        assert (taken.status, taken.json()["token"]) == (200, 2)
        assert taken.headers["raftcoord-revision"] == "3"
        await server.get("/lock?key=k&expire=5&value=v")
        lagging(server, SimpleUnlock("k", "v"))
        assert (await server.get("/lock?key=k&expire=5&value=w")).json()["token"] == 4


@in_loop
async def test_a_lagging_node_reports_the_current_holder() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        lagging(server, ReleaseLock("a", "w1", 1), SimpleLock("a", 5_000, "v"))
        refused = await server.acquire("a", "w2")
        assert refused.json()["holders"][0]["owner"] == "simple protocol"
        assert refused.headers["raftcoord-revision"] == "3"
        await server.post("/v1/sessions", {"ttl": 10})
        lagging(server, CloseSession(1))
        gone = await server.post("/v1/locks/a/acquire", {"owner": "w", "session": 1})
        assert gone.json()["type"] == "session-gone"


@in_loop
async def test_a_rejection_reports_the_current_remaining_lease() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        server.node.time += 29_500
        refused = (await server.acquire("a", "w2")).json()
        assert 0 < refused["holders"][0]["expires_in"] <= 0.5
        assert 0 < refused["retry_after"] <= 0.5
        same = (await server.acquire("a", "w1")).json()
        assert 0 < same["grant"]["expires_in"] <= 0.5
        assert server.node.applied == 1


@in_loop
async def test_an_acquire_after_lease_expiry_goes_through_the_log() -> None:
    """The state machine's clock advances only with an entry."""
    async with served() as server:
        await server.acquire("a", "w1")
        server.node.time += 30_000
        assert (await server.acquire("a", "w2")).json()["token"] == 2
        assert server.node.barriers == 0


@in_loop
async def test_a_lost_answer_is_never_followed_by_a_refusal() -> None:
    async with served() as server:
        server.node.faults.extend(["answer-lost", "no-leader", "answer-lost"])
        assert (await server.acquire("a", "w1")).json()["token"] == 1
        server.node.faults.extend(["answer-lost", "answer-lost"])
        assert (await server.get("/lock?key=k&expire=5&value=v")).json()["token"] == 2
        assert len({one.seq for one in sent(server.node.entries)}) == 2
        assert server.node.barriers == 0


@in_loop
async def test_there_is_no_early_rejection_without_a_leader() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        server.node.has_leader = False
        task = asyncio.create_task(server.acquire("a", "w2"))
        await until(lambda: bool(server.gateway.submissions._parked))
        assert (server.node.proposed, task.done()) == (2, False)
        server.node.has_leader = True
        server.gateway.leader_changed()
        assert (await task).json()["type"] == "lock-held"

        server.node.has_leader = False
        task = asyncio.create_task(server.acquire("a", "w2"))
        await until(lambda: bool(server.gateway.submissions._parked))
        (wait,) = server.gateway.acquires._waits.values()
        wait.submission.time_out()
        reply = await task
        assert (reply.status, reply.json()["type"]) == (503, "no-leader")


@in_loop
async def test_a_disconnect_before_the_barrier_proposes_nothing() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        held: list[Callable[[int | None], None]] = []
        server.node.read_barrier = held.append  # type: ignore[method-assign, assignment]
        connection = await server.connect()
        connection.send("POST", "/v1/locks/a/acquire", {"owner": "w2", "ttl": 30})
        connection2 = await server.connect()
        connection2.send("POST", "/v1/locks/a/acquire", {"owner": "w3", "ttl": 30})
        await until(lambda: len(server.gateway.acquires) == 2 and bool(held))
        connection.close()
        await until(lambda: any(w.abandoned for w in server.gateway.acquires._waits.values()))
        server.node.append(elsewhere(ReleaseLock("a", "w1", 1))[0])
        for done in held:
            done(server.node.applied)
        assert (await connection2.read_response()).json()["token"] == 2
        assert (len(server.gateway.acquires), len(server.gateway.submissions)) == (0, 0)
        assert [one.command.owner for one in sent(server.node.entries)] == ["w1", "w1", "w3"]  # type: ignore[union-attr]
        connection2.close()


@in_loop
async def test_a_barrier_that_comes_too_late_changes_nothing() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        held: list[Callable[[int | None], None]] = []
        server.node.read_barrier = held.append  # type: ignore[method-assign, assignment]
        task = asyncio.create_task(server.acquire("a", "w2"))
        await until(lambda: bool(held))
        (wait,) = server.gateway.acquires._waits.values()
        wait.submission.time_out()
        assert (await task).json()["type"] == "no-leader"
        for answer in (None, 1):
            held[0](answer)
        assert server.node.proposed == 1
