"""Real nodes that are started under new addresses."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.cluster.harness import wait_for
from tests.cluster.own_nodes import NAMES, OwnNodes


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OwnNodes]:
    made = OwnNodes(tmp_path_factory.mktemp("nodes"))
    made.configure()
    made.start(*NAMES, flags=("--init",))
    made.ready(*NAMES)
    yield made
    made.close()


def recorded(nodes: OwnNodes) -> bool:
    """Return whether the running nodes' logs have all current addresses."""
    wanted = {
        name: (f"{nodes.hosts[name]}:{peer}", f"{nodes.hosts[name]}:{http}")
        for name, (peer, http) in nodes.ports.items()
    }
    return all(
        {one["id"]: (one["peer"], one["http"]) for one in found["members"]} == wanted
        for found in (nodes.ask(name, "/v1/cluster")[1] for name in nodes.running)
    )


def test_all_ports_are_changed_at_once(nodes: OwnNodes) -> None:
    taken = nodes.ask("n1", "/v1/locks/a/acquire", {"owner": "w", "ttl": 3600})[1]
    nodes.stop(*NAMES)
    nodes.move(*NAMES)
    nodes.configure()
    nodes.start(*NAMES)
    nodes.ready(*NAMES)
    assert nodes.ask("n2", "/v1/locks/a")[1]["holders"][0]["token"] == taken["token"]
    wait_for(lambda: recorded(nodes), "the log to have the new addresses")
    wait_for(lambda: not nodes.shown()["problems"], "all to be well")


def test_two_of_three_move_one_by_one_and_the_third_fails(nodes: OwnNodes) -> None:
    """Each file names the others by the addresses that they had when it was written last."""
    for name in ("n1", "n2"):
        nodes.stop(name)
        nodes.move(name)
        nodes.configure([name])
        nodes.start(name)
        nodes.ready(name)
        wait_for(lambda: recorded(nodes), "the log to have the new address")
    said = nodes.shown()["problems"]
    assert said == []
    nodes.stop("n3")
    # n1's file has n2's old address; the log of n1 has the new one.
    nodes.stop("n1", "n2")
    nodes.start("n1", "n2")
    nodes.ready("n1", "n2")

    def complaints() -> list[str]:
        return [text for text in nodes.shown()["problems"] if "the cluster has recorded" in text]

    wait_for(complaints, "the old addresses in n1's file to be reported")
    assert [text.partition(" address ")[0] for text in complaints()] == [
        "the configuration of n1 gives n2 the peer",
        "the configuration of n1 gives n2 the HTTP",
    ]
    assert nodes.ask("n1", "/v1/locks/b/acquire", {"owner": "w", "ttl": 3600})[0] == 200


def test_a_moved_node_finds_a_leader_that_joined_while_it_was_away(tmp_path: Path) -> None:
    with closing(OwnNodes(tmp_path)) as nodes:
        nodes.configure()
        nodes.start(*NAMES, flags=("--init",))
        nodes.ready(*NAMES)
        nodes.stop("n3")
        nodes.hosts["n4"] = "127.0.0.1"
        nodes.move("n4")
        nodes.configure(["n4"])
        nodes.start("n4", flags=("--join",))
        nodes.ready("n4")
        wait_for(
            lambda: nodes.command("cluster", "transfer", "n4").exit_code == 0, "n4 to be the leader"
        )
        nodes.move("n3")
        nodes.configure(["n3"])
        nodes.start("n3")
        nodes.ready("n3")
        wait_for(lambda: recorded(nodes), "the log to have the new address")
