"""Watches spread over the nodes, and move on when a node is at its limit. So do writes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest

from raftcoord.client import Client
from raftcoord.errors import OutcomeUnknown, Overloaded
from raftcoord.server.gateway.watches.feed import Watches
from raftcoord.server.routes import status
from raftcoord.testing.server import InMemoryServer
from tests.client.harness import InspectedCluster


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[InspectedCluster]]:
    """Provide three servers that report each other as peers, and the first as their leader."""
    with ExitStack() as stack:
        servers = [stack.enter_context(InspectedCluster()) for _ in range(3)]
        leader, view = servers[0].do(lambda server: server.context), status._view

        def as_one_cluster(context: Any, node: Any) -> dict[str, Any]:
            return {
                **view(context, node),
                "role": "leader" if context is leader else "follower",
                "leader_http": servers[0].address,
                "peers": {
                    each.address: {"http": each.address, "connected": True} for each in servers
                },
            }

        monkeypatch.setattr(status, "_view", as_one_cluster)
        yield servers


def watches(nodes: list[InspectedCluster]) -> list[int]:
    return [node.do(lambda server: len(server.gateway.watches)) for node in nodes]


def allow(nodes: list[InspectedCluster], limit: int) -> None:
    def replace(server: InMemoryServer) -> None:
        server.gateway.watches = Watches(server.machine, limit)

    for node in nodes:
        node.do(replace)


def test_watches_do_not_follow_the_requests_to_the_leader(nodes: list[InspectedCluster]) -> None:
    with ExitStack() as stack:
        for _ in range(80):  # at random, a node stays empty once in 10^13 runs
            client = stack.enter_context(Client([node.address for node in nodes]))
            while client._core.request("GET", "/v1/status").value["role"] != "leader":
                pass
            stack.callback(client.watch("locks/").ready().close)
            if all(watches(nodes)):
                return
        pytest.fail(f"the nodes have {watches(nodes)} watches")


def test_a_write_leaves_a_node_that_learns_no_outcomes(
    nodes: list[InspectedCluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    def time_out(*_: Any, **__: Any) -> None:
        raise OutcomeUnknown("no outcome arrived", reason="timeout", idempotency_key=None)

    with Client([node.address for node in nodes]) as client:
        while client._core.request("GET", "/v1/status").value["role"] != "leader":
            pass
        monkeypatch.setattr(nodes[0].do(lambda server: server.gateway), "send", time_out)
        assert client.keys.put("written", True) > 0


@pytest.mark.parametrize("known", [3, 1], ids=["all-addresses", "only-the-leader"])
def test_a_rejected_watch_moves_to_another_node(nodes: list[InspectedCluster], known: int) -> None:
    allow(nodes, 2)
    addresses = [node.address for node in nodes[:known]]
    with ExitStack() as stack:
        for _ in range(6):
            client = stack.enter_context(Client(addresses))
            stack.callback(client.watch("locks/").ready().close)
        assert watches(nodes) == [2, 2, 2]


def test_one_client_can_use_the_watches_of_all_nodes(nodes: list[InspectedCluster]) -> None:
    allow(nodes, 2)
    with Client(nodes[0].address) as client, ExitStack() as stack:
        for _ in range(6):
            stack.callback(client.watch("locks/").ready().close)
        assert watches(nodes) == [2, 2, 2]


def test_a_watch_fails_if_all_nodes_reject_it(nodes: list[InspectedCluster]) -> None:
    allow(nodes, 0)
    with (
        Client(nodes[0].address, retry_timeout=1) as client,
        pytest.raises(Overloaded, match="too many watches"),
    ):
        client.watch("locks/").ready()


def test_a_watch_waits_out_a_brief_overload_at_its_node(
    nodes: list[InspectedCluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, accept = list[Watches](), Watches.open

    def reject_once(node: Watches, *arguments: Any) -> Any:
        asked.append(node)
        if len(asked) == 1:
            raise Overloaded("too many reads are pending", retry_after=0.01)
        return accept(node, *arguments)

    monkeypatch.setattr(Watches, "open", reject_once)
    with Client([node.address for node in nodes]) as client:
        client.watch("locks/").ready().close()
    assert asked == [asked[0]] * 2


def test_a_watch_skips_nodes_that_are_down(nodes: list[InspectedCluster]) -> None:
    for node in nodes[1:]:
        node.close()
    with (
        Client([node.address for node in nodes]) as client,
        closing(client.watch("locks/").ready()),
    ):
        assert watches(nodes[:1]) == [1]
