"""How members and readers learn of a ring's changes, and how many requests that takes."""

from __future__ import annotations

from collections import Counter
from contextlib import ExitStack
from typing import Any

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client import Client
from raftcoord.client.rings import cache
from raftcoord.server.gateway.watches.publishers import Publishers
from tests.client.harness import InspectedCluster
from tests.client.helpers import agree
from tests.client.proxy import FaultyProxy

ACK = "POST /v1/rings/{name}/members/{id}/ack"


def ring_requests(cluster: InspectedCluster) -> Counter[str]:
    """Return the number of successful requests to each route of a ring."""
    counted = cluster.do(lambda server: dict(server.context.requests.timings))
    return Counter(
        {
            f"{route.method} {route.path}": timing.up_to()[-1]
            for (route, status), timing in counted.items()
            if route is not None and status == 200 and route.path.startswith("/v1/rings/")
        }
    )


@pytest.mark.parametrize("handoff", [True, False], ids=["handoff", "advisory"])
def test_a_change_costs_requests_only_from_members_that_lose_ranges(
    cluster: InspectedCluster, handoff: bool
) -> None:
    with ExitStack() as stack:

        def new_ring() -> Any:
            return stack.enter_context(cluster.client()).ring("r")

        readers = [new_ring() for _ in range(4)]
        readers[0].configure(handoff=handoff, virtual_nodes=2)
        members = {f"m{n}-": stack.enter_context(new_ring().join(f"m{n}-")) for n in range(12)}
        wait_for(lambda: all(agree(one, members) for one in readers), "agreement", interval=0.005)
        cluster.until(lambda server: not (handoff and server.machine.rings.handoff.waited_for("r")))

        before = ring_requests(cluster)
        members["new"] = stack.enter_context(new_ring().join("new"))
        wait_for(lambda: all(agree(one, members) for one in readers), "agreement", interval=0.005)
        added = ring_requests(cluster) - before
        assert added.pop(ACK, 0) <= (4 if handoff else 0), "two new points, two unfinished acks"
        assert added.total() <= 6, f"only the new member has anything to ask: {added}"
        assert not ring_requests(cluster)["GET /v1/rings/{name}/ranges"]


def test_a_current_copy_needs_no_wait(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with cluster.client() as client:
        ring = client.ring("r")
        version = ring.configure()
        ring.members()
        monkeypatch.delattr(cache, "CATCH_UP_TIMEOUT")  # so that setting its timer fails
        client._core.background.run(ring._cache.catch_up(version))


def test_a_client_sees_its_own_changes_while_its_watch_is_silent(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Publishers, "changed", lambda *_: None)
    monkeypatch.setattr(cache, "CATCH_UP_TIMEOUT", 0.01)
    with cluster.client() as client:
        ring = client.ring("r")
        assert ring.get("a") is None
        with ring.join("m") as member:
            assert ring.get("a") == "m"
            member.update(zone="z")
            assert ring.members()["m"]["zone"] == "z"
        assert ring.get("a") is None


def test_a_reader_takes_a_lower_version_from_a_cluster_founded_again() -> None:
    with InspectedCluster() as old, InspectedCluster() as new:
        with Client([old.address]) as writer:
            for name in "abc":
                writer._core.request("PUT", f"/v1/rings/r/members/{name}", {})
        with Client([new.address]) as writer:
            writer._core.request("PUT", "/v1/rings/r/members/z", {})
        with FaultyProxy(old.address) as proxy, Client(proxy.address) as client:
            ring = client.ring("r")
            assert list(ring.members()) == ["a", "b", "c"]
            proxy.node = new.address
            old.hang_up()
            wait_for(lambda: list(ring.members()) == ["z"], "the new ring")


def test_a_callback_can_look_up_the_new_owner_of_a_lost_range(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def only_ranges(publishers: Publishers, path: str) -> None:
        for kind, publisher in publishers._by_path.get(path, {}).items():
            if kind.__name__ == "_Ranges":
                publisher.wake()

    monkeypatch.setattr(Publishers, "changed", only_ranges)
    monkeypatch.setattr(cache, "CATCH_UP_TIMEOUT", 0.01)
    seen: list[list[str]] = []
    with cluster.client() as client:
        ring = client.ring("r")
        with ring.join("a", on_revoked=lambda _: seen.append(list(ring.members()))) as member:
            wait_for(lambda: member.range_of("key"), "a to own the key")
            client._core.request("PUT", "/v1/rings/r/members/b", {})
            wait_for(lambda: seen, "the callback")
    assert seen[0] == ["a", "b"]
