"""New folders survive a power failure."""

import errno
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from chaos.simulation.runtime.disk import Killed, SimDisk
from raftcoord.consensus.environment import RealDisk
from raftcoord.consensus.storage.folders import DataFolders, make_folder
from raftcoord.consensus.storage.segments import Owner, Watermark

WATERMARK = Watermark(1, 100)
OWNER = Owner("c", "n1", 0)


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


def started(data: Path, disk: RealDisk) -> DataFolders:
    """Return the folders of a node that has started in `data`."""
    folders = [str(data / name) for name in ("journal", "snapshots")]
    for folder in folders:
        make_folder(disk, folder)
    assert disk.lock(f"{data}/lock")
    followed = DataFolders(disk, folders[0])
    followed.add(folders[1])
    return followed


def running(data: Path, disk: RealDisk) -> Callable[[], None]:
    """Return the function that restores those folders."""
    folders = started(data, disk)
    return lambda: folders.restore(folders.displaced(), WATERMARK)


@pytest.mark.parametrize("deleted", ["a/data", "a/data/journal", "a/data/snapshots"])
def test_deleted_folders_are_created_and_locked_again(tmp_path: Path, deleted: str) -> None:
    data = tmp_path / "a/data"
    restore = running(data, RealDisk())
    for _ in range(2):
        shutil.rmtree(tmp_path / deleted)
        restore()
        assert sorted(path.name for path in data.iterdir()) == ["journal", "lock", "snapshots"]
        assert not RealDisk().lock(f"{data}/lock")


def test_a_folder_that_was_deleted_and_created_again_is_used(tmp_path: Path) -> None:
    data = tmp_path / "data"
    restore = running(data, RealDisk())
    shutil.rmtree(data)
    data.mkdir()
    (data / "lock").touch()
    restore()
    assert ((data / "journal").exists(), RealDisk().lock(f"{data}/lock")) == (True, False)


@pytest.mark.parametrize("moved", ["a", "a/data", "a/data/journal"])
@pytest.mark.parametrize("leaves_mount_point", [False, True])
def test_a_moved_folder_is_not_replaced(
    tmp_path: Path, moved: str, leaves_mount_point: bool
) -> None:
    """It could come back, without the votes and entries since."""
    restore = running(tmp_path / "a/data", RealDisk())
    (tmp_path / moved).rename(tmp_path / "elsewhere")
    if leaves_mount_point:
        (tmp_path / moved).mkdir()
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(OSError, match="moved or unmounted"):
        restore()
    assert sorted(tmp_path.rglob("*")) == before


def test_nothing_is_created_above_the_data_folder(tmp_path: Path) -> None:
    restore = running(tmp_path / "a/data", RealDisk())
    shutil.rmtree(tmp_path / "a")
    for folder in ("a", "a/data"):  # a new parent alone may be meant for another cluster
        with pytest.raises(OSError, match="data was deleted: to keep"):
            restore()
        (tmp_path / folder).mkdir()  # fails if the node has created it
    restore()
    assert (tmp_path / "a/data/journal").exists()


def test_deleted_target_of_a_link_is_named(tmp_path: Path) -> None:
    (tmp_path / "target").mkdir()
    (tmp_path / "data").symlink_to(tmp_path / "target")
    restore = running(tmp_path / "data", RealDisk())
    shutil.rmtree(tmp_path / "target")
    with pytest.raises(OSError, match="data was deleted: to keep"):
        restore()


def test_lock_is_kept_when_a_hidden_folder_returns(tmp_path: Path) -> None:
    data, disk = tmp_path / "data", RealDisk()
    folders = started(data, disk)
    (data / "journal/journal-00000001.log").touch()
    data.rename(tmp_path / "original")
    shutil.copytree(tmp_path / "original", data)
    folders.guard(WATERMARK, OWNER, highest=2)
    assert (data / "journal" / WATERMARK.name).exists()
    shutil.rmtree(data)
    (tmp_path / "original").rename(data)
    folders.restore(folders.displaced(), WATERMARK)
    assert not RealDisk().lock(f"{data}/lock")


def test_copy_that_another_process_uses_gets_no_watermark(tmp_path: Path) -> None:
    data = tmp_path / "data"
    folders = started(data, RealDisk())
    (data / "journal/journal-00000001.log").touch()
    data.rename(tmp_path / "original")
    shutil.copytree(tmp_path / "original", data)
    assert RealDisk().lock(f"{data}/lock")
    with pytest.raises(OSError, match="another process"):
        folders.guard(WATERMARK, OWNER, highest=2)
    assert not (data / "journal" / WATERMARK.name).exists()


def test_a_folder_that_another_process_has_locked_is_left_alone(tmp_path: Path) -> None:
    restore = running(tmp_path, RealDisk())
    shutil.rmtree(tmp_path / "journal")
    (tmp_path / "lock").unlink()
    assert RealDisk().lock(f"{tmp_path}/lock")
    with pytest.raises(OSError, match="another process"):
        restore()
    assert not (tmp_path / "journal").exists()


def test_a_folder_that_may_not_be_read_is_not_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    def stat(path: str) -> None:
        raise PermissionError(errno.EACCES, "Permission denied", path)

    with monkeypatch.context() as patch:
        patch.setattr("os.stat", stat)
        with pytest.raises(PermissionError):
            RealDisk().exists("data/journal")
