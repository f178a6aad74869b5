"""Tests of how real runs classify outcomes. The simulation's seeds cover the workloads."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from pathlib import Path

import pytest

from chaos.workloads.driver.agent import drive
from chaos.workloads.driver.connections import Connections
from chaos.workloads.driver.requests import Request, request_for
from chaos.workloads.driver.responses import ObservedResult
from cluster.harness.connect import ConnectOptions
from tests.certificates import CertificateFolder


def reply(status: int, body: bytes, *headers: str) -> bytes:
    head = [f"HTTP/1.1 {status} X", f"Content-Length: {len(body)}", *headers, "", ""]
    return "\r\n".join(head).encode() + body


def result_of(request: Request, answer: bytes) -> ObservedResult:
    """Send a request to a server that sends this answer and closes the connection."""

    def serve(listener: socket.socket) -> None:
        with listener.accept()[0] as peer, peer.makefile("rb") as stream:
            while stream.readline().strip():
                pass
            stream.read(len(request.body))
            peer.sendall(answer)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, args=(listener,), daemon=True).start()
        return Connections({"n1": listener.getsockname()[1]}).ask("n1", request, 60)


GET = Request("GET", "/v1/locks/L")
COMPACTED = b'{"code": 11, "message": "etcdserver: mvcc: required revision has been compacted"}'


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
    answer: bytes, outcome: str, slug: str | None, revision: int | None
) -> None:
    heard = result_of(GET, answer)
    assert (heard.outcome, heard.slug, heard.revision) == (outcome, slug, revision)


@pytest.mark.parametrize(
    ("answer", "outcome", "slug"),
    [
        (reply(503, b'{"code": 14}'), "unknown", "outcome-unknown"),
        (reply(500, b'{"code": 2}'), "unknown", None),
        (reply(400, COMPACTED), "refused", "revision-forgotten"),
    ],
)
def test_classification_of_etcd_errors(answer: bytes, outcome: str, slug: str | None) -> None:
    heard = result_of(request_for("etcd.range", {"key": "k"}), answer)
    assert (heard.outcome, heard.slug) == (outcome, slug)


def test_etcd_watch_that_is_cut_keeps_its_whole_messages() -> None:
    line = b'{"result": {"header": {"revision": "7"}, "events": [{"kv": {"key": "aw=="}}]}}\n'
    head = b"HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n"
    answer = head + b"%x\r\n%b\r\n" % (len(line), line) + b'50\r\n{"result"'
    heard = result_of(request_for("etcd.watch", {"key": "k", "wait": 60}), answer)
    assert heard.answer["messages"] == [
        {"header": {"revision": 7}, "events": [{"kv": {"key": "k"}}]}
    ]


def test_refused_connection_means_never_sent() -> None:
    with socket.socket() as bound:  # reserves the port without listening
        bound.bind(("127.0.0.1", 0))
        connections = Connections({"n1": bound.getsockname()[1]})
        assert connections.ask("n1", GET, 60).outcome == "never-sent"


def test_silence_is_an_unknown_outcome() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connections = Connections({"n1": listener.getsockname()[1]})
        heard = connections.ask("n1", GET, 0.05)
    assert heard.outcome == "unknown"


def test_connection_is_reused_until_the_node_closes_it(tmp_path: Path) -> None:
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


def test_workload_may_await_only_its_agent() -> None:
    async def lost() -> None:
        await asyncio.sleep(0)

    with pytest.raises(RuntimeError, match="may only wait with"):
        drive(lost())
