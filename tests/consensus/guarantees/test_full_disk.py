"""The journal detects a full file system before it needs the space."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcoord.consensus.environment import RealEnvironment
from raftcoord.consensus.storage.journal import Journal


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """Mount a file system of 256 KiB."""
    if os.geteuid() != 0:
        pytest.skip("a small disk is mounted by root")
    mount = ["mount", "-t", "tmpfs", "-o", "size=256k", "tmpfs", str(tmp_path)]
    if subprocess.run(mount, capture_output=True).returncode != 0:
        pytest.skip("no tmpfs can be mounted here")
    yield tmp_path
    subprocess.run(["umount", "-l", str(tmp_path)], check=True)


def test_a_full_disk_is_detected_while_the_current_file_has_space(small_disk: Path) -> None:
    folder = str(small_disk / "journal")
    journal = Journal.create(
        RealEnvironment(),
        folder,
        cluster="c",
        node="n",
        incarnation=0,
        base=[(b"\1", 0, 0)],
        commit=0,
        segment_bytes=160 << 10,
    )
    assert journal.full, "the second file does not fit, and that is known before it is needed"
    for index in range(1, 50):
        journal.add(b"x" * 1000, index, 1)
    job = journal.next_job()
    assert job is not None
    job()
    journal.job_done(None)
    assert journal.synced_index == 49
    journal._destroy()
