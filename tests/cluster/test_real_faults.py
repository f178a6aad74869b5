"""Three real processes under load, killed, starved, left behind: nothing acknowledged is lost."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcoord.consensus.storage import segments
from raftcoord.local.http import request
from tests.cluster.harness import LocalCluster, wait_for
from tests.cluster.load import Load, ask, judged, number_of


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    made = LocalCluster(tmp_path, fake=False)
    yield made
    made.close()


def test_the_leader_is_killed_under_load(cluster: LocalCluster) -> None:
    screen = cluster.up()
    load = Load(cluster)
    for _ in range(3):
        leader = number_of(cluster, "leader")
        seen = screen.text.count("is back")
        load.more()
        cluster.run("kill", str(leader))
        load.more()
        wait_for(lambda: screen.text.count("is back") > seen, "it is back")  # noqa: B023
    judged(cluster, load)


def test_all_three_are_killed_under_load(cluster: LocalCluster) -> None:
    screen = cluster.up()
    load = Load(cluster)
    load.more()
    for number in (1, 2, 3):
        cluster.run("kill", str(number))
    wait_for(lambda: screen.text.count("is back") >= 3, "all are back")
    load.more()
    judged(cluster, load)


def test_a_follower_that_was_left_behind_is_caught_up_by_a_snapshot(cluster: LocalCluster) -> None:
    cluster.folder.mkdir()
    small = "[raft]\nsegment_bytes = 65536\nsnapshot_bytes = 65536\nkeep_entries = 10\n"
    (cluster.folder / "settings.toml").write_text(small)
    cluster.up()
    follower = number_of(cluster, "follower")
    cluster.run("stop", str(follower))
    assert (cluster.folder / f"n{follower}/journal" / segments.name(1)).exists()
    load = Load(cluster, meta="x" * 1000)
    load.more(300)
    # A leader keeps its log for some seconds if the follower was catching up when it stopped.
    firsts = [cluster.folder / f"n{it}/journal" / segments.name(1) for it in {1, 2, 3} - {follower}]
    wait_for(lambda: not any(map(Path.exists, firsts)), "the others to compact their logs")
    cluster.run("start", str(follower))
    load.more()
    port = cluster.port + follower - 1
    wait_for(lambda: ask(port, "GET", "/v1/status")["counters"]["installs"] >= 1, "an install")
    judged(cluster, load)


def readers(cluster: LocalCluster, lock: str, token: int) -> int:
    """Return how many nodes serve a read of a lock. Each of them must show this token."""
    ports = range(cluster.port, cluster.port + 3)
    replies = (asyncio.run(request(port, "GET", f"/v1/locks/{lock}", timeout=10)) for port in ports)
    tokens = [reply.body["holders"][0]["token"] for reply in replies if reply.status == 200]
    assert set(tokens) <= {token}
    return len(tokens)


@pytest.mark.skipif(os.geteuid() != 0, reason="a small disk is mounted by root")
def test_a_full_disk_stops_writes_with_a_reason_and_recovers(cluster: LocalCluster) -> None:
    cluster.folder.mkdir()
    filler = cluster.folder / "filler"
    mount = ["mount", "-t", "tmpfs", "-o", "size=60m", "tmpfs", str(cluster.folder)]
    if subprocess.run(mount, capture_output=True).returncode != 0:
        pytest.skip("no tmpfs can be mounted here")
    try:
        (cluster.folder / "settings.toml").write_text("[raft]\nsegment_bytes = 65536\n")
        cluster.up()
        grant = ask(cluster.port, "POST", "/v1/locks/first/acquire", {"owner": "me", "ttl": 600})
        token = grant["token"]
        with filler.open("wb", buffering=0) as file, contextlib.suppress(OSError):
            while True:
                file.write(bytes(1 << 16))
        load = Load(cluster, callers=8, meta="x" * 1000)
        wait_for(lambda: load.full, "a refusal because the disk is full")
        # One disk can fill an entry before the others. That node is left behind, and rejects reads.
        wait_for(lambda: readers(cluster, "first", token) >= 2, "a majority to serve reads")

        filler.unlink()
        load.more()
        judged(cluster, load)
        cluster.run("down")
    finally:
        cluster.run("down", code=None)
        subprocess.run(["umount", "-l", str(cluster.folder)], check=False)
