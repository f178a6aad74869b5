"""New folders survive a power failure."""

import errno
from contextlib import suppress
from random import Random

import pytest

from chaos.simulation.runtime.disk import Killed, SimDisk
from raftcoord.consensus.storage.folders import make_folder


def fail_sync(disk: SimDisk, patch: pytest.MonkeyPatch, after: int, error: BaseException) -> None:
    sync, done = disk.sync_dir, []

    def sync_dir(path: str) -> None:
        if len(done) == after:
            raise error
        done.append(sync(path))

    patch.setattr(disk, "sync_dir", sync_dir)


@pytest.mark.parametrize("syncs", range(3))
def test_a_second_start_completes_the_syncs_of_a_killed_one(syncs: int) -> None:
    for seed in range(20):
        disk = SimDisk()
        with pytest.MonkeyPatch.context() as patch, suppress(Killed):
            fail_sync(disk, patch, syncs, Killed())
            make_folder(disk, "a/b/c")
        make_folder(disk, "a/b/c")
        disk.crash(Random(seed), power=True)
        assert disk.exists("a/b/c")


@pytest.mark.parametrize("code", [errno.EACCES, errno.EINVAL, errno.EROFS])
def test_the_parent_of_a_provided_folder_may_refuse_the_sync(
    monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    disk = SimDisk()
    disk.make_dir("volume")
    fail_sync(disk, monkeypatch, 0, OSError(code, "refused"))
    make_folder(disk, "volume")
    with pytest.raises(OSError, match="refused"):
        make_folder(disk, "volume/data")
