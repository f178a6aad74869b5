"""The order in which a busy node serves gRPC. The pacer's clock counts steps, not time."""

import asyncio
import gc
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import count, pairwise

import pytest
from h2.connection import H2Connection

from cluster.harness.grpc_client import Ended, connected
from raftcoord.server.collector import paused
from raftcoord.server.flow.pacing import BUDGET, Pacer
from raftcoord.server.grpc import call_queue, calls, connection
from raftcoord.server.grpc.call_queue import AT_PACER
from raftcoord.server.grpc.connection import SLICE, GrpcConnection
from raftcoord.server.grpc.messages import decode, encode
from raftcoord.server.grpc.stream import Stream
from tests.server.grpc.harness import create, put, serving
from tests.server.harness import in_loop, until
from tests.server.routes.etcd_helpers import Etcd

STEPS_PER_TURN = 8
WRITES = 500
PINGS, PING_BYTES = 10_000, 17


@asynccontextmanager
async def slow_node():
    """Yield a server, a client and its lease."""
    async with serving() as (server, client):
        app, clock = server.http_server.app, count(step=BUDGET / STEPS_PER_TURN)
        app.http2 = partial(GrpcConnection, app, Pacer(partial(next, clock)))
        yield server, client, (await client("LeaseGrant", TTL=60))["ID"]


async def start_writes(client, value=b""):
    return [await client.start("Put", {"key": b"a", "value": value}) for _ in range(WRITES)]


@pytest.fixture
def decoded(monkeypatch):
    """The kinds of the messages that the server has decoded, in order."""
    kinds = []

    def record(kind, data):
        kinds.append(kind)
        return decode(kind, data)

    monkeypatch.setattr(calls, "decode", record)
    return kinds


async def growth_per_turn(measure, task):
    """Return by how much a count has grown in each turn of the event loop, until a task ends."""
    counts = [measure()]
    while not task.done():
        await asyncio.sleep(0)
        counts.append(measure())
    await task
    return [after - before for before, after in pairwise(counts)]


async def renew(call, lease, number=1):
    renewal = encode("Lease", {"ID": lease})
    await call.write((len(renewal).to_bytes(5) + renewal) * number)
    for _ in range(number):
        assert "TTL" in await call.receive()


@pytest.mark.parametrize("value", [b"", bytes(1_000)], ids=["empty", "1 kB"])
@pytest.mark.parametrize("is_new_stream", [False, True])
@in_loop
async def test_keepalive_passes_the_writes_of_its_connection(decoded, is_new_stream, value):
    async with slow_node() as (_, client, lease):
        renewals = None if is_new_stream else client.open("LeaseKeepAlive")
        writes = await start_writes(client, value)
        await renew(renewals or client.open("LeaseKeepAlive"), lease)
        assert decoded.index("Lease") < WRITES / 10
        for write in writes:
            assert await write.receive()


@in_loop
async def test_keepalive_passes_the_writes_of_other_connections(decoded):
    async with slow_node() as (server, client, lease), AsyncExitStack() as stack:
        others = [await stack.enter_async_context(connected(server.port)) for _ in range(8)]
        for writes in [await start_writes(other) for other in others]:
            await writes[0].receive()
        decoded.clear()
        await renew(client.open("LeaseKeepAlive"), lease)
        assert decoded.index("Lease") < 6 * STEPS_PER_TURN


@in_loop
async def test_connections_take_turns_to_start_calls(decoded):
    async with slow_node() as (server, client, _), connected(server.port) as busy:
        await start_writes(busy)
        while "PutRequest" not in decoded:
            await asyncio.sleep(0)
        decoded.clear()
        await client("Range", key=b"a")
        assert decoded.index("RangeRequest") < WRITES / 4


@in_loop
async def test_responses_to_keepalives_are_sent_together(monkeypatch):
    async with slow_node() as (_, client, lease):
        reads, receive = [], client.data_received
        monkeypatch.setattr(client, "data_received", lambda data: reads.append(receive(data)))
        await renew(client.open("LeaseKeepAlive"), lease, 1_000)
        assert 0 < len(reads) < 1_000 / 4


@in_loop
async def test_flood_of_keepalives_is_paced_and_lets_writes_through(decoded):
    async with slow_node() as (server, client, lease), connected(server.port) as flooder:
        streams = [flooder.open("LeaseKeepAlive") for _ in range(20)]
        flood = asyncio.gather(*(renew(stream, lease, 100) for stream in streams))
        growth = asyncio.create_task(growth_per_turn(lambda: decoded.count("Lease"), flood))
        await put(client, b"a")
        assert 0 < max(await growth) <= STEPS_PER_TURN + 1
        assert decoded.index("PutRequest") < len(decoded) / 2


@in_loop
async def test_flood_of_keepalives_does_not_delay_the_parsing_of_writes(decoded):
    async with slow_node() as (server, client, lease), connected(server.port) as flooder:
        streams = [flooder.open("LeaseKeepAlive") for _ in range(200)]
        flood = asyncio.gather(*(renew(stream, lease, 5) for stream in streams))
        while len(decoded) < 2 * len(streams):
            await asyncio.sleep(0)
        decoded.clear()
        await put(client, b"a")
        await flood
        assert decoded.index("PutRequest") < len(streams) / 2


@in_loop
async def test_flood_of_pings_is_paced_and_lets_keepalives_through(decoded):
    async with slow_node() as (server, client, lease), connected(server.port) as flooder:
        for _ in range(PINGS):
            flooder.h2.ping(bytes(8))
        flood = asyncio.create_task(flooder("Status"))
        growth = asyncio.create_task(growth_per_turn(lambda: 0, flood))
        await renew(client.open("LeaseKeepAlive"), lease)
        assert len(await growth) >= PINGS * PING_BYTES / SLICE / STEPS_PER_TURN
        assert decoded[-2:] == ["Lease", "Empty"]


@in_loop
async def test_waiting_calls_hold_a_bounded_amount_of_input(monkeypatch):
    monkeypatch.setattr(call_queue, "MAX_AHEAD", 2 * SLICE)
    async with slow_node() as (server, client, _):
        writes = await start_writes(client)
        await writes[0].receive()
        assert server.active_requests < WRITES / 2
        for write in writes[1:]:
            assert await write.receive()


@in_loop
async def test_cancelled_calls_end_at_once_and_free_their_places(monkeypatch):
    async with slow_node() as (server, client, lease):
        with monkeypatch.context() as patch:
            pacer = server.http_server.app.http2.args[1]
            patch.setattr(pacer, "next_turn", asyncio.Event().wait)
            writes = [client.open("Put") for _ in range(2 * AT_PACER)]
            await renew(client.open("LeaseKeepAlive"), lease)
            for write in writes[AT_PACER:]:
                write.cancel()
            await until(lambda: server.active_requests == AT_PACER + 1)
        for write in writes[:AT_PACER]:
            write.cancel()
        assert await put(client, b"a")


@in_loop
async def test_cancellations_behind_a_backlog_keep_the_connection(monkeypatch):
    monkeypatch.setattr(connection, "MAX_RESETS", 1)
    async with slow_node() as (server, client, lease):
        pacer_of_new_calls = server.http_server.app.http2.args[1]
        monkeypatch.setattr(pacer_of_new_calls, "next_turn", asyncio.Event().wait)
        writes = await start_writes(client)
        await until(lambda: server.active_requests >= WRITES)
        for write in writes[: WRITES // 2]:  # those that have started, and some that wait
            write.cancel()
        await renew(client.open("LeaseKeepAlive"), lease)
        await until(lambda: server.active_requests == WRITES // 2 + 1)
        for _ in range(5):  # these bypass the backlog, so they still count
            client.h2.reset_stream(client.open("LeaseKeepAlive").number)
        client.flush()
        await until(client.goaway.done)
        assert "cancelled calls" in client.goaway.result()


@pytest.mark.parametrize("method", ["LeaseKeepAlive", "Watch"])
@in_loop
async def test_cancelled_stream_is_freed_without_the_garbage_collector(method):
    def live_streams():
        return sum(isinstance(found, Stream) for found in gc.get_objects())

    async with serving() as (server, client):
        gc.collect()
        with paused():
            before = live_streams()
            streams = [client.open(method) for _ in range(20)]
            await put(client, b"a")
            assert live_streams() >= before + len(streams)
            for stream in streams:
                stream.cancel()
            await put(client, b"a")
            await until(lambda: not server.active_requests)
            assert live_streams() < before + len(streams) / 4


@in_loop
async def test_connection_starts_several_calls_in_a_turn_that_has_time(decoded):
    """Beside other work that makes turns long, this number limits the connection's rate."""
    async with serving() as (server, _):
        app = server.http_server.app
        app.http2 = partial(GrpcConnection, app, Pacer(lambda: 0.0))
        async with connected(server.port) as client:
            responses = asyncio.gather(*(write.receive() for write in await start_writes(client)))
            assert max(await growth_per_turn(lambda: len(decoded), responses)) >= 4


@in_loop
async def test_keepalive_passes_the_events_of_watches():
    async with slow_node() as (server, client, lease), connected(server.port) as watcher:
        watches = [watcher.open("Watch") for _ in range(WRITES)]
        for watch in watches:
            await create(watch, key=b"config")
        await Etcd(server).put(b"config", b"changed")
        while not any(watch.unread for watch in watches):
            await asyncio.sleep(0)
        await renew(client.open("LeaseKeepAlive"), lease)
        assert sum(bool(watch.unread) for watch in watches) < WRITES / 4


@pytest.mark.parametrize("client_leaves", [False, True])
@in_loop
async def test_stopping_node_waits_for_waiting_calls_unless_their_client_leaves(client_leaves):
    async with slow_node() as (server, client, _):
        writes = await start_writes(client)
        while server.active_requests < WRITES / 4:
            await asyncio.sleep(0)
        server.http_server.pre_shutdown()
        if client_leaves:
            client.transport.abort()
        else:
            for write in writes:
                assert await write.receive()
        await until(lambda: not server.open_connections)
        await until(lambda: not server.active_requests)


@in_loop
async def test_events_of_watches_do_not_wait_for_new_calls(decoded, monkeypatch):
    async with slow_node() as (server, client, _), connected(server.port) as writer:
        watch = client.open("Watch")
        for _ in range(20):
            await create(watch, key=b"config")
        pacer_of_new_calls = server.http_server.app.http2.args[1]
        monkeypatch.setattr(pacer_of_new_calls, "next_turn", asyncio.Event().wait)
        await start_writes(writer)
        await until(lambda: server.active_requests > WRITES)
        await Etcd(server).put(b"config", b"changed")
        for _ in range(20):
            assert (await watch.receive())["events"]
        assert "PutRequest" not in decoded


@in_loop
async def test_node_returns_the_window_of_each_byte_once(monkeypatch):
    def record(connection, size, number):
        if not connection.config.client_side:
            returned.append(size)
        acknowledge(connection, size, number)

    returned, acknowledge = [], H2Connection.acknowledge_received_data
    monkeypatch.setattr(H2Connection, "acknowledge_received_data", record)
    message = encode("PutRequest", {"key": b"a", "value": bytes(100)})
    async with serving() as (_, client):
        twice = client.open("Put")
        await twice.write(2 * (len(message).to_bytes(5) + message) + b"unread", end=True)
        with suppress(Ended):
            await twice.receive()
        await (await client.start("Put", message)).receive()
        await until(lambda: sum(returned) >= 3 * (5 + len(message)) + len(b"unread"))
        assert sum(returned) == 3 * (5 + len(message)) + len(b"unread")
