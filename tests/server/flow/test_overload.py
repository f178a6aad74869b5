"""Requests of every protocol at a node with a long start queue, in counted turns."""

import asyncio
import re
import socket
import ssl
from contextlib import ExitStack, asynccontextmanager, closing

import pytest

from cluster.harness.grpc_client import GrpcClient
from raftcoord.server.config.sections import TlsConfig
from raftcoord.server.connections.listener import ACCEPTS_PER_TURN, Listener, bind, listen
from raftcoord.server.flow.start_queue import CAPACITY, STARTS_PER_TURN
from raftcoord.server.operations.certificates.loading import Certificates
from raftcoord.server.operations.telemetry.metrics import render
from tests.cli.helpers import init
from tests.server import harness
from tests.server.connections.helpers import message
from tests.server.flow.wires import RELEASE, UPGRADE, close, connect, frame
from tests.server.harness import in_loop, served, until

BACKLOG_TURNS = 60
LENGTH = re.compile(rb"Content-Length: (\d+)")
PUT = ("PUT", "/v1/keys/a", {"value": 1})
URGENT = [
    RELEASE,
    ("POST", "/v1/sessions/1/keepalive", {}),
    ("POST", "/v1/locks/a/refresh", {"owner": "w", "token": 1}),
    ("POST", "/v1/transactions/1/votes", {"participant": "a", "vote": "commit"}),
    ("GET", "/livez"),
    ("GET", "/health"),
    ("GET", "/v1/status"),
    ("GET", "/lock?key=a&value=v&expire=0.0"),
    ("POST", "/transaction", {"key": "a", "value": "v", "expire": 0}),
    ("POST", "/v3/lease/keepalive", {"ID": "1"}),
    ("POST", "/v3/lock/unlock", {"key": "YQ=="}),
]
ORDINARY = [
    PUT,
    ("GET", "/v1/locks/a"),
    ("GET", "/lock?key=a&value=v&expire=0.5"),
    ("POST", "/transaction", {"key": "a", "value": "v", "expire": 9}),
    ("POST", "/v3/kv/range", {"key": "YQ=="}),
]


@pytest.fixture(autouse=True, params=[True, False], ids=["own parser", "aiohttp"])
def parser(request, monkeypatch):
    monkeypatch.setattr(harness, "FAST_PATH", request.param)


def fill_queue(server, identity="", is_full=False):
    """Queue requests of other connections for `BACKLOG_TURNS`."""
    starts = server.context.starts
    while starts.admit():
        pass
    for number in range(BACKLOG_TURNS * STARTS_PER_TURN):
        starts.enter(identity, number, 0)
    starts.enter(identity, "last", CAPACITY if is_full else 0)


async def turns_until_response(wire):
    turns = 0
    while not wire.written:
        await asyncio.sleep(0)
        turns += 1
    return turns


@pytest.mark.parametrize("is_stream", [False, True])
@in_loop
async def test_only_urgent_requests_pass_the_queue(is_stream):
    for request in (*URGENT, *ORDINARY):
        async with served() as server:
            (wire,) = await connect(server, 1, is_stream)
            fill_queue(server)
            wire.send(frame(*request) if is_stream else message(*request))
            turns = await turns_until_response(wire)
            assert turns < 12 if request in URGENT else turns >= BACKLOG_TURNS, request
            assert b"overloaded" not in wire.written
            await close(server, [wire])


@in_loop
async def test_a_stream_opens_at_a_full_queue():
    async with served() as server:
        (wire,) = await connect(server, 1)
        fill_queue(server, is_full=True)
        wire.send(UPGRADE)
        await turns_until_response(wire)
        assert wire.written.startswith(b"HTTP/1.1 101")
        await close(server, [wire])


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    folder = tmp_path_factory.mktemp("certificates")
    assert init(folder, "--node", "n1").exit_code == 0
    return TlsConfig(*(str(folder / name) for name in ("n1.pem", "n1.key", "ca.pem")))


@asynccontextmanager
async def listening(certificates):
    """Run a server behind a node's listener, with TLS unless `certificates` is None."""
    server, port = harness.Harness(), bind("127.0.0.1", 0)
    listen(port)
    server.port, manager = port.getsockname()[1], harness.opened(server)
    context = certificates and Certificates(certificates, "n1").http_context
    try:
        with closing(Listener(port, manager, context)):
            yield server
    finally:
        await manager.shutdown(0.1)
        server.gateway.abort()


def client_context(certificates, protocol):
    context = ssl.create_default_context(cafile=certificates.ca)
    context.set_alpn_protocols([protocol])
    return context


async def passes_the_queue(server, request):
    """Return whether a request that has not begun yet ends before a long queue does."""
    server.context.starts._is_behind = lambda: True
    fill_queue(server)
    await request
    has_passed = server.context.starts.length > 0
    await until(lambda: not server.context.starts.length)
    return has_passed


@in_loop
async def test_only_urgent_requests_pass_the_queue_with_tls(certificates):
    async def exchange(request):
        writer.write(message(*request))
        head = await reader.readuntil(b"\r\n\r\n")
        assert b"overloaded" not in await reader.readexactly(int(LENGTH.search(head)[1]))

    async with listening(certificates) as server:
        tls = client_context(certificates, "http/1.1")
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port, ssl=tls)
        with closing(writer):
            for request in (*URGENT[:4], *ORDINARY[:2]):
                has_passed = await passes_the_queue(server, exchange(request))
                assert has_passed == (request in URGENT), request


@pytest.mark.parametrize("has_tls", [False, True])
@in_loop
async def test_only_urgent_grpc_calls_pass_the_queue(has_tls, certificates):
    async with listening(certificates if has_tls else None) as server:
        client, tls = GrpcClient({}), client_context(certificates, "h2") if has_tls else None
        client.transport, _ = await asyncio.get_running_loop().create_connection(
            lambda: client, "127.0.0.1", server.port, ssl=tls
        )
        with closing(client.transport):
            await client("Range", key=b"a")
            assert await passes_the_queue(server, client("Unlock", key=b"a"))
            assert not await passes_the_queue(server, client("Range", key=b"a"))
            put = asyncio.create_task(client("Put", key=b"a"))
            keepalive = asyncio.create_task(client("LeaseKeepAlive", ID=1))
            has_passed = asyncio.create_task(passes_the_queue(server, keepalive))
            await keepalive
            assert not put.done()
            assert await has_passed
            await put


@pytest.mark.parametrize("departure", ["close", "reset", "close stream", "cancel"])
@in_loop
async def test_a_queued_request_is_dropped_if_its_caller_leaves(departure):
    is_stream = departure in ("close stream", "cancel")
    async with served() as server:
        (wire,) = await connect(server, 1, is_stream)
        fill_queue(server)
        reported = []
        server.context.starts.abandoned = lambda caller, _: reported.append(caller)
        server.context.requests.now = lambda: -server.context.starts.length
        wire.send(frame(*PUT) if is_stream else message(*PUT))
        for _ in range(BACKLOG_TURNS // 2):
            await asyncio.sleep(0)
        if departure == "cancel":
            wire.send(frame("CANCEL"))
        elif departure != "close" or not wire.protocol.eof_received():
            wire.abort()
        await until(lambda: not server.context.starts.length)
        await close(server, [wire])
        assert not server.node.entries
        assert len(reported) == 1
        assert departure != "close" or wire.written.startswith(b"HTTP/1.1 503")


@pytest.mark.parametrize("is_stream", [False, True])
@in_loop
async def test_a_release_takes_effect_although_its_caller_leaves(is_stream):
    async with served() as server:
        await server.acquire("a", "w")
        (wire,) = await connect(server, 1, is_stream)
        fill_queue(server, is_full=True)
        wire.send(frame(*RELEASE) if is_stream else message(*RELEASE))
        if not wire.protocol.eof_received():
            wire.close()
        await close(server, [wire])
        assert "a" not in server.machine.locks.table.rows


@pytest.mark.parametrize(("greedy", "status"), [("root", b"503"), ("other", b"200")])
@in_loop
async def test_a_full_queue_rejects_only_the_identity_that_fills_it(greedy, status):
    async with served() as server:
        credential = (await server.post("/v1/access:begin", {"identity": "root"})).json()
        header = f"\r\nAuthorization: Bearer {credential['credential']}\r\n".encode()
        (wire,) = await connect(server, 1)
        fill_queue(server, greedy, is_full=True)
        wire.send(message(*PUT).replace(b"\r\n", header, 1))
        assert await turns_until_response(wire) < 12
        assert wire.written.split()[1] == status
        await close(server, [wire])


@in_loop
async def test_rejections_and_waits_are_counted():
    async with served() as server:
        wires = await connect(server, 2)
        fill_queue(server, is_full=True)
        for wire, request in zip(wires, ORDINARY, strict=False):
            wire.send(message(*request))
        await close(server, wires)
        assert all(b"Retry-After: 1" in wire.written for wire in wires)
        assert (
            len({re.search(rb'"request_id":"[^"]+', wire.written).group().hex() for wire in wires})
            == 2
        )
        await until(lambda: not server.context.starts.length)
        metrics = (await render(server.context)).decode()
    assert 'raftcoord_refused_total{why="commands"} 1.0' in metrics
    assert 'raftcoord_refused_total{why="reads"} 1.0' in metrics
    assert f"raftcoord_queue_wait_seconds_count {BACKLOG_TURNS * STARTS_PER_TURN + 1}" in metrics


def test_a_turn_of_uvloop_accepts_many_connections():
    async def turns_to_accept(count):
        server, port = harness.Harness(), bind("127.0.0.1", 0)
        listen(port)
        with closing(Listener(port, harness.opened(server), None)), ExitStack() as clients:
            for _ in range(count):
                clients.enter_context(socket.create_connection(port.getsockname()))
            turns = 0
            while server.open_connections < count:
                await asyncio.sleep(0)
                turns += 1
        await until(lambda: not server.open_connections)
        return turns

    assert pytest.importorskip("uvloop").run(turns_to_accept(ACCEPTS_PER_TURN + 10)) < 10
