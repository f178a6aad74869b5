"""/v1/status, /livez, /readyz, and the consistency options of reads."""

import asyncio
from collections.abc import Callable

import pytest

from raftcoord.commands import LEVELS, Envelope, OpenSession, encode
from tests.server.harness import in_loop, served, until
from tests.server.operations.members_helpers import status as status_with


@in_loop
async def test_status_describes_the_node() -> None:
    async with served(level=LEVELS.highest - 1) as server:
        await server.acquire("a", "w")
        reply = await server.get("/v1/status")
        status = reply.json()
        assert reply.headers["raftcoord-revision"] == "1"
        assert reply.headers["cache-control"] == "no-store"
        assert (status["node"], status["role"], status["leader"]) == ("n1", "leader", "n1")
        assert (status["term"], status["revision"], status["ready"]) == (1, 1, True)
        assert status["peers"]["n2"]["lag"] == 0
        assert (status["level"], status["knows_level"]) == (LEVELS.highest - 1, LEVELS.highest)
        assert status["peers"]["n2"]["knows_level"] == LEVELS.highest
        assert status["alarms"] == []


@in_loop
async def test_a_node_is_live_before_it_is_ready() -> None:
    async with served() as server:
        assert (await server.get("/readyz")).status == 200
        server.node.has_leader = False
        assert (await server.get("/livez")).status == 200
        reply = await server.get("/readyz")
        assert (reply.status, reply.json()["type"]) == (503, "not-ready")
        assert (reply.json()["reason"], reply.headers["retry-after"]) == ("no-leader", "1")
        server.node.has_leader = True
        server.gateway.close()
        assert (await server.get("/livez")).status == 200
        assert (await server.get("/readyz")).status == 503


@in_loop
async def test_readiness_names_a_hanging_disk() -> None:
    async with served() as server:
        hanging = status_with(ready=False, disk_hangs=True)
        object.__setattr__(server.context, "status", lambda: hanging)
        error = (await server.get("/readyz")).json()
        assert (error["reason"], "its disk hangs" in error["detail"]) == ("catching-up", True)


@in_loop
async def test_reads_of_one_turn_share_a_barrier() -> None:
    async with served() as server:
        connections = [await server.connect() for _ in range(20)]
        before = server.node.barriers
        for connection in connections:
            connection.send("GET", "/v1/locks/a")
        for connection in connections:
            assert (await connection.read_response()).status == 200
            connection.close()
        assert server.node.barriers - before < 20


@in_loop
async def test_a_rejected_read_reports_the_revision_that_it_saw(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With a later revision, a client that watches from there would miss the new session."""
    async with served() as server:
        await server.acquire("a", "w")
        read_barrier = server.node.read_barrier

        def open_session_after_the_read(on_done: Callable[[int | None], None]) -> None:
            def passed(index: int | None) -> None:
                on_done(index)
                server.node.append(encode(Envelope("other", 1, 1, 1, "", OpenSession(9_000))))

            read_barrier(passed)

        monkeypatch.setattr(server.node, "read_barrier", open_session_after_the_read)
        reply = await server.get("/v1/sessions/1")
        assert (reply.status, reply.headers["raftcoord-revision"]) == (404, "1")
        assert server.node.applied == 2


@in_loop
async def test_a_read_without_a_leader_waits_for_one_or_is_refused(monkeypatch) -> None:
    monkeypatch.setattr("raftcoord.server.gateway.read_batcher.READ_TIMEOUT", 0.15)
    async with served() as server:
        server.node.has_leader = False
        reply = await server.get("/v1/locks/a")
        assert (reply.status, reply.json()["type"]) == (503, "no-leader")
        monkeypatch.setattr("raftcoord.server.gateway.read_batcher.READ_TIMEOUT", 10)
        waiting = asyncio.create_task(server.get("/v1/locks/a"))
        await until(lambda: bool(server.gateway.reads._parked))
        server.node.has_leader = True
        server.gateway.leader_changed()
        assert (await waiting).status == 200


@in_loop
async def test_a_stale_read_says_how_old_it_may_be() -> None:
    async with served() as server:
        first = await server.get("/v1/locks/a?consistency=stale")
        assert (first.status, first.headers["raftcoord-age"]) == (200, "unknown")
        await until(lambda: server.gateway.reads._fresh_at is not None)
        server.node.has_leader = False
        second = await server.get("/v1/locks/a?consistency=stale")
        assert second.status == 200
        assert 0 <= float(second.headers["raftcoord-age"]) < 5
        assert "raftcoord-age" not in first.body.decode()


@in_loop
async def test_a_read_waits_for_the_revision_it_asks_for(monkeypatch) -> None:
    async with served() as server:
        waiting = asyncio.create_task(server.get("/v1/locks/a?consistency=stale&min_revision=2"))
        await until(lambda: server.awaited_revisions > 0)
        await server.acquire("a", "w1")
        assert not waiting.done()
        await server.acquire("b", "w2")
        reply = await waiting
        assert reply.json()["holders"][0]["owner"] == "w1"
        assert reply.headers["raftcoord-revision"] == "2"

        monkeypatch.setattr("raftcoord.server.gateway.gateway.SUBMIT_TIMEOUT", 0.05)
        late = await server.get("/v1/locks/a?min_revision=99")
        assert (late.status, late.json()["type"]) == (504, "revision-not-reached")
        assert (late.json()["revision"], late.json()["wanted"]) == (2, 99)
        assert server.awaited_revisions == 0


@in_loop
async def test_a_snapshot_wakes_reads_that_wait_for_a_revision() -> None:
    async with served() as server:
        reads = [server.get(f"/v1/locks/a?consistency=stale&min_revision={at}") for at in (2, 3, 9)]
        waiting = [asyncio.create_task(read) for read in reads]
        await until(lambda: server.awaited_revisions == 3)
        server.node.applied = 5
        server.gateway.resync()
        revisions = [(await read).headers["raftcoord-revision"] for read in waiting[:2]]
        assert (revisions, waiting[2].done()) == (["5", "5"], False)
        server.node.applied = 9
        server.gateway.resync()
        assert (await waiting[2]).status == 200


@in_loop
async def test_reads_that_wait_for_a_revision_are_bounded() -> None:
    async with served(max_waiting=2) as server:
        target = "/v1/locks/a?consistency=stale&min_revision=9"
        waiting = [asyncio.create_task(server.get(target)) for _ in range(2)]
        await until(lambda: server.gateway.reads._waiting == 2)
        reply = await server.get(target)
        assert (reply.status, reply.json()["type"]) == (503, "overloaded")
        server.node.applied = 9
        server.gateway.resync()
        assert [(await read).status for read in waiting] == [200, 200]
        assert (await server.get("/v1/locks/a")).status == 200
