"""GET /v1/watch: every change once and in order, resumable, with no buffer for slow readers."""

import asyncio
import json
from typing import Any, NamedTuple

import pytest

from raftcoord.commands import AcquireLock, bounds
from raftcoord.machine import Event, Machine
from raftcoord.machine.events import LockReleased
from raftcoord.machine.store.feed import LOOKED_AT_ONCE, Happened
from raftcoord.server.api import streaming as event_stream
from raftcoord.server.gateway import read_batcher as reading
from raftcoord.server.gateway import watches
from raftcoord.server.routes import watch
from tests.server.harness import PATIENCE, Connection, House, in_loop, served, until


class Told(NamedTuple):
    kind: str
    id: str
    data: Any


class Watcher:
    """A client that reads server-sent events like a browser."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.last = ""

    async def next(self) -> Told:
        async with asyncio.timeout(PATIENCE):
            text = (await self.connection.reader.readuntil(b"\n\n")).decode()
        fields = dict(line.split(": ", 1) for line in text.splitlines() if line)
        self.last = fields.get("id", self.last)
        data = json.loads(fields["data"]) if "data" in fields else None
        return Told(fields.get("event", ""), self.last, data)

    async def paths(self, count: int) -> list[tuple[int, str, str]]:
        """Return the revision, kind and path of the next `count` events."""
        found: list[tuple[int, str, str]] = []
        while len(found) < count:
            told = await self.next()
            if told.data is not None:
                revision = told.data["revision"]
                assert told.id == f"test:{revision}"
                found += [(revision, item["kind"], item["path"]) for item in told.data["events"]]
        assert len(found) == count
        return found


async def watching(house: House, query: str = "", last: str | None = None) -> Watcher:
    connection = await house.connect()
    connection.send("GET", f"/v1/watch{query}", None, {"Last-Event-ID": last} if last else None)
    async with asyncio.timeout(PATIENCE):
        head = (await connection.reader.readuntil(b"\r\n\r\n")).decode()
    assert head.startswith("HTTP/1.1 200 ")
    assert "Content-Type: text/event-stream\r\n" in head
    # Without it nginx holds events back until its buffer is full.
    assert "X-Accel-Buffering: no\r\n" in head
    watcher = Watcher(connection)
    await watcher.next()
    return watcher


async def cycle(house: House, name: str) -> None:
    token = (await house.acquire(name, "w")).json()["token"]
    await house.post(f"/v1/locks/{name}/release", {"owner": "w", "token": token})


@in_loop
async def test_changes_come_in_order_with_their_revision() -> None:
    async with served() as house:
        await cycle(house, "before")
        watcher = await watching(house)
        await cycle(house, "a")
        assert await watcher.paths(2) == [
            (3, "lock.granted", "locks/a"),
            (4, "lock.released", "locks/a"),
        ]
        past = await watching(house, "?since=1")
        assert (await past.paths(3))[0] == (2, "lock.released", "locks/before")


@in_loop
async def test_events_of_one_revision_are_one_message() -> None:
    async with served() as house:
        token = (await house.acquire("a", "w1")).json()["token"]
        waiting = asyncio.create_task(house.acquire("a", "w2", wait=10))
        await until(lambda: house.machine.locks.get("a").queue == 1)
        watcher = await watching(house)
        await house.post("/v1/locks/a/release", {"owner": "w1", "token": token})
        told = await watcher.next()
        assert [event["kind"] for event in told.data["events"]] == ["lock.released", "lock.granted"]
        assert told.data["events"][1]["data"] == {"token": token + 1, "owner": "w2"}
        await waiting


@in_loop
async def test_a_prefix_leaves_the_others_out() -> None:
    async with served() as house:
        some = await watching(house, "?prefix=locks/a")
        all_locks = await watching(house, "?prefix=locks/")
        rings = await watching(house, "?prefix=rings/r")
        await cycle(house, "b")
        await cycle(house, "ab")
        await house.put("/v1/rings/r", {})
        assert await some.paths(2) == [
            (3, "lock.granted", "locks/ab"),
            (4, "lock.released", "locks/ab"),
        ]
        assert len(await all_locks.paths(4)) == 4
        assert await rings.paths(1) == [(5, "ring.changed", "rings/r")]


@in_loop
async def test_a_watch_goes_on_behind_its_last_event() -> None:
    async with served() as house:
        watcher = await watching(house)
        await cycle(house, "a")
        await watcher.paths(1)
        watcher.connection.close()
        await cycle(house, "b")
        # A browser reconnects to the same URL, which still has since=0.
        again = await watching(house, "?since=0", last=watcher.last)
        assert await again.paths(3) == [
            (2, "lock.released", "locks/a"),
            (3, "lock.granted", "locks/b"),
            (4, "lock.released", "locks/b"),
        ]


@in_loop
async def test_quiet_watches_hear_how_far_they_are(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "HEARTBEAT", 0.05)
    async with served() as house:
        watcher = await watching(house, "?prefix=rings/")
        await cycle(house, "a")
        while (told := await watcher.next()).id != "test:2":
            assert told.data is None
        await house.put("/v1/rings/r", {})
        assert await watcher.paths(1) == [(3, "ring.changed", "rings/r")]


@in_loop
async def test_a_node_that_is_cut_off_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    """Silence must mean that nothing changed, never that the node is partitioned."""
    monkeypatch.setattr(watch, "HEARTBEAT", 0.05)
    monkeypatch.setattr(reading, "READ_TIMEOUT", 0.2)
    async with served() as house:
        watcher = await watching(house)
        assert (await watcher.next()).kind == ""
        house.node.has_leader = False
        async with asyncio.timeout(PATIENCE):
            while (told := await watcher.next()).kind != "end":
                assert told.data is None
        assert told.data["type"] == "no-leader"
        assert await watcher.connection.reader.read() == b""
        reply = await house.get("/v1/watch?since=0", {"Last-Event-ID": watcher.last})
        assert (reply.status, reply.json()["type"]) == (503, "no-leader")


@in_loop
async def test_what_is_forgotten_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "FEED", 64)
    async with served() as house:
        for _ in range(100):
            await cycle(house, "a")
        reply = await house.get("/v1/watch?since=3")
        assert reply.status == 410
        assert reply.json()["type"] == "revision-forgotten"
        assert reply.json()["oldest"] == house.machine.feed.forgotten > 3
        assert (await house.get("/v1/watch", {"Last-Event-ID": "other:190"})).status == 410
        watcher = await watching(house, f"?since={house.machine.feed.forgotten}")
        assert (await watcher.paths(1))[0][0] == house.machine.feed.forgotten + 1
        assert not len(house.gateway.watches) > 1


@in_loop
async def test_a_node_that_is_behind_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "SUBMIT_TIMEOUT", 0.2)
    async with served() as house:
        late = asyncio.create_task(watching(house, "?since=2"))
        await until(lambda: bool(house.gateway.reading._reaching))
        await cycle(house, "a")
        watcher = await late
        await cycle(house, "b")
        assert (await watcher.paths(1))[0] == (3, "lock.granted", "locks/b")
        reply = await house.get("/v1/watch?since=99")
        assert (reply.status, reply.json()["type"]) == (504, "revision-not-reached")


@pytest.mark.parametrize("behind", [False, True], ids=["kept", "forgotten"])
@in_loop
async def test_a_snapshot_under_a_watch(behind: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """The watcher gets the snapshot's events, or the full state if they start too late."""
    monkeypatch.setattr(bounds, "FEED", 64)
    async with served() as house:
        await house.acquire("mine", "w")
        watcher = await watching(house, "?prefix=locks/")
        ahead = House()
        ahead.gateway.open(ahead.node, "n2", 1)
        for payload in house.node.entries:
            ahead.node.append(payload)
        for number in range(200 if behind else 2):
            await ahead.gateway.acquire(AcquireLock(f"l{number}", "w", ttl=60_000))
        house.machine.restore(list(ahead.machine.pack()))
        house.node.applied = ahead.node.applied
        house.gateway.resync()
        if behind:
            told = await watcher.next()
            assert (told.kind, told.id) == ("resync", "test:201")
            assert told.data["revision"] == 201
            assert told.data["complete"]
            assert len(told.data["state"]["locks"]) == 201
            assert list(told.data["state"]) == ["locks"]
        else:
            assert [path for _, _, path in await watcher.paths(2)] == ["locks/l0", "locks/l1"]
        await house.acquire("next", "w")
        assert (await watcher.paths(1))[0][2] == "locks/next"


@in_loop
async def test_the_state_told_anew_leaves_nothing_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """A resync includes claimed slots, and a full page of other locks hides no matching lock."""
    monkeypatch.setattr(watch, "PAGE", 3)
    async with served() as house:
        for name in ("a", "b", "c", "d", "mine%2F1"):
            await house.acquire(name, "w")
        await house.post("/v1/once/report/monday", {"owner": "w7"})
        await house.post("/v1/once/other/monday", {"owner": "w8"})
        told = await watch.present(house.front, "once/report")
        assert told["complete"]
        (slot,) = told["state"]["once"]
        assert (slot["name"], slot["slot"]) == ("report", "monday")
        assert slot["claimant"]["owner"] == "w7"
        told = await watch.present(house.front, "locks/mine/")
        assert told["complete"]
        assert [lock["name"] for lock in told["state"]["locks"]] == ["mine/1"]
        assert not (await watch.present(house.front, ""))["complete"]


@in_loop
async def test_who_does_not_read_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_stream, "SLOW", 0.3)
    monkeypatch.setattr(event_stream, "LINGER", 0.1)
    async with served() as house:
        watcher = await watching(house)
        sent = 0
        async with asyncio.timeout(PATIENCE * 3):
            while len(house.gateway.watches):
                for _ in range(100):
                    name = f"{sent:0200d}"
                    await house.gateway.acquire(AcquireLock(name, "w" * 200, ttl=60_000))
                    sent += 1
        assert sent > 100
        await until(lambda: house.manager._open == 0)
        watcher.connection.close()


@in_loop
async def test_only_so_many_watch(monkeypatch: pytest.MonkeyPatch) -> None:
    async with served() as house:
        house.gateway.watches = watches.Watches(house.machine, limit=2)
        first, _ = await watching(house), await watching(house, "?prefix=a")
        reply = await house.get("/v1/watch")
        assert (reply.status, reply.json()["type"]) == (503, "overloaded")
        first.connection.close()
        await until(lambda: len(house.gateway.watches) == 1)
        await watching(house)


@in_loop
async def test_a_node_that_stops_says_so() -> None:
    async with served() as house:
        watcher = await watching(house)
        house.gateway.close()
        told = await watcher.next()
        assert (told.kind, told.data["type"]) == ("end", "not-ready")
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
    async with served() as house:
        reply = await house.get(f"/v1/watch{query}")
        assert (reply.status, reply.json()["type"], reply.json()["field"]) == (
            400,
            "malformed",
            field,
        )


@in_loop
async def test_watches_that_wait_cost_nothing_where_nothing_is_for_them() -> None:
    machine = Machine()
    all_of_them = watches.Watches(machine)
    places = [all_of_them.open(f"locks/{number:03}", 0) for number in range(500)]
    tasks = [asyncio.create_task(place.next(PATIENCE)) for place in places]
    await until(lambda: len(all_of_them._waiting) == 500)
    assert len(all_of_them._lengths) == 1
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    assert not all_of_them._waiting
    for place in places:
        place.close()
    assert not len(all_of_them)
    assert not all_of_them._lengths


@in_loop
async def test_many_that_come_back_from_far_behind_stop_nobody() -> None:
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
    all_of_them = watches.Watches(machine)
    places = [all_of_them.open(f"locks/{number}", 0) for number in range(200)]
    tasks = [asyncio.create_task(place.next(PATIENCE)) for place in places]
    most = 0
    while len(all_of_them._waiting) < 200:
        before = looked
        await asyncio.sleep(0)
        most = max(most, looked - before)
    assert looked == 200 * 2_000
    assert most <= 2 * LOOKED_AT_ONCE
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
