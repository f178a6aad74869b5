"""Waiting acquires: events complete them, and a disconnected client holds nothing."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from raftcoord.commands import AcquireLock, CancelAcquire, Envelope, ReleaseLock, encode
from raftcoord.commands.access import NOBODY
from raftcoord.errors import StorageFull
from tests.server.harness import Connection, Harness, Reply, in_loop, sent, served, until

pytestmark = pytest.mark.usefixtures("each_path")


async def waiting(server: Harness, owner: str, **fields: object) -> asyncio.Task[Reply]:
    """Start an acquire of lock `a` and wait until it is queued."""
    before = sum(wait.queued for wait in server.gateway.acquires._waits.values())
    task = asyncio.create_task(server.acquire("a", owner, wait=60, **fields))
    await until(
        lambda: sum(wait.queued for wait in server.gateway.acquires._waits.values()) > before
    )
    return task


async def leaving(server: Harness, owner: str, **fields: object) -> Connection:
    """Send an acquire of lock `a` on a connection that the test can close."""
    connection = await server.connect()
    connection.send("POST", "/v1/locks/a/acquire", {"owner": owner, "ttl": 30, **fields})
    return connection


def cancels(server: Harness) -> list[CancelAcquire]:
    commands = [one.command for one in sent(server.node.entries)]
    return [command for command in commands if isinstance(command, CancelAcquire)]


@in_loop
async def test_a_waiter_is_answered_when_it_is_granted() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        second, third = await waiting(server, "w2"), await waiting(server, "w3")
        assert (await server.get("/v1/locks/a")).json()["queue"] == 2
        await server.post("/v1/locks/a/release", {"owner": "w1", "token": 1})
        reply = await second
        assert reply.json()["holder"] == {"owner": "w2"}
        assert reply.headers["raftcoord-revision"] == str(server.node.applied)
        assert not third.done()
        await server.post("/v1/locks/a/release", {"owner": "w2", "token": 2})
        assert (await third).json()["token"] == 3
        assert len(server.gateway.acquires) == 0


@in_loop
async def test_a_wait_ends_by_cluster_time() -> None:
    async with served() as server:
        await server.acquire("a", "w1", ttl=3600)
        task = await waiting(server, "w2")
        server.node.advance(59_999)
        assert not task.done()
        server.node.advance(1)
        reply = await task
        problem = reply.json()
        assert (reply.status, problem["type"], problem["reason"]) == (409, "lock-held", "held")
        assert reply.headers["raftcoord-revision"] == str(server.node.applied)


@in_loop
async def test_a_wait_fails_when_its_session_ends() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        await server.post("/v1/sessions", {"ttl": 10})
        task = await waiting(server, "w2", session=1, ttl=None)
        await server.delete("/v1/sessions/1")
        assert (await task).json()["type"] == "session-gone"


@in_loop
async def test_a_repeat_of_the_same_holder_joins_its_wait() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        one, two = await waiting(server, "w2"), await waiting(server, "w2")
        assert (await server.get("/v1/locks/a")).json()["queue"] == 1
        await server.post("/v1/locks/a/release", {"owner": "w1", "token": 1})
        assert (await one).json() == (await two).json()


@pytest.mark.parametrize("faults", [["answer-lost"], ["lost"], ["no-leader", "answer-lost"]])
@in_loop
async def test_a_waiter_is_granted_once_whatever_happens_on_the_way(faults) -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        server.node.faults.extend(faults)
        task = await waiting(server, "w2")
        await server.post("/v1/locks/a/release", {"owner": "w1", "token": 1})
        assert (await task).json()["token"] == 2


@in_loop
async def test_a_grant_before_the_queued_reply_completes_the_acquire() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        server.node.faults.append("answer-lost")
        task = asyncio.create_task(server.acquire("a", "w2", wait=60))
        await until(lambda: server.node.applied == 2)
        server.node.hold()  # block the retry
        server.node.append(_release())
        assert (await task).json()["token"] == 2
        assert len(server.gateway.submissions) == 0
        server.node.resume()


def _release() -> bytes:
    return encode(Envelope("other", 1, 1, 1, "", ReleaseLock("a", "w1", 1)))


@in_loop
async def test_a_disconnected_waiter_leaves_the_queue() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        connection = await leaving(server, "w2", wait=60)
        await until(server.has_queued_acquire)
        connection.close()
        await until(lambda: len(cancels(server)) == 1)
        assert (await server.get("/v1/locks/a")).json()["queue"] == 0
        assert len(server.gateway.acquires) == 0
        await server.post("/v1/locks/a/release", {"owner": "w1", "token": 1})
        assert (await server.get("/v1/locks/a")).json()["holders"] == []


@pytest.mark.parametrize("wait", [0, 60])
@in_loop
async def test_a_grant_after_a_disconnect_is_released(wait: int) -> None:
    async with served() as server:
        server.node.hold()
        connection = await leaving(server, "w", wait=wait)
        await until(lambda: len(server.gateway.submissions) == 1)
        connection.close()
        await until(lambda: server.open_connections == 0)
        assert cancels(server) == []  # a cancel that overtook its acquire would cancel nothing
        server.node.resume()
        await until(lambda: len(cancels(server)) == 1)
        assert (await server.get("/v1/locks/a")).json()["holders"] == []
        assert len(server.gateway.submissions) == 0


@pytest.mark.parametrize("refusal", ["storage-full", "overloaded", "no-disk"])
@in_loop
async def test_a_rejected_cancel_is_retried(monkeypatch, refusal) -> None:
    monkeypatch.setattr("raftcoord.server.gateway.waiters.CANCEL_PAUSE", 0.001)
    async with served() as server:
        await server.acquire("a", "w1")
        connection = await leaving(server, "w2", wait=60)
        await until(server.has_queued_acquire)
        server.node.faults.extend([refusal, refusal])
        connection.close()
        await until(lambda: len(cancels(server)) == 1)
        assert (await server.get("/v1/locks/a")).json()["queue"] == 0
        assert server.gateway.acquires.cancel_retries == 0
        assert len(server.gateway.submissions) == 0


@in_loop
async def test_a_cancel_is_retried_if_the_reply_store_is_full(monkeypatch) -> None:
    monkeypatch.setattr("raftcoord.server.gateway.waiters.CANCEL_PAUSE", 0.001)
    async with served() as server:
        await server.acquire("a", "w1")
        connection = await leaving(server, "w2", wait=60)
        await until(server.has_queued_acquire)
        # Simulate a full reply store for this gateway.
        monkeypatch.setattr("raftcoord.commands.bounds.STORED_ANSWER_BYTES", -1)
        connection.close()
        await until(lambda: len(cancels(server)) >= 2)
        monkeypatch.setattr("raftcoord.commands.bounds.STORED_ANSWER_BYTES", 1 << 20)
        await until(lambda: server.machine.locks.get("a").queue == 0)


@in_loop
async def test_cancels_are_not_sent_for_ever(monkeypatch) -> None:
    monkeypatch.setattr("raftcoord.server.gateway.waiters.CANCEL_PAUSE", 200)
    monkeypatch.setattr("raftcoord.server.gateway.waiters.CANCEL_TIMEOUT", 300)
    loop = asyncio.get_running_loop()
    async with served() as server:
        server.node.faults.extend(["storage-full"] * 1_000)
        ended: list[object] = []
        command = AcquireLock("a", "w", ttl=30_000)
        wait: Any = SimpleNamespace(command=command, seq=1, caller=NOBODY)
        server.gateway.acquires.cancel(wait, ended.append)
        await until(lambda: server.gateway.acquires.cancel_retries == 1)
        monkeypatch.setattr(loop, "time", lambda now=loop.time: now() + 200)
        await until(lambda: len(ended) == 1)
        assert isinstance(ended[0], StorageFull)
        assert server.node.proposed == 2
        assert server.gateway.acquires.cancel_retries == 0


@in_loop
async def test_a_disconnect_before_an_unknown_outcome_cancels_the_acquire() -> None:
    async with served() as server:
        server.node.faults.extend(["answer-lost", "answer-lost"])
        server.node.hold()
        connection = await leaving(server, "w")
        await until(lambda: len(server.gateway.submissions) == 1)
        connection.close()
        await until(lambda: server.open_connections == 0)
        server.node.resume()
        await until(lambda: bool(cancels(server)))  # its answer is lost too, so it is repeated
        assert (await server.get("/v1/locks/a")).json()["holders"] == []


@in_loop
async def test_a_rejected_acquire_needs_no_cancel_after_a_disconnect() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        server.node.hold()
        # Disable early rejection, so that the acquire reaches the log.
        server.gateway.acquires._clock_lag = lambda: 30_000
        connection = await leaving(server, "w2")
        await until(lambda: len(server.gateway.submissions) == 1)
        connection.close()
        await until(lambda: server.open_connections == 0)
        server.node.resume()
        await until(lambda: server.node.applied == 2)
        assert cancels(server) == []
        assert (await server.get("/v1/locks/a")).json()["holders"][0]["owner"] == "w1"


@in_loop
async def test_a_simple_lock_is_released_after_a_disconnect() -> None:
    async with served() as server:
        server.node.hold()
        connection = await server.connect()
        connection.send("GET", "/lock?key=a&expire=60&value=v")
        await until(lambda: len(server.gateway.submissions) == 1)
        connection.close()
        await until(lambda: server.open_connections == 0)
        server.node.resume()
        await until(lambda: len(cancels(server)) == 1)
        assert (await server.get("/lock?key=a&expire=60&value=u")).status == 200


@in_loop
async def test_a_waiter_that_joined_stays_when_the_other_goes() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        connection = await leaving(server, "w2", wait=60)
        await until(server.has_queued_acquire)
        task = await waiting(server, "w2")
        connection.close()
        await until(lambda: len(cancels(server)) == 1)
        await server.post("/v1/locks/a/release", {"owner": "w1", "token": 1})
        assert (await task).json()["token"] == 2


@in_loop
async def test_a_waiting_acquire_does_not_hold_low_back() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        task = await waiting(server, "w2")
        for _ in range(5):
            await server.post("/v1/sessions", {"ttl": 10})
        last = sent(server.node.entries)[-1]
        assert last.low == last.seq
        task.cancel()


@in_loop
async def test_waits_are_resolved_from_the_tables_after_a_snapshot() -> None:
    async with served() as server:
        for name in "abcd":
            await server.acquire(name, "w1", ttl=3600)
        await server.post("/v1/sessions", {"ttl": 10})
        tasks = {}
        for name in "abcd":
            session = {"session": 1} if name == "d" else {}
            tasks[name] = asyncio.create_task(server.acquire(name, "w2", wait=60, **session))
        await until(
            lambda: sum(wait.queued for wait in server.gateway.acquires._waits.values()) == 4
        )
        # Simulate a snapshot: the gateway does not see these entries.
        server.node.on_applied = lambda index, applied: None
        tokens = {name: number for number, name in enumerate("abcd", 1)}
        for name in "bc":
            body = {"owner": "w1", "token": tokens[name]}
            await server.post(f"/v1/locks/{name}/release", body)
        held = (await server.get("/v1/locks/c")).json()["holders"][0]
        await server.post("/v1/locks/c/release", {"owner": "w2", "token": held["token"]})
        await server.delete("/v1/sessions/1")
        assert not any(task.done() for task in tasks.values())

        server.node.on_applied = server.gateway.on_applied
        server.gateway.resync()
        granted_reply = await tasks["b"]
        assert granted_reply.json()["token"] == 5
        assert granted_reply.headers["raftcoord-revision"] == str(server.node.applied)
        lost = await tasks["c"]
        assert (lost.status, lost.json()["type"]) == (503, "outcome-unknown")
        assert (await tasks["d"]).json()["type"] == "session-gone"
        assert not tasks["a"].done()
        await server.post("/v1/locks/a/release", {"owner": "w1", "token": 1})
        assert (await tasks["a"]).status == 200


@in_loop
async def test_a_wait_without_a_leader_does_not_last_for_ever(monkeypatch) -> None:
    monkeypatch.setattr("raftcoord.server.gateway.waiters.OVERDUE_GRACE", 0.0)
    async with served() as server:
        await server.acquire("a", "w1")
        reply = await server.acquire("a", "w2", wait=0.05)
        assert (reply.status, reply.json()["type"]) == (503, "outcome-unknown")
        await until(lambda: len(cancels(server)) == 1)
        assert (await server.get("/v1/locks/a")).json()["queue"] == 0


@in_loop
async def test_waiters_are_bounded() -> None:
    async with served(max_waiting=2) as server:
        await server.acquire("a", "w1")
        tasks = [await waiting(server, f"w{number}") for number in (2, 3)]
        refused = await server.acquire("a", "w4", wait=60)
        assert (refused.status, refused.json()["type"]) == (503, "overloaded")
        for task in tasks:
            task.cancel()


@pytest.mark.parametrize("wait", [0, 60])
@in_loop
async def test_free_lock_is_granted_at_the_limit_on_waiters(wait: int) -> None:
    async with served(max_waiting=1) as server:
        await server.acquire("a", "w1")
        await server.acquire("shared", "w1", mode="shared")
        task = await waiting(server, "w2")
        assert (await server.acquire("free", "w3", wait=wait)).status == 200
        assert (await server.acquire("shared", "w3", wait=wait, mode="shared")).status == 200
        assert (await server.acquire("a", "w3")).json()["type"] == "lock-held"
        assert server.gateway.acquires.places.used == 1
        task.cancel()


@in_loop
async def test_acquire_that_is_queued_beyond_the_limit_is_cancelled() -> None:
    async with served(max_waiting=1) as server:
        await server.acquire("a", "w1")
        task = await waiting(server, "w2")
        server.node.hold()
        racing = asyncio.gather(*(server.acquire("b", owner, wait=60) for owner in ("w3", "w4")))
        await until(lambda: len(server.gateway.submissions) == 2)
        server.node.resume()
        outcomes = {(reply.status, reply.json().get("type")) for reply in await racing}
        assert outcomes == {(200, None), (503, "overloaded")}
        assert (await server.get("/v1/locks/b")).json()["queue"] == 0
        task.cancel()
        await until(lambda: not server.gateway.acquires.places.used)


@in_loop
async def test_shutdown_cancels_waits() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        task = await waiting(server, "w2")
        late = asyncio.create_task(server.acquire("a", "w3", wait=60))
        server.node.hold()
        await until(lambda: len(server.gateway.submissions) == 1)
        server.gateway.close()
        assert not task.done()
        server.node.resume()
        for reply in (await task, await late):
            assert (reply.status, reply.json()["type"]) == (503, "not-ready")
            assert reply.json()["reason"] == "stopping"
        assert server.machine.locks.get("a").queue == 0


@pytest.mark.parametrize("passed_over", [False, True])
@in_loop
async def test_a_grant_before_the_shutdown_cancel_is_not_delivered(passed_over: bool) -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        task = await waiting(server, "w2")
        server.node.hold()
        server.gateway.close()
        if passed_over:
            server.node.on_applied = lambda index, applied: None
        server.node.append(_release())
        assert [holder.owner for holder in server.machine.locks.get("a").holders] == ["w2"]
        if passed_over:
            server.gateway.resync()
        server.node.resume()
        reply = await task
        assert (reply.status, reply.json()["reason"]) == (503, "stopping")
        assert server.machine.locks.get("a").holders == ()


@in_loop
async def test_a_rejected_shutdown_cancel_gives_an_unknown_outcome(monkeypatch) -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        task = await waiting(server, "w2")
        # Simulate a full reply store for this gateway.
        monkeypatch.setattr("raftcoord.commands.bounds.STORED_ANSWER_BYTES", -1)
        server.gateway.close()
        assert (await task).json()["type"] == "outcome-unknown"
        monkeypatch.undo()
        server.node.append(_release())
        assert [holder.owner for holder in server.machine.locks.get("a").holders] == ["w2"]


@in_loop
async def test_a_grant_skipped_by_a_snapshot_reports_its_remaining_lease() -> None:
    async with served() as server:
        await server.acquire("a", "w1")
        task = asyncio.create_task(server.acquire("a", "w2", ttl=10, wait=60))
        await until(server.has_queued_acquire)
        server.node.on_applied = lambda index, applied: None
        server.node.time += 5_000
        server.node.append(_release())
        server.node.time += 2_000
        server.node.on_applied = server.gateway.on_applied
        server.gateway.resync()
        assert (await task).json()["expires_in"] == 8.0


@in_loop
async def test_an_unread_grant_is_released() -> None:
    async with served() as server:
        server.node.hold()
        task = asyncio.create_task(server.gateway.submit(AcquireLock("a", "w", ttl=30_000)))
        await until(lambda: len(server.gateway.submissions) == 1)
        server.node.resume()
        assert len(server.gateway.acquires) == 0
        task.cancel()  # in the same loop iteration as the grant
        with pytest.raises(asyncio.CancelledError):
            await task
        await until(lambda: len(cancels(server)) == 1)
        assert server.machine.locks.get("a").holders == ()
