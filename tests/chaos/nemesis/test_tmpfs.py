"""Tests of a real node on a full tmpfs, and of mount cleanup."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.nemesis.disks import mounting
from chaos.nemesis.disks.mounting import Helper
from chaos.nemesis.disks.tmpfs import FullTmpfs, fill
from chaos.nemesis.fault import CannotInject
from cluster.environment import ROOT
from tests.chaos.nemesis.real_cluster import real_cluster, status, verified_load
from tests.cluster.harness import wait_for


@pytest.fixture(autouse=True)
def _can_mount(tmp_path: Path) -> None:
    if (reason := FullTmpfs.unsupported_reason()) is not None:
        pytest.skip(reason)
    try:
        mounting.mount(tmp_path, "tmpfs", "size=1m")
    except OSError as error:
        pytest.skip(f"no tmpfs can be mounted here: {error}")
    mounting.unmount(tmp_path)


def test_a_node_on_a_full_tmpfs_recovers_with_room(tmp_path: Path) -> None:
    with real_cluster(tmp_path, FullTmpfs) as context:
        data = context.nodes.launch["n3"].data
        assert data is not None
        assert any((data / "journal").iterdir())
        fault = FullTmpfs(context, 0.5)
        with verified_load(context, pad=2_000) as load:
            fault.start()
            context.wait(
                lambda: status(context, "n3").get("full") is True, "the node reports a full disk"
            )
            load.more()
            assert context.nodes.running("n3")
            fault.stop()
            fault.stop()
            context.wait(
                lambda: status(context, "n3").get("full") is False, "the node reports free space"
            )
    assert tmp_path / "tmpfs" not in mounting.mounts()
    assert any((tmp_path / "data-of-tmpfs" / "n3" / "journal").iterdir())


def test_fill_uses_all_space(tmp_path: Path) -> None:
    helper = Helper("chaos.nemesis.disks.tmpfs", tmp_path / "disk", str(1 << 20))
    try:
        assert fill(tmp_path / "disk" / "ballast") == 1 << 20
        with pytest.raises(OSError, match="No space left"):
            (tmp_path / "disk" / "more").write_bytes(b"x")
    finally:
        helper.close()
    assert tmp_path / "disk" not in mounting.mounts()


def test_mount_failure_is_reported(tmp_path: Path) -> None:
    with pytest.raises(CannotInject, match=r"could not be mounted: tmpfs: .*Invalid argument"):
        Helper("chaos.nemesis.disks.tmpfs", tmp_path / "disk", "1,nosuchoption=1")


HOLDER = """
import sys
from pathlib import Path
from chaos.nemesis.disks.mounting import Helper
helper = Helper("chaos.nemesis.disks.tmpfs", Path(sys.argv[1]), str(1 << 20))
print("attached", helper._process.pid, flush=True)
sys.stdin.read()
"""


@contextlib.contextmanager
def runner(folder: Path) -> Iterator[tuple[subprocess.Popen[str], int]]:
    """Yield a process that has mounted a tmpfs, and its helper's process id."""
    process = subprocess.Popen(
        [sys.executable, "-c", HOLDER, str(folder)],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert process.stdout is not None
        helper = int(process.stdout.readline().split()[1])
        assert folder in mounting.mounts()
        yield process, helper
    finally:
        process.kill()
        process.communicate()
        mounting.unmount(folder)


def test_tmpfs_is_unmounted_when_the_runner_is_killed(tmp_path: Path) -> None:
    folder = tmp_path / "disk"
    with runner(folder) as (process, _):
        process.kill()
        wait_for(lambda: folder not in mounting.mounts(), "it is detached")


def test_sweep_removes_the_mount_of_a_killed_helper(tmp_path: Path) -> None:
    folder = tmp_path / "disk"
    with runner(folder) as (_, helper):
        assert folder not in mounting.sweep()  # its owner is still alive
        os.kill(helper, signal.SIGKILL)
        wait_for(lambda: folder in mounting.sweep(), "the dead helper's mount is removed")
        assert folder not in mounting.mounts()
