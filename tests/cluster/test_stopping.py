"""Signals to real nodes with `node.stop_wait`, and their probe over HTTP."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.harness import wait_for
from tests.cluster.own_nodes import NAMES, OwnNodes
from tests.platforms import require_linux

WAITING = ("--init", "--node-stop-wait", "1h")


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
    nodes.start("n3", flags=("--init",))
    nodes.ready(*NAMES)

    def probe() -> tuple[int, str | None]:
        status, body = nodes.ask("n2", "/readyz?reached=true")
        return status, body.get("reason")

    assert probe() == (503, "not-reached")
    assert nodes.ask("n2", "/readyz?reached=yes")[0] == 400
    nodes.stop("n3")
    wait_for(lambda: probe() == (200, None), "n2 ignores the dead node")
