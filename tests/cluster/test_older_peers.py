"""An operator upgrades only some nodes of a release that is too old for a rolling upgrade."""

from __future__ import annotations

import signal

from cluster.harness.connect import ConnectOptions
from cluster.harness.waiting import PATIENCE, wait_for
from raftcoord.commands import LEVELS
from tests.cluster.own_nodes import NAMES, OwnNodes
from tests.cluster.stored_data import HOUR, StoredData
from tests.released import FIRST, V0_7_0, Release, each_of, released_build

REMEDY = "stop all nodes"
each_older_release = each_of(FIRST, V0_7_0, deferred=[FIRST])


def wait_for_remedy(nodes: OwnNodes, name: str) -> None:
    node = nodes.running[name]
    wait_for(lambda: REMEDY in node.log.read_text().lower() or not node.alive, "the remedy")
    assert node.alive, node.log.read_text()


def follow_remedy(nodes: OwnNodes, data: StoredData) -> None:
    """Stop all nodes, none of which may have stopped by itself, and start this build on each."""
    running = list(nodes.running.values())
    assert all(node.alive for node in running)
    nodes.stop(*NAMES, how=signal.SIGTERM)
    assert [node.ended()[0] for node in running] == [0, 0, 0]
    nodes.start(*NAMES)
    nodes.ready(*NAMES)
    data.wait_for_level(LEVELS.highest)
    data.expect_whole(*NAMES)
    data.continue_work()


@each_older_release
def test_one_new_node_leaves_the_old_majority_serving(nodes: OwnNodes, release: Release) -> None:
    """The new node has the former leader's folder, so its log would let it win an election."""
    data = StoredData(nodes, release)
    data.write("early")
    data.write_until_snapshot()
    upgraded = data.leader()
    old = [name for name in NAMES if name != upgraded]

    def upgrade_one() -> None:
        nodes.stop(upgraded, how=signal.SIGTERM)
        nodes.start(upgraded)
        wait_for_remedy(nodes, upgraded)
        for name in old:
            data.acquire(at=name)
        data.expect_whole(*old)
        assert {data.status(name)["level"] for name in old} == {release.level}
        assert nodes.ask(upgraded, "/readyz")[0] == 503

    upgrade_one()
    nodes.stop(upgraded, how=signal.SIGTERM)
    nodes.start(upgraded, build=released_build(release))
    nodes.ready(upgraded)
    data.acquire(at=upgraded)
    data.expect_whole(upgraded)

    upgrade_one()
    follow_remedy(nodes, data)


@each_older_release
def test_two_new_nodes_leave_the_log_to_the_old_release(nodes: OwnNodes, release: Release) -> None:
    data = StoredData(nodes, release)
    data.write("early")
    old = data.leader()
    upgraded = [name for name in NAMES if name != old]

    def upgrade_two() -> None:
        nodes.stop(*upgraded, how=signal.SIGTERM)
        for name in upgraded:
            nodes.start(name)
            wait_for_remedy(nodes, name)

    upgrade_two()
    status, _ = ConnectOptions(credential=data.credential).request(
        "POST",
        data.address(upgraded[0]),
        "/v1/locks/contested/acquire",
        {"owner": "b", "ttl": HOUR},
        timeout=PATIENCE,
    )
    assert status == 503
    nodes.stop(*upgraded, how=signal.SIGTERM)
    nodes.start(*upgraded, build=released_build(release))
    nodes.ready(*NAMES)
    data.expect_whole(*NAMES)

    upgrade_two()
    follow_remedy(nodes, data)
