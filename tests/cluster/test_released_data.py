"""This build opens the stopped folders and the backups of every release."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from raftcoord.commands import KEY_STORE, LEVELS
from tests.cluster.helpers import backup
from tests.cluster.own_nodes import NAMES, OwnNodes
from tests.cluster.stored_data import HOUR, StoredData
from tests.released import FIRST, RELEASES, Release, each_of, each_release, each_release_since

LOWEST_SERVED = 9
"""The feature level to which a leader raises an older log, even while a member is absent."""
oldest_and_latest_first = each_release_since(FIRST, defer_middle=True)


def open_without(absent: str, nodes: OwnNodes, data: StoredData, release: Release) -> None:
    """Start this build on two folders, continue the work there, and then start it on the third."""
    present = [name for name in NAMES if name != absent]
    nodes.start(*present)
    nodes.ready(*present)
    data.expect_whole(*present)
    data.continue_work()
    data.wait_for_level(max(release.level, LOWEST_SERVED))

    nodes.start(absent)
    nodes.ready(absent)
    data.wait_for_level(LEVELS.highest)
    data.expect_whole(*NAMES)
    nodes.stop(present[0])  # the next write needs the late member's vote
    data.acquire(at=absent)


@oldest_and_latest_first
def test_three_stopped_folders_open(nodes: OwnNodes, release: Release) -> None:
    data = StoredData(nodes, release)
    data.write("early")
    data.write_until_snapshot()
    data.write_tail()
    nodes.stop(*NAMES, how=signal.SIGTERM)

    nodes.start(*NAMES)
    nodes.ready(*NAMES)
    data.expect_whole(*NAMES)
    data.wait_for_level(LEVELS.highest)
    data.continue_work()

    # The journals now have entries of both builds.
    nodes.stop(*NAMES)
    nodes.start(*NAMES)
    nodes.ready(*NAMES)
    data.expect_whole(*NAMES)


@oldest_and_latest_first
def test_two_stopped_folders_serve_and_the_third_joins_later(
    nodes: OwnNodes, release: Release
) -> None:
    data = StoredData(nodes, release)
    data.write("early")
    data.write_until_snapshot()
    data.write_tail()
    leader = data.leader()
    nodes.stop(*NAMES, how=signal.SIGTERM)
    open_without(leader, nodes, data, release)


@each_of(*RELEASES, deferred=RELEASES[1:])
@pytest.mark.parametrize("absent", ["leader", "lagging"])
def test_killed_folders_open_beside_a_lagging_one(
    nodes: OwnNodes, release: Release, absent: str
) -> None:
    """The lagging follower needs entries that the others have replaced by a snapshot."""
    data = StoredData(nodes, release)
    data.write("early")
    leader = data.leader()
    lagging = next(name for name in NAMES if name != leader)
    nodes.stop(lagging)
    data.write_until_snapshot()
    data.write_tail()
    nodes.stop(*nodes.running)
    open_without(leader if absent == "leader" else lagging, nodes, data, release)


@each_release
@pytest.mark.parametrize(
    "has_snapshot",
    [True, pytest.param(False, marks=pytest.mark.before_release)],
    ids=["snapshot-and-journal", "journal"],
)
def test_the_folder_of_a_single_node_opens(
    nodes: OwnNodes, release: Release, has_snapshot: bool
) -> None:
    data = StoredData(nodes, release, ["n1"])
    if has_snapshot:
        data.write("early")
        data.write_until_snapshot()
    data.write_tail()
    nodes.stop("n1", how=signal.SIGTERM)
    nodes.start("n1")
    nodes.ready("n1")
    data.wait_for_level(LEVELS.highest)
    data.expect_whole("n1")


@oldest_and_latest_first
def test_the_backup_of_a_running_release_is_saved_and_restored(
    nodes: OwnNodes, release: Release, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = StoredData(nodes, release, ["n1"])
    data.write("early")
    file = str(tmp_path / "released.snap")
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL", data.credential)
    backup("save", file, "--nodes", data.address())
    nodes.stop("n1")

    (tmp_path / "data-n1").rename(tmp_path / "lost")
    config = tmp_path / "n1.toml"
    config.write_text(config.read_text().replace('name = "t"', 'name = "restored"'))
    # In its own process, because the data folder stays locked until that exits.
    words = "snapshot", "restore", file, "--config", str(config)
    subprocess.run([sys.executable, "-m", "raftcoord", *words], check=True)
    nodes.start("n1")
    nodes.ready("n1")
    data.wait_for_level(LEVELS.highest)

    data.expect_access_rules("n1")
    members = data.send("GET", "/v1/rings/early-plain")["members"]
    assert [member["id"] for member in members] == ["a", "c"]
    assert data.send("GET", "/v1/once/early/monday")["claimant"]["owner"] == "a"
    (committed,) = data.send("GET", "/v1/transactions?key=early-committed")["transactions"]
    assert committed["decision"] == "commit"
    if release.level >= KEY_STORE:
        assert data.send("GET", "/v1/keys/early-swapped")["value"] == {"a": [2]}
    lock = "/v1/locks/early-held"
    assert data.send("GET", lock)["opens_in"] > 0
    data.send("DELETE", lock)
    granted = data.send("POST", f"{lock}/acquire", {"owner": "b", "ttl": HOUR})
    assert granted["token"] > data.highest_token
