"""Tests of request encoding, connections and workload determinism."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from chaos import history
from chaos.connect import ConnectOptions
from chaos.history import FORMAT, Header, Writer
from chaos.workloads import WORKLOADS, Probe, Workload
from chaos.workloads.driver import requests
from chaos.workloads.driver.agent import Agent, drive
from chaos.workloads.driver.connections import Connections
from chaos.workloads.driver.requests import Request, request_for
from chaos.workloads.locks import Native
from tests.certificates import CertificateFolder

HEADER = Header(FORMAT, ("n1", "n2", "n3"), {"seed": 3})


SPELLED = {
    ("lock.read", ("name", "a/b")): Request("GET", "/v1/locks/a%2Fb"),
    ("session.close", ("id", 7)): Request("DELETE", "/v1/sessions/7"),
    ("lock.acquire", ("name", "a/b"), ("owner", "c1"), ("ttl", 2.0)): Request(
        "POST", "/v1/locks/a%2Fb/acquire", b'{"owner":"c1","ttl":2.0}'
    ),
    ("ring.join", ("ring", "r"), ("member", "m/1"), ("weight", 2.0)): Request(
        "PUT", "/v1/rings/r/members/m%2F1", b'{"weight":2.0}'
    ),
    ("transactions.list", ("limit", 9), ("after", 4)): Request(
        "GET", "/v1/transactions?limit=9&after=4"
    ),
    ("simple.unlock", ("key", "k"), ("value", "v")): Request("GET", "/lock?expire=0&key=k&value=v"),
    ("simple.rollback", ("key", "k"), ("prepared", "v")): Request(
        "POST", "/transaction", b'{"expire":0,"value":"0","key":"k","prepared":"v"}'
    ),
}


@pytest.mark.parametrize("asked", SPELLED)
def test_request_encoding(asked: tuple[Any, ...]) -> None:
    kind, *arguments = asked
    assert request_for(kind, dict(arguments)) == SPELLED[asked]


class Peer:
    """A server that sends scripted replies on each connection."""

    def __init__(self) -> None:
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._socket.getsockname()[1]
        self.requests: list[bytes] = []
        self.replies: list[bytes] = []
        self.ended = threading.Semaphore(0)
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            try:
                connection, _ = self._socket.accept()
            except OSError:
                return
            with connection:
                for reply in self.replies:
                    self.requests.append(connection.recv(65_536))
                    connection.sendall(reply)
            self.ended.release()

    def close(self) -> None:
        self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()


@pytest.fixture
def peer() -> Iterator[Peer]:
    made = Peer()
    yield made
    made.close()


def reply(status: int, body: bytes, *headers: str) -> bytes:
    head = [f"HTTP/1.1 {status} X", f"Content-Length: {len(body)}", *headers, "", ""]
    return "\r\n".join(head).encode() + body


GET = Request("GET", "/v1/locks/L")


@pytest.mark.parametrize(
    ("answer", "outcome", "slug", "revision"),
    [
        (reply(200, b'{"a": 1}', "Raftcoord-Revision: 7"), "ok", None, 7),
        (reply(409, b'{"type": "lock-held"}', "Raftcoord-Revision: 8"), "refused", "lock-held", 8),
        (reply(503, b'{"type": "no-leader"}'), "refused", "no-leader", None),
        (reply(503, b'{"type": "outcome-unknown"}'), "unknown", "outcome-unknown", None),
        (reply(500, b'{"type": "never-heard-of"}'), "unknown", "never-heard-of", None),
        (reply(502, b"<html>"), "unknown", None, None),
        (reply(200, b'["a"]'), "unknown", None, None),
        (b"HTTP/1.1 200 X\r\nContent-Length: 90\r\n\r\n{", "unknown", None, None),
        (b"garbage\r\n", "unknown", None, None),
        (b"", "unknown", None, None),
    ],
)
def test_response_classification(
    peer: Peer, answer: bytes, outcome: str, slug: str | None, revision: int | None
) -> None:
    peer.replies = [answer]
    heard = Connections({"n1": peer.port}).ask("n1", GET, 60)
    assert (heard.outcome, heard.slug, heard.revision) == (outcome, slug, revision)
    assert (heard.why is None) == (heard.slug is not None or heard.outcome == "ok")


def test_without_a_listener_nothing_was_sent() -> None:
    with socket.socket() as bound:  # reserves the port without listening
        bound.bind(("127.0.0.1", 0))
        connections = Connections({"n1": bound.getsockname()[1]})
        assert connections.ask("n1", GET, 60).outcome == "never-sent"


def test_silence_is_an_unknown_outcome() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connections = Connections({"n1": listener.getsockname()[1]})
        heard = connections.ask("n1", GET, 0.05)
    assert (heard.outcome, "imeout" in (heard.why or "")) == ("unknown", True)


def test_a_connection_that_the_peer_closed_is_made_anew(peer: Peer) -> None:
    peer.replies = [reply(200, b"{}")]
    connections = Connections({"n1": peer.port})
    for _ in range(3):
        assert connections.ask("n1", GET, 60).outcome == "ok"
        assert peer.ended.acquire(timeout=60)


def test_a_connection_is_kept(peer: Peer) -> None:
    peer.replies = [reply(200, b'{"number": %d}' % number) for number in range(3)]
    connections = Connections({"n1": peer.port})
    answers = [connections.ask("n1", GET, 60).answer for _ in range(3)]
    assert answers == [{"number": 0}, {"number": 1}, {"number": 2}]


def test_a_secure_connection_is_kept_and_its_end_is_seen(tmp_path: Path) -> None:
    """A TLS session ticket must not be mistaken for a close or a response."""
    office = CertificateFolder(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    files = office.files("n1")
    context.load_cert_chain(files.cert, files.key)
    asked: list[bytes] = []
    ended = threading.Semaphore(0)

    def serve(listener: socket.socket) -> None:
        for _ in range(2):
            with context.wrap_socket(listener.accept()[0], server_side=True) as peer:
                for _ in range(2):
                    asked.append(peer.recv(4096))
                    peer.sendall(reply(200, b"{}"))
            ended.release()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = threading.Thread(target=serve, args=(listener,))
        server.start()
        connect = ConnectOptions(secure=True, ca=str(office.ca), credential="known.secret")
        connections = Connections({"n1": listener.getsockname()[1]}, connect)
        for _ in range(2):
            assert [connections.ask("n1", GET, 60).outcome for _ in range(2)] == ["ok", "ok"]
            assert ended.acquire(timeout=60)
        server.join(60)
    assert len(asked) == 4
    assert all(b"Authorization: Bearer known.secret" in request for request in asked)


# The client library's own requests are not recorded.
@pytest.mark.parametrize(
    "kind", [*(kind for kind in WORKLOADS.values() if kind is not Native), Probe]
)
def test_workload_is_deterministic_and_uses_known_operations(
    closed_port: int, tmp_path: Path, kind: type[Workload]
) -> None:
    def run(name: str) -> list[tuple[str, dict[str, object]]]:
        # No server listens, so only the seed determines the requests.
        agent = Agent("c1.x", {"n1": closed_port}, Writer(tmp_path / name, HEADER), Random(5))
        agent.stopping.set()
        agent.seconds = lambda: 0.0  # on a busy machine, a skipped pause could seem complete
        load = kind(agent)
        for _ in range(60):
            drive(load.step())
        loaded = history.load(tmp_path / name)
        assert {item.outcome for item in loaded.operations} == {"never-sent"}
        return [(item.kind, item.arguments) for item in loaded.operations]

    first = run("first")
    assert len(first) >= 10
    assert {asked for asked, _ in first} <= requests.KINDS
    assert first == run("second")


def test_a_coroutine_that_waits_for_something_else_is_refused() -> None:
    async def lost() -> None:
        await asyncio.sleep(0)

    with pytest.raises(RuntimeError, match="may only wait with"):
        drive(lost())


def test_agent_returns_the_recorded_operation(closed_port: int, tmp_path: Path) -> None:
    agent = Agent("c1.x", {"n1": closed_port}, Writer(tmp_path / "h", Header(FORMAT)), Random(5))
    asked = drive(agent.ask("lock.read", name="a", wait=None))
    assert (asked.outcome, asked.node, asked.arguments) == ("never-sent", "n1", {"name": "a"})
    assert asked.begin <= asked.end <= agent.seconds() * 1e9
