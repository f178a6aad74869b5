"""Signals to real nodes with `node.stop_wait`, and their probe over HTTP."""

import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.harness import wait_for
from tests.cluster.own_nodes import NAMES, OwnNodes
from tests.platforms import require_linux

WAITING = ("--init", "--node-stop-wait", "1h")
CAN_MOVE = (
    b"GET /v1/stream HTTP/1.1\r\nHost: 127.0.0.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
    b"Raftcoord-Can-Move: true\r\n\r\n"
)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[OwnNodes]:
    made = OwnNodes(tmp_path, forks=False)
    made.configure()
    yield made
    made.close()


def test_needed_node_serves_until_a_second_signal(nodes: OwnNodes) -> None:
    nodes.start("n1", "n2", flags=WAITING)
    nodes.ready("n1", "n2")
    node = nodes.running["n1"]
    node.process.send_signal(signal.SIGTERM)
    wait_for(lambda: "the quorum needs it" in node.log.read_text(), "n1 waits")
    assert nodes.ask("n1", "/v1/sessions", {"ttl": 5})[0] == 200
    nodes.ready("n1")
    node.process.send_signal(signal.SIGTERM)
    assert node.ended()[0] == 0


def test_only_the_probe_with_reached_waits_for_other_followers(nodes: OwnNodes) -> None:
    require_linux("the address 127.0.0.2")
    # Addresses that lead nowhere stand for a stale DNS cache: both reach n1, but they are apart.
    nodes.hosts |= {"n2": "127.0.0.2", "n3": "127.0.0.2"}
    nodes.configure()
    nodes.start("n1", "n2", flags=("--init",))
    nodes.ready("n1", "n2")

    def has_moved_to_n1() -> bool:
        nodes.ask("n2", "/v1/cluster/transfer", {"to": "n1"})
        return nodes.leader() == "n1"

    # n2 may have won the first election, and n3 could never reach it.
    wait_for(has_moved_to_n1, "n1 to be the leader")
    nodes.start("n3", flags=("--join",))  # with --init, it would need n2's term too
    nodes.ready(*NAMES)

    def n3_votes() -> bool:
        # The leader also counts the founding n3 as a voter, but knows no lag of it.
        members = nodes.ask("n1", "/v1/cluster")[1]["members"]
        return any(one["id"] == "n3" and one["voter"] and one.get("lag") == 0 for one in members)

    wait_for(n3_votes, "n3's promotion")
    wait_for(lambda: nodes.ask("n2", "/v1/locks")[0] == 200, "a current read at n2")

    def probe() -> tuple[int, str | None]:
        status, body = nodes.ask("n2", "/readyz?reached=true")
        return status, body.get("reason")

    assert probe() == (503, "not-reached")
    assert nodes.ask("n2", "/readyz?reached=yes")[0] == 400
    nodes.stop("n3")
    wait_for(lambda: probe() == (200, None), "n2 ignores the dead node")


def test_second_signal_ends_the_wait_for_clients(nodes: OwnNodes) -> None:
    nodes.start(*NAMES, flags=("--init",))
    nodes.ready(*NAMES)
    node = nodes.running["n1"]
    with socket.create_connection(("127.0.0.1", nodes.ports["n1"][1]), timeout=60) as client:
        client.sendall(CAN_MOVE)
        received = client.recv(4096)
        assert received.startswith(b"HTTP/1.1 101")
        node.process.send_signal(signal.SIGTERM)
        assert b"stopping" in client.recv(4096)
        node.process.send_signal(signal.SIGTERM)
        assert node.ended()[0] == 0
    assert "before its clients have moved" not in node.log.read_text()
