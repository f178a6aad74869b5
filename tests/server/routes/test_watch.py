"""GET /v1/watch: every change once and in order, resumable, with no buffer for slow readers."""

import asyncio

import pytest

from raftcoord.commands import AcquireLock, bounds
from raftcoord.machine import Event, Machine
from raftcoord.machine.events import COLLECTIONS, LockReleased
from raftcoord.machine.store.feed import LOOKED_AT_ONCE, Happened
from raftcoord.server.flow.pacing import BUDGET
from raftcoord.server.gateway import read_batcher
from raftcoord.server.gateway.watches import feed as watches
from raftcoord.server.routes import watch
from raftcoord.server.routes.declare import LISTS
from tests.memory import kept_entries
from tests.server.harness import TIMEOUT, Harness, in_loop, served, until
from tests.server.routes.watch_helpers import cycle, watching


@in_loop
async def test_changes_come_in_order_with_their_revision() -> None:
    async with served() as server:
        await cycle(server, "before")
        watcher = await watching(server)
        await cycle(server, "a")
        assert await watcher.paths(2) == [
            (3, "lock.granted", "locks/a"),
            (4, "lock.released", "locks/a"),
        ]
        past = await watching(server, "?since=1")
        assert (await past.paths(3))[0] == (2, "lock.released", "locks/before")


@in_loop
async def test_events_of_one_revision_are_one_message() -> None:
    async with served() as server:
        token = (await server.acquire("a", "w1")).json()["token"]
        waiting = asyncio.create_task(server.acquire("a", "w2", wait=10))
        await until(lambda: server.machine.locks.get("a").queue == 1)
        watcher = await watching(server)
        await server.post("/v1/locks/a/release", {"owner": "w1", "token": token})
        message = await watcher.next()
        assert [event["kind"] for event in message.data["events"]] == [
            "lock.released",
            "lock.granted",
        ]
        assert message.data["events"][1]["data"] == {"token": token + 1, "owner": "w2"}
        await waiting


@in_loop
async def test_a_prefix_filters_events() -> None:
    async with served() as server:
        some = await watching(server, "?prefix=locks/a")
        all_locks = await watching(server, "?prefix=locks/")
        rings = await watching(server, "?prefix=rings/r")
        await cycle(server, "b")
        await cycle(server, "ab")
        await server.put("/v1/rings/r", {})
        assert await some.paths(2) == [
            (3, "lock.granted", "locks/ab"),
            (4, "lock.released", "locks/ab"),
        ]
        assert len(await all_locks.paths(4)) == 4
        assert await rings.paths(1) == [(5, "ring.changed", "rings/r")]


@in_loop
async def test_a_watch_resumes_after_its_last_event() -> None:
    async with served() as server:
        watcher = await watching(server)
        await cycle(server, "a")
        await watcher.paths(1)
        watcher.connection.close()
        await cycle(server, "b")
        # A browser reconnects to the same URL, which still has since=0.
        again = await watching(server, "?since=0", last=watcher.last)
        assert await again.paths(3) == [
            (2, "lock.released", "locks/a"),
            (3, "lock.granted", "locks/b"),
            (4, "lock.released", "locks/b"),
        ]


@in_loop
async def test_idle_watches_receive_their_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "HEARTBEAT", 0.05)
    async with served() as server:
        watcher = await watching(server, "?prefix=rings/")
        await cycle(server, "a")
        while (message := await watcher.next()).id != "test:2":
            assert message.data is None
        await server.put("/v1/rings/r", {})
        assert await watcher.paths(1) == [(3, "ring.changed", "rings/r")]


@in_loop
async def test_a_partitioned_node_ends_its_watches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Silence must mean that nothing changed, never that the node is partitioned."""
    monkeypatch.setattr(watch, "HEARTBEAT", 0.05)
    monkeypatch.setattr(read_batcher, "READ_TIMEOUT", 0.2)
    async with served() as server:
        watcher = await watching(server)
        assert (await watcher.next()).kind == ""
        server.node.has_leader = False
        async with asyncio.timeout(TIMEOUT):
            while (message := await watcher.next()).kind != "end":
                assert message.data is None
        assert message.data["type"] == "no-leader"
        assert await watcher.connection.reader.read() == b""
        reply = await server.get("/v1/watch?since=0", {"Last-Event-ID": watcher.last})
        assert (reply.status, reply.json()["type"]) == (503, "no-leader")


@in_loop
async def test_a_forgotten_revision_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "FEED", 64)
    async with served() as server:
        for _ in range(100):
            await cycle(server, "a")
        reply = await server.get("/v1/watch?since=3")
        assert reply.status == 410
        assert reply.json()["type"] == "revision-forgotten"
        assert reply.json()["oldest"] == server.machine.feed.forgotten > 3
        assert (await server.get("/v1/watch", {"Last-Event-ID": "other:190"})).status == 410
        watcher = await watching(server, f"?since={server.machine.feed.forgotten}")
        assert (await watcher.paths(1))[0][0] == server.machine.feed.forgotten + 1
        assert not len(server.gateway.watches) > 1


@in_loop
async def test_a_node_that_is_behind_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "SUBMIT_TIMEOUT", 0.2)
    async with served() as server:
        late = asyncio.create_task(watching(server, "?since=2"))
        await until(lambda: server.awaited_revisions > 0)
        await cycle(server, "a")
        watcher = await late
        await cycle(server, "b")
        assert (await watcher.paths(1))[0] == (3, "lock.granted", "locks/b")
        reply = await server.get("/v1/watch?since=99")
        assert (reply.status, reply.json()["type"]) == (504, "revision-not-reached")


@pytest.mark.parametrize("behind", [False, True], ids=["kept", "forgotten"])
@in_loop
async def test_a_watch_survives_a_snapshot_install(
    behind: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The watcher gets the snapshot's events, or the full state if they start too late."""
    monkeypatch.setattr(bounds, "FEED", 64)
    async with served() as server:
        await server.acquire("mine", "w")
        watcher = await watching(server, "?prefix=locks/")
        ahead = Harness()
        ahead.gateway.open(ahead.node, "n2", 1)
        for payload in server.node.entries:
            ahead.node.append(payload)
        for number in range(200 if behind else 2):
            await ahead.gateway.submit(AcquireLock(f"l{number}", "w", ttl=60_000))
        server.machine.restore(list(ahead.machine.pack()))
        server.node.applied = ahead.node.applied
        server.gateway.resync()
        if behind:
            message = await watcher.next()
            assert (message.kind, message.id) == ("resync", "test:201")
            assert message.data["revision"] == 201
            assert message.data["complete"]
            assert len(message.data["state"]["locks"]) == 201
            assert list(message.data["state"]) == ["locks"]
        else:
            assert [path for _, _, path in await watcher.paths(2)] == ["locks/l0", "locks/l1"]
        await server.acquire("next", "w")
        assert (await watcher.paths(1))[0][2] == "locks/next"


@in_loop
async def test_a_resync_is_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    """A resync includes claimed slots, and a full page of other locks hides no matching lock."""
    monkeypatch.setattr(watch, "MAX_PAGE_SIZE", 3)
    async with served() as server:
        for name in ("a", "b", "c", "d", "mine%2F1"):
            await server.acquire(name, "w")
        await server.post("/v1/once/report/monday", {"owner": "w7"})
        await server.post("/v1/once/other/monday", {"owner": "w8"})
        state = await watch.current_state(server.context, "once/report")
        assert state["complete"]
        (slot,) = state["state"]["once"]
        assert (slot["name"], slot["slot"]) == ("report", "monday")
        assert slot["claimant"]["owner"] == "w7"
        state = await watch.current_state(server.context, "locks/mine/")
        assert state["complete"]
        assert [lock["name"] for lock in state["state"]["locks"]] == ["mine/1"]
        assert not (await watch.current_state(server.context, ""))["complete"]


@in_loop
async def test_a_slow_reader_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcoord.server.handling.streaming.SLOW_READER_TIMEOUT", 0.3)
    monkeypatch.setattr("raftcoord.server.handling.streaming.LAST_MESSAGE_LINGER", 0.1)
    async with served() as server:
        watcher = await watching(server)
        sent = 0
        async with asyncio.timeout(TIMEOUT * 3):
            while len(server.gateway.watches):
                for _ in range(100):
                    name = f"{sent:0200d}"
                    await server.gateway.submit(AcquireLock(name, "w" * 200, ttl=60_000))
                    sent += 1
        assert sent > 100
        await until(lambda: server.open_connections == 0)
        watcher.connection.close()


@in_loop
async def test_the_number_of_watches_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    async with served() as server:
        server.gateway.watches = watches.Watches(server.machine, limit=2)
        first, _ = await watching(server), await watching(server, "?prefix=a")
        reply = await server.get("/v1/watch")
        assert (reply.status, reply.json()["type"]) == (503, "overloaded")
        first.connection.close()
        await until(lambda: len(server.gateway.watches) == 1)
        await watching(server)


@in_loop
async def test_a_stopping_node_ends_its_watches() -> None:
    async with served() as server:
        watcher = await watching(server)
        server.gateway.close()
        message = await watcher.next()
        assert (message.kind, message.data["type"]) == ("end", "not-ready")
        assert await watcher.connection.reader.read() == b""


@pytest.mark.parametrize(
    ("query", "field"),
    [
        ("?since=-1", "since"),
        ("?since=x", "since"),
        ("?prefix=locks/%01", "prefix"),
        (f"?prefix=locks/{'n' * 257}", "prefix"),
        ("?until=7", "until"),
    ],
)
@in_loop
async def test_bad_input(query: str, field: str) -> None:
    async with served() as server:
        reply = await server.get(f"/v1/watch{query}")
        assert (reply.status, reply.json()["type"], reply.json()["field"]) == (
            400,
            "malformed",
            field,
        )


def index_size(registry: watches.Watches) -> tuple[int, int]:
    """Return the number of awaited prefixes, and of the lookups that each event costs."""
    return len(registry._waiting), len(registry._lengths)


@in_loop
async def test_idle_watches_share_an_index_and_leak_nothing() -> None:
    machine = Machine()
    registry = watches.Watches(machine)
    subscriptions = [registry.open(f"locks/{number:03}", 0, "") for number in range(500)]
    tasks = [asyncio.create_task(subscription.next(TIMEOUT)) for subscription in subscriptions]
    await until(lambda: index_size(registry) == (500, 1))
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    assert index_size(registry) == (0, 1)
    for subscription in subscriptions:
        subscription.close()
    assert not len(registry)
    assert kept_entries(registry) == 0


@in_loop
async def test_lagging_watchers_do_not_block_the_event_loop() -> None:
    """One event loop iteration serves only a few watchers, however many are catching up."""
    machine = Machine()
    for revision in range(1, 2_001):
        released = LockReleased(revision, None, "w", "released")
        machine.feed.add(revision, (Event("lock.released", "other", released),))
    looked, after = 0, machine.feed.after

    def counted(revision: int, prefix: str = "") -> list[Happened]:
        nonlocal looked
        groups = after(revision, prefix)
        looked += len(groups)
        return groups

    machine.feed.after = counted  # type: ignore[method-assign]
    registry = watches.Watches(machine, now=lambda: looked / LOOKED_AT_ONCE * 1.01 * BUDGET)
    subscriptions = [registry.open(f"locks/{number}", 0, "") for number in range(200)]
    tasks = [asyncio.create_task(subscription.next(TIMEOUT)) for subscription in subscriptions]
    most = 0
    while len(registry._waiting) < 200:
        before = looked
        await asyncio.sleep(0)
        most = max(most, looked - before)
    assert looked == 200 * 2_000
    assert most <= 2 * LOOKED_AT_ONCE
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def test_every_collection_can_be_listed_for_a_resync() -> None:
    assert LISTS.keys() == COLLECTIONS.keys() - {"keys"}  # they have a watch of their own
