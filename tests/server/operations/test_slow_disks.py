"""Slow disks as a problem, as the cause of a missing leader, and as an obstacle to a removal."""

from typing import Any

import pytest

from raftcoord.server.operations.health.checks import problems
from raftcoord.server.operations.leader.disk_monitor import SUSTAINED, DiskMonitor
from tests.server.harness import in_loop, served
from tests.server.operations.health_helpers import configure
from tests.server.operations.members_helpers import FakeNode, fake_cluster
from tests.server.operations.slow_disks_helpers import DOWN, sampled, with_syncs


def test_only_a_disk_that_stays_slow_is_a_problem() -> None:
    slow, fast = with_syncs(3, 3, None, DOWN, 0.01), with_syncs(0, 0)
    node = FakeNode(fast)
    monitor = DiskMonitor(node.status)
    for node.known, samples, expected in (
        (slow, SUSTAINED - 1, []),
        (fast, 1, []),
        (slow, SUSTAINED - 1, []),
        (slow, 1, ["n1", "n2"]),
        (with_syncs(9, 0, disk_hangs=True), 1, []),
    ):
        assert [one.subject["node"] for one in sampled(monitor, samples).problems()] == expected


@pytest.mark.parametrize(
    ("syncs", "expected"),
    [
        ((0, 3, DOWN), ["n2"]),
        ((3, None, DOWN), ["n1"]),
        ((3, 3, 3), ["n1", "n2", "n3"]),
        ((0, 3, 0), ["no-leader"]),
        ((0.01, 0.01, DOWN), ["no-leader"]),
        ((3, DOWN, DOWN), ["cut-off"]),
    ],
)
def test_a_disk_is_blamed_only_if_the_election_needs_it(syncs: Any, expected: list[str]) -> None:
    found = problems(with_syncs(*syncs, leader=None), [])
    causes = [one for one in found if one.code != "member-disconnected"]
    assert [one.subject.get("member", one.code) for one in causes] == expected


@pytest.mark.parametrize(
    ("syncs", "obstacle"),
    [
        ((3, 0, 0), "n1"),
        ((0, 0, 3), "n3"),
        ((2, 0, 3.9), "n3"),
        ((0, 3, 0), None),
        ((3, 3, 3.1), None),
        ((3, DOWN, 0), None),
        ((3, 0, 0, 0), None),
        ((0.001, 0.001, 0.02), None),
        ((0, 0, None), None),
    ],
)
@in_loop
async def test_a_removal_must_not_slow_the_majority(syncs: Any, obstacle: str | None) -> None:
    async with served() as server:
        fake_cluster(server).known = with_syncs(*syncs)
        sampled(server.context.members.disks)
        reply = await server.delete("/v1/cluster/members/n2")
    assert reply.status == (409 if obstacle else 200)
    assert not obstacle or f"disk of {obstacle}" in reply.json()["detail"]


@in_loop
async def test_the_api_shows_sync_times() -> None:
    async with served() as server:
        configure(server, status=lambda: with_syncs(0.5, 3, DOWN))
        assert (await server.get("/v1/status")).json()["sync_seconds"] == 0.5
        members = (await server.get("/v1/cluster")).json()["members"]
    assert [one["sync_seconds"] for one in members] == [0.5, 3, None]
