"""TLS handshakes get a share of each turn, by measured time."""

import asyncio
import socket
import ssl
from collections import Counter
from contextlib import ExitStack, closing, suppress

import pytest

from raftcoord.server.connections import listener
from raftcoord.server.connections.admission import SPARE
from raftcoord.server.connections.listener import Listener, bind, listen
from raftcoord.server.flow.handshakes import HandshakeQueue
from tests.certificates import CertificateFolder
from tests.platforms import require_linux
from tests.server import harness
from tests.server.harness import in_loop, until


@pytest.mark.parametrize(
    ("turn", "handshake", "expected"),
    [
        (0.001, 0.005, 1),
        (0.001, 0.001, 5),
        (0.001, 0.030, 1),
        (0.080, 0.005, 4),
        (0.080, 0.001, 20),
        (5.000, 0.005, 6),
    ],
)
@in_loop
async def test_number_follows_from_the_times_of_turn_and_handshake(turn, handshake, expected):
    turns, allowed = 0, Counter()
    queue = HandshakeQueue(lambda: turns * turn)
    queue.mean = handshake

    async def connect():
        assert await queue.turn(lambda: False)
        allowed[turns] += 1

    connecting = asyncio.gather(*(connect() for _ in range(60)))
    while not connecting.done():
        turns += 1
        await asyncio.sleep(0)
    assert set(allowed.values()) == {expected}


@pytest.fixture
def server_context(tmp_path):
    files = CertificateFolder(tmp_path).files("n1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    return context


def hello():
    """Return a client's first message."""
    written = ssl.MemoryBIO()
    client = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), written, server_hostname="a")
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return written.read()


class Port:
    """A listener with TLS whose clock stands still, so that it allows one handshake a turn.

    Attributes:
        begun: the number of handshakes by the turn in which they began.
    """

    def __init__(self, context, monkeypatch):
        self.begun, self.turn, self.stack = Counter(), 0, ExitStack()
        self.server, self.socket = harness.Harness(), bind("127.0.0.1", 0)
        context.sni_callback = lambda *_: self.begun.update([self.turn])
        monkeypatch.setattr(listener, "HandshakeQueue", lambda: HandshakeQueue(lambda: 0.0))
        listen(self.socket)
        self.listener = Listener(self.socket, harness.opened(self.server), lambda: context)

    def connect(self):
        return self.stack.enter_context(socket.create_connection(self.socket.getsockname()))

    async def run(self, turns):
        for _ in range(turns):
            self.turn += 1
            await asyncio.sleep(0)

    def close(self):
        self.stack.close()
        self.listener.close()


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request):
    return pytest.importorskip(request.param).run


@pytest.mark.parametrize("is_hello_late", [False, True])
def test_crowd_takes_turns(run, server_context, monkeypatch, is_hello_late):
    async def crowd():
        with closing(Port(server_context, monkeypatch)) as port:
            clients = [port.connect() for _ in range(50)]
            await port.run(20 * is_hello_late)
            for client in clients:
                client.sendall(hello())
            while port.begun.total() < len(clients):
                await port.run(1)
            return max(port.begun.values())

    assert run(crowd()) == 1


def test_clients_that_have_left_cost_no_handshake_and_no_turn(run, server_context, monkeypatch):
    require_linux("POLLRDHUP")

    async def crowd():
        with closing(Port(server_context, monkeypatch)) as port:
            clients = [port.connect() for _ in range(100)]
            for client in clients:
                client.sendall(hello())
            for client in clients[:-1]:
                client.close()
            await port.run(40)
            return port.begun.total(), len(port.listener._queue)

    assert run(crowd()) == (1, 0)


def test_silent_client_delays_no_other_and_is_closed(run, server_context, monkeypatch):
    async def beside_a_silent_client():
        with closing(Port(server_context, monkeypatch)) as port:
            silent = port.connect()
            port.connect().sendall(hello())
            await until(lambda: port.begun)
            silent.setblocking(False)
            return await asyncio.get_running_loop().sock_recv(silent, 1)

    monkeypatch.setattr(listener, "HANDSHAKE_TIMEOUT", 0.2)
    assert run(beside_a_silent_client()) == b""


def test_crowd_waits_in_the_backlog_of_the_system(run, server_context, monkeypatch):
    async def crowd():
        with closing(Port(server_context, monkeypatch)) as port:
            for _ in range(4 * SPARE):
                port.connect().sendall(hello())
            await port.run(30)
            return len(port.listener._queue)

    assert 0 < run(crowd()) <= SPARE


def test_mean_follows_the_handshakes_of_the_event_loop(run, server_context, monkeypatch):
    async def connect():
        with closing(Port(server_context, monkeypatch)) as port:
            before = port.listener._queue.mean
            trusting = ssl.create_default_context()
            trusting.check_hostname = False
            trusting.verify_mode = ssl.CERT_NONE
            _, writer = await asyncio.open_connection(*port.socket.getsockname(), ssl=trusting)
            await until(lambda: port.server.open_connections)
            writer.transport.abort()
            await until(lambda: not port.server.open_connections)
            return port.listener._queue.mean < before  # by this clock, it has taken no time

    assert run(connect())
