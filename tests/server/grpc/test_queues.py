"""etcd's Lock and Election services."""

import asyncio
import json
from base64 import b64decode

from raftcoord.server.gateway.watches import keys as key_watches
from raftcoord.server.routes.etcd import queues
from raftcoord.server.routes.etcd.wire import Code
from tests.server.grpc.harness import serving, status, watch_count
from tests.server.grpc.helpers import leases, waiter
from tests.server.harness import in_loop, served, until
from tests.server.routes.etcd_helpers import Etcd, encode


async def queued(server, waiting_calls):
    """Return the leases in the queue, once all other calls have ended and withdrawn their keys."""
    await until(lambda: server.active_requests == waiting_calls and not queues._withdrawals)
    return [int(key[2:], 16) for key in await Etcd(server).keys(sort_target="CREATE")]


@in_loop
async def test_lock_goes_to_waiters_in_order_of_arrival(monkeypatch):
    monkeypatch.setattr(queues, "ROWS_PER_YIELD", 2)
    async with serving() as (server, client):
        first, *others = reversed(await leases(client, 5))
        key = (await client("Lock", name=b"a", lease=first))["key"]
        waiters = [await waiter(server, client, lease) for lease in others]
        assert (await server.acquire("a", "native")).status == 200, "the two kinds are separate"
        for lease, call in zip(others, waiters, strict=True):
            assert not any(one.unread for one in waiters)
            await client("Unlock", key=key)
            key = (await call.receive())["key"]
            assert key == b"a/%x" % lease


@in_loop
async def test_failed_waiters_leave_the_queue_and_pass_on_no_lock(monkeypatch):
    monkeypatch.setattr(key_watches, "CONFIRM_INTERVAL", 0.01)
    async with serving(max_watches=3) as (server, client):
        first, *others, rejected = await leases(client, 5)
        await client("Lock", name=b"a", lease=first)
        cancelled, expired, last = [await waiter(server, client, lease) for lease in others]
        assert (await status(client("Lock", name=b"a", lease=rejected)))[0] == Code.UNAVAILABLE
        free = await client("Lock", name=b"b", lease=rejected)
        await client("Unlock", key=free["key"])
        cancelled.cancel()
        await client("LeaseRevoke", ID=others[1])
        assert (await status(expired.receive()))[0] == Code.NOT_FOUND
        assert await queued(server, 1) == [first, others[2]]
        assert not last.unread


@in_loop
async def test_ended_lease_gets_no_lock():
    async with serving() as (server, client):
        first, second = await leases(client, 2)
        await client("Lock", name=b"a", lease=first)
        call = await waiter(server, client, second)
        await client("DeleteRange", key=b"a/", range_end=b"a0")
        assert (await status(call.receive()))[0] == Code.NOT_FOUND


@in_loop
async def test_repeated_call_keeps_its_place_when_the_first_is_cancelled():
    async with serving() as (server, client):
        order = await leases(client, 3)
        await client("Lock", name=b"a", lease=order[0])
        lost, _, repeated = [await waiter(server, client, order[at]) for at in (1, 2, 1)]
        lost.cancel()
        assert await queued(server, 2) == order
        repeated.cancel()
        assert await queued(server, 1) == [order[0], order[2]]


@in_loop
async def test_call_that_is_cancelled_during_its_write_keeps_only_a_held_lock(monkeypatch):
    async with serving() as (server, client):
        holder, other = await leases(client, 2)
        await client("Lock", name=b"a", lease=holder)
        execute, resume, begun = queues.execute, asyncio.Event(), []

        async def delayed(*arguments):
            begun.append(arguments)
            await resume.wait()
            return await execute(*arguments)

        monkeypatch.setattr(queues, "execute", delayed)
        calls = [await client.start("Lock", {"name": b"a", "lease": it}) for it in (holder, other)]
        await until(lambda: len(begun) == 2)
        for call in calls:
            call.cancel()
        await until(lambda: not server.active_requests)
        resume.set()
        assert await queued(server, 0) == [holder]


@in_loop
async def test_observer_sees_each_leader_and_proclamation():
    async with serving() as (server, client):
        assert await status(client("Leader", name=b"e")) == (Code.UNKNOWN, "election: no leader")
        observer = await client.start("Observe", {"name": b"e"})
        await until(lambda: watch_count(server))
        term = (await client("Campaign", name=b"e", value=b"1"))["leader"]
        assert (await observer.receive())["kv"]["value"] == b"1"
        second = await client.start("Campaign", {"name": b"e", "value": b"4"})
        for value in (b"2", b"3"):
            await client("Proclaim", leader=term, value=value)
        assert (await client("Leader", name=b"e"))["kv"]["lease"] == term["lease"]
        await client("Resign", leader=term)
        assert (await second.receive())["leader"]["rev"] > term["rev"]
        assert [(await observer.receive())["kv"]["value"] for _ in range(3)] == [b"2", b"3", b"4"]
        late = client("Proclaim", leader=term)
        assert await status(late) == (Code.UNKNOWN, "election: not leader")
        observer.cancel()
        await until(lambda: not watch_count(server))


@in_loop
async def test_json_routes_share_the_queue():
    async with served() as server:
        etcd, waiting, observer = Etcd(server), await server.connect(), await server.connect()
        term = (await etcd("election/campaign", name=b"a", value=b"v"))["leader"]
        waiting.send("POST", "/v3/lock/lock", encode({"name": b"a"}))
        await until(lambda: watch_count(server))
        waiting.writer.close()
        assert await queued(server, 0) == [int(term["lease"])]
        observer.send("POST", "/v3/election/observe", encode({"name": b"a"}))
        await observer.reader.readuntil(b"\r\n\r\n")
        await observer.reader.readline()
        assert json.loads(await observer.reader.readline())["result"]["kv"]["key"] == term["key"]
        observer.close()
        await etcd("lock/unlock", key=b64decode(term["key"]))
        assert await etcd("election/leader", name=b"a") == (500, 2)
