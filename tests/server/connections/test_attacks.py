"""Abusive clients against a node in its own process.

During each attack, the node keeps serving other clients and its memory stays bounded.
"""

import base64
import http.client
import os
import re
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec
import pytest

from raftcoord.local.data.layout import free_port
from tests.cluster.own_nodes import NodeProcess, request
from tests.platforms import require_linux
from tests.server.process.helpers import PROCESS_TIMEOUT

GROWTH = 48 << 20
"""Bytes that the node may grow by. Retaining a test's input would take several times as much,
because a request of 60 bytes takes thousands once parsed.
"""
HOST = b"Host: 127.0.0.1\r\n"
LIVE = b"GET /livez HTTP/1.1\r\n" + HOST + b"\r\n"


class Victim:
    """The node process under attack."""

    def __init__(self, folder: Path) -> None:
        self.port = free_port(1)
        self.serving = NodeProcess(folder, "--dev", "--data", "data", "--port", str(self.port))
        self.serving.ready(self.port)

    def size(self) -> int:
        """Return the resident memory in bytes."""
        require_linux("/proc")
        status = Path(f"/proc/{self.serving.process.pid}/status").read_text()
        found = re.search(r"VmRSS:\s+(\d+) kB", status)
        assert found is not None
        return int(found[1]) << 10

    def connect(self) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self.port), PROCESS_TIMEOUT)

    @contextmanager
    def unharmed(self) -> Iterator[None]:
        """Assert that the node grows little during the block and still works afterwards."""
        before = self.size()
        yield
        wanted, until = {"owner": "a", "ttl": 0.001}, time.monotonic() + PROCESS_TIMEOUT
        while request(self.port, "/v1/locks/x/acquire", wanted)[0] != 200:
            assert time.monotonic() < until
        assert self.size() - before < GROWTH


@pytest.fixture(scope="module")
def victim(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Victim]:
    found = Victim(tmp_path_factory.mktemp("victim"))
    yield found
    found.serving.process.terminate()
    found.serving.process.wait(PROCESS_TIMEOUT)


def flood(connection: socket.socket, data: Callable[[int], bytes], size: int) -> int:
    """Send up to `size` bytes without reading; return how many the node accepted."""
    connection.settimeout(1.0)
    sent = number = 0
    with suppress(OSError):  # the node stopped reading or closed the connection
        while sent < size:
            piece = data(number)
            connection.sendall(piece)
            sent += len(piece)
            number += 1
    return sent


def stream(victim: Victim) -> socket.socket:
    """Open a WebSocket on a raw socket."""
    connection = victim.connect()
    key = base64.b64encode(os.urandom(16))
    connection.sendall(
        b"GET /v1/stream HTTP/1.1\r\n" + HOST + b"Upgrade: websocket\r\nConnection: Upgrade\r\n"
        b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: " + key + b"\r\n\r\n"
    )
    assert connection.recv(4096).startswith(b"HTTP/1.1 101 ")
    return connection


def frame(kind: int, data: bytes) -> bytes:
    """Build a client frame with a zero mask (RFC 6455 §5.2). `kind` includes the FIN bit."""
    size = len(data)
    length = bytes((0x80 | size,)) if size < 126 else b"\xfe" + size.to_bytes(2)
    return bytes((kind,)) + length + bytes(4) + data


@pytest.mark.parametrize(
    "head",
    [
        b"GET /" + b"x" * 20_000 + b" HTTP/1.1\r\n",
        b"GET /livez HTTP/1.1\r\nX: " + b"x" * 20_000 + b"\r\n",
        b"GET /livez HTTP/1.1\r\n" + b"X: y\r\n" * 1_000,
    ],
    ids=["line", "field", "fields"],
)
def test_heads_are_bounded(victim: Victim, head: bytes) -> None:
    with victim.unharmed(), victim.connect() as connection:
        connection.sendall(head + HOST + b"\r\n")
        assert connection.recv(4096).startswith(b"HTTP/1.1 400 ")


def test_a_head_without_an_end_is_not_kept(victim: Victim) -> None:
    with victim.unharmed(), victim.connect() as connection:
        connection.sendall(b"GET /livez HTTP/1.1\r\n")
        sent = flood(connection, lambda number: b"X-%d: y\r\n" % number * 1_000, 200 << 20)
        assert sent < 200 << 20


@pytest.mark.parametrize(
    "data",
    [
        LIVE,
        b"POST /v1/locks/p/acquire HTTP/1.1\r\n" + HOST + b"Content-Length: 2\r\n\r\n{}",
        b"GET /openapi.json HTTP/1.1\r\n" + HOST + b"\r\n",
    ],
    ids=["probes", "lock reads", "large responses"],
)
def test_pipelining_without_reading_causes_backpressure(victim: Victim, data: bytes) -> None:
    with victim.unharmed(), victim.connect() as connection:
        sent = flood(connection, lambda _: data * 1_000, 200 << 20)
        assert sent < 200 << 20
        assert request(victim.port, "/livez")[0] == 200


@pytest.mark.parametrize(
    ("first", "kind", "data"),
    [
        (b"", 0x89, b"x" * 125),
        (b"", 0x82, msgspec.msgpack.encode([[1, "GET", "/v1/locks"]])),
        (b"", 0x82, b"\x90"),
        (frame(0x02, b"x"), 0x00, b"x" * 1_000),
    ],
    ids=["pings", "requests", "empty frames", "a frame without end"],
)
def test_frames_are_not_kept(victim: Victim, first: bytes, kind: int, data: bytes) -> None:
    with victim.unharmed(), stream(victim) as connection:
        connection.sendall(first)
        piece = frame(kind, data) * (65_536 // len(data))
        assert flood(connection, lambda _: piece, 200 << 20) < 200 << 20
        assert request(victim.port, "/livez")[0] == 200


@pytest.mark.slow
def test_slow_watchers_use_bounded_memory(victim: Victim) -> None:
    with victim.unharmed():
        watching = [victim.connect() for _ in range(100)]
        for connection in watching:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
            connection.sendall(b"GET /v1/watch HTTP/1.1\r\n" + HOST + b"\r\n")
        client = http.client.HTTPConnection("127.0.0.1", victim.port, timeout=PROCESS_TIMEOUT)
        meta = "x" * 3_000
        for number in range(500):  # 1.5 MB of events per watcher
            body = msgspec.json.encode({"owner": "a", "ttl": 0.001, "meta": {"text": meta}})
            headers = {"Content-Type": "application/json"}
            client.request("POST", f"/v1/locks/w{number}/acquire", body, headers)
            assert client.getresponse().read()
        client.close()
    for connection in watching:
        connection.close()


@pytest.mark.slow
def test_slow_requests_time_out(victim: Victim) -> None:
    """At this rate, the heads and bodies would take far longer than their timeouts."""
    head = b"GET /livez HTTP/1.1\r\n" + HOST + b"X-Slow: " + b"x" * 4_000
    body = b"POST /v1/sessions HTTP/1.1\r\n" + HOST + b"Content-Length: 4000\r\n\r\n" + b" " * 4_000
    with victim.unharmed():
        begun = [(victim.connect(), data) for data in (head, body) * 100]
        for connection, data in begun:
            connection.sendall(data[:100])
        until, sent, responses = time.monotonic() + 30, 100, dict[socket.socket, bytes]()
        while len(responses) < len(begun):
            assert time.monotonic() < until
            for connection, data in begun:
                if connection in responses:
                    continue
                with suppress(OSError):
                    connection.send(data[sent : sent + 1])
                connection.setblocking(False)
                with suppress(BlockingIOError):
                    responses[connection] = connection.recv(4_096)
                connection.setblocking(True)
            sent += 1
            time.sleep(0.1)  # the pace of the attack
        assert request(victim.port, "/livez")[0] == 200
    for connection, data in begun:
        status = b"408" if data is head else b"400"
        assert responses[connection].startswith(b"HTTP/1.1 " + status)
        connection.close()
