"""A temporary condition ends no stream in a way that etcd's clients take as final."""

import asyncio

import pytest

from cluster.harness.grpc_client import connected
from raftcoord.errors import NoLeader
from raftcoord.server.flow.quotas import Quotas
from raftcoord.server.gateway import read_batcher
from raftcoord.server.gateway.watches import keys as key_watches
from raftcoord.server.grpc import limits, watches
from raftcoord.server.routes.etcd.wire import Code
from tests.server.grpc.harness import create, put, serving, status, watch_count
from tests.server.grpc.helpers import leases, waiter
from tests.server.harness import in_loop, served, until

NO_LEADER = Code.UNAVAILABLE, "etcdserver: no leader"


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(key_watches, "CONFIRM_INTERVAL", 0.01)
    monkeypatch.setattr(watches, "FULL_PAUSE", 0.01)


def lose_leader(server, monkeypatch):
    monkeypatch.setattr(read_batcher, "READ_TIMEOUT", 0.01)
    server.set_leading(leads=False)


def limit_rate(server, burst, clock):
    quotas = Quotas(100, burst, clock)
    object.__setattr__(server.context, "quotas", quotas)
    return quotas


async def is_resumed(call):
    """Return whether Go and Java resume a watch after the status of this call."""
    ended = await status(call.receive())
    return ended[0] == Code.UNAVAILABLE and ended != NO_LEADER


async def open_waits(server, client):
    """Return a held lock's key, a call that waits for it, and one that observes it."""
    first, second = await leases(client, 2)
    key = (await client("Lock", name=b"a", lease=first))["key"]
    observer = await client.start("Observe", {"name": b"a"})
    await observer.receive()
    return key, await waiter(server, client, second), observer


@in_loop
async def test_watch_is_resumed_after_the_loss_of_the_leader(monkeypatch):
    async with serving() as (server, client):
        await create(stream := client.open("Watch"), key=b"a")
        lose_leader(server, monkeypatch)
        assert await is_resumed(stream)
        for request in ("create_request", "progress_request"):
            assert await is_resumed(await client.start("Watch", {request: {}}))


@in_loop
async def test_client_that_requires_a_leader_gets_the_text_of_etcd(monkeypatch):
    async with served() as server, connected(server.port, hasleader="true") as client:
        await create(stream := client.open("Watch"), key=b"a")
        _, *waits = await open_waits(server, client)
        lose_leader(server, monkeypatch)
        for call in (stream, *waits):
            assert await status(call.receive()) == NO_LEADER


@in_loop
async def test_waiter_and_observer_outlast_the_loss_of_the_leader(monkeypatch):
    failed = set()

    async def fail(_):
        await asyncio.sleep(0)
        failed.add(asyncio.current_task())
        raise NoLeader("cut off")

    async with serving() as (server, client):
        key, lock, observer = await open_waits(server, client)
        with monkeypatch.context() as outage:
            outage.setattr(type(server.gateway), "confirm", fail)
            await until(lambda: len(failed) == 2)
            await client("Unlock", key=key)
            await put(client, b"b")
            assert not lock.unread, "the node's state may be stale until a barrier succeeds"
        assert (await lock.receive())["key"] != key
        assert await observer.receive()


@in_loop
async def test_watch_is_resumed_after_a_full_node():
    async with serving(max_watches=1) as (server, client):
        await create(stream := client.open("Watch"), key=b"a")
        await stream.send({"create_request": {"key": b"b"}})
        assert await is_resumed(stream)
        assert not watch_count(server)


@in_loop
async def test_full_node_serves_the_other_watches_during_its_pause(monkeypatch):
    monkeypatch.setattr(watches, "FULL_PAUSE", 30)
    monkeypatch.setattr(read_batcher, "READ_TIMEOUT", 600)
    async with serving(max_watches=2) as (server, client):
        stream, other = client.open("Watch"), client.open("Watch")
        for call in (stream, other):
            await create(call, key=b"a")
        await stream.send({"create_request": {"key": b"b"}})
        await until(lambda: any(code == 503 for _, code in server.context.requests.timings))
        await put(client, b"a")
        assert "events" in await stream.receive()
        other.cancel()
        await until(lambda: watch_count(server) == 1)
        loop = asyncio.get_running_loop()
        monkeypatch.setattr(loop, "time", lambda now=loop.time: now() + 31)
        assert "canceled" not in await stream.receive()


@in_loop
async def test_watch_is_resumed_after_a_full_connection(monkeypatch):
    monkeypatch.setitem(limits.LONG_CALLS, limits.WAITS, 0)
    async with serving() as (_, client):
        assert await is_resumed(client.open("Watch"))


@pytest.mark.parametrize("kind", ["create_request", "progress_request"])
@in_loop
async def test_rate_limit_only_delays_a_watch(kind):
    async with serving() as (server, client):
        now = 0.0
        quotas = limit_rate(server, 1, lambda: now)
        await create(stream := client.open("Watch"), key=b"a")
        await stream.send({kind: {}})
        await until(lambda: quotas.refused > 2 or stream.unread or stream.status)
        assert not stream.unread
        now += 1
        assert "canceled" not in await stream.receive()


@in_loop
async def test_stopping_node_ends_the_wait_for_the_rate_limit():
    async with serving() as (server, client):
        quotas = limit_rate(server, 1, lambda: 0.0)
        await put(client, b"a")
        stream = await client.start("Watch", {"create_request": {}})
        await until(lambda: quotas.refused)
        server.http_server.pre_shutdown()
        assert await is_resumed(stream)


@in_loop
async def test_accepted_renewals_are_answered_before_a_rejection():
    async with serving() as (server, client):
        granted = await leases(client, 5)
        limit_rate(server, 3, lambda: 0.0)
        call = client.open("LeaseKeepAlive")
        for lease in granted:
            await call.send({"ID": lease})
        assert {(await call.receive())["ID"] for _ in range(3)} == set(granted[:3])
        assert (await status(call.receive()))[0] == Code.RESOURCE_EXHAUSTED
