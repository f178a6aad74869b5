"""The node's own checks and commands succeed while it rejects clients as overload."""

import asyncio
from types import SimpleNamespace

import pytest

from raftcoord.commands import NoteCallbacks, OpenSession
from raftcoord.errors import Overloaded
from raftcoord.server.gateway import read_batcher
from raftcoord.server.gateway.watches import keys as key_watches
from raftcoord.server.gateway.watches import publishers
from raftcoord.server.operations.restarts import Restarts
from raftcoord.server.routes import watch
from tests.server.harness import in_loop, served, until
from tests.server.routes.etcd_helpers import Etcd
from tests.server.routes.keys_helpers import changed_keys, put
from tests.server.routes.keys_helpers import watching as watching_keys
from tests.server.routes.ring_watches_helpers import watching as watching_ring
from tests.server.routes.watch_helpers import watching


@pytest.fixture(autouse=True)
def _frequent_checks(monkeypatch):
    monkeypatch.setattr(key_watches, "CONFIRM_INTERVAL", 0.01)
    monkeypatch.setattr(publishers, "IDLE_CHECK", 0.01)
    monkeypatch.setattr(watch, "HEARTBEAT", 0.01)


async def reject_all_reads(server):
    server.gateway.reads.limit = 0
    assert (await server.get("/v1/locks")).json()["type"] == "overloaded"


async def some_barriers(server):
    """Wait until a watch has checked its node several times, or has ended."""
    enough = server.node.barriers + 3
    await until(lambda: server.node.barriers >= enough or not server.gateway.watches)


@in_loop
async def test_an_etcd_watch_opens_and_continues():
    async with served() as server:
        await reject_all_reads(server)
        message = await Etcd(server).watch(key=b"a")
        await message()
        await some_barriers(server)
        await Etcd(server).put(b"a")
        assert "events" in await message()


@in_loop
async def test_a_watch_of_keys_continues():
    async with served() as server:
        watcher = await watching_keys(server)
        await watcher.next()
        await reject_all_reads(server)
        await some_barriers(server)
        await put(server, "a")
        assert await changed_keys(watcher) == ["a"]


@in_loop
async def test_a_watch_of_events_continues():
    async with served() as server:
        watcher = await watching(server)
        await reject_all_reads(server)
        await some_barriers(server)
        await server.acquire("a", "w")
        assert (await watcher.paths(1))[0][2] == "locks/a"


@in_loop
async def test_a_watch_of_a_ring_still_notices_that_its_node_is_cut_off(monkeypatch):
    async with served() as server:
        watcher = await watching_ring(server, "a")
        await reject_all_reads(server)
        monkeypatch.setattr(read_batcher, "READ_TIMEOUT", 0.01)
        server.set_leading(leads=False)
        while (message := await watcher.next()).kind != "end":
            pass
        assert message.data["type"] == "no-leader"


@in_loop
async def test_the_checks_of_watches_do_not_count_as_load():
    async with served(max_waiting=1) as server:
        gateway = server.gateway
        await asyncio.gather(gateway.confirm(), gateway.confirm(), gateway.read(lambda: None))


@in_loop
async def test_a_waiter_gets_its_decision():
    async with served() as server:
        begun = await server.post("/v1/transactions", {"participants": ["a"], "timeout": 60})
        path = f"/v1/transactions/{begun.json()['id']}"
        waiter = asyncio.create_task(server.get(f"{path}?wait=60"))
        await until(lambda: len(server.gateway.decisions) == 1)
        await reject_all_reads(server)
        await server.post(f"{path}/rollback")
        assert (await waiter).json()["decision"] == "abort"


@in_loop
async def test_the_node_stays_healthy_and_ready(monkeypatch):
    monkeypatch.setattr("raftcoord.server.operations.restarts.READ_TIMEOUT", 60)
    async with served() as server:
        await reject_all_reads(server)
        assert (await server.get("/health")).json()["health"] == "true"
        await Restarts(server.node, server.gateway, SimpleNamespace()).require_reached()


@in_loop
async def test_the_notes_of_callbacks_are_written():
    async with served(max_in_flight=1) as server:
        server.node.hold()
        server.gateway.send(OpenSession(5_000), lambda outcome: None)
        with pytest.raises(Overloaded):
            await server.gateway.submit(OpenSession(5_000))
        noted = asyncio.create_task(server.gateway.submit(NoteCallbacks(())))
        await until(lambda: noted.done() or len(server.gateway.submissions) == 2)
        server.node.resume()
        assert (await noted).reply.count == 0
