"""Durable creation of folders, at the start and after they were deleted."""

import errno
import os

from raftcoord.consensus.environment import Disk

_CANNOT_SYNC = (errno.EACCES, errno.EINVAL, errno.EROFS)
"""Errors for a parent that this process could not have changed: unreadable, or read-only."""


def make_folder(disk: Disk, path: str) -> None:
    """Create the folder and any missing parents, so that they survive a power failure.

    A folder that is still empty is synced too: the process that created it may have died before its
    own sync, and a power failure would later take the folder with everything in it.
    """
    unsynced: list[tuple[str, bool]] = []
    at, child = path, ""
    while at.strip("/") and (not (existed := disk.exists(at)) or _holds_only(disk, at, child)):
        at, child = os.path.split(at)
        unsynced.append((at or ".", existed))
    disk.make_dir(path)
    for parent, existed in reversed(unsynced):
        try:
            disk.sync_dir(parent)
        except OSError as error:
            if not existed or error.errno not in _CANNOT_SYNC:
                raise


def _holds_only(disk: Disk, folder: str, child: str) -> bool:
    try:
        return disk.list(folder) in ([], [child])
    except (PermissionError, NotADirectoryError):
        return False


class DataFolders:
    """The folders of a running node.

    A moved folder or an unmounted volume looks like a deleted folder. If the node continued in a
    new one, and the old one came back, it would restart without its latest votes and entries. So
    the node keeps its folders open, and replaces only one that is really deleted.

    Args:
        folders: the journal's and the snapshots', both in the data folder.
    """

    def __init__(self, disk: Disk, *folders: str) -> None:
        self._disk = disk
        self._data = os.path.dirname(folders[0]) or "."
        self._lock = f"{self._data}/lock"
        self._folders = {path: disk.follow(path) for path in (self._data, *folders)}
        self._locked = disk.inode(self._lock) if disk.exists(self._lock) else None

    def restore(self) -> None:
        """Create the deleted folders, and lock the data folder again. Blocks.

        Raises OSError if a folder is elsewhere, or if another process has the lock.
        """
        for path in self._folders:
            self._check_place(path)
        for path in self._folders:
            make_folder(self._disk, path)
            self._folders[path] = self._disk.follow(path)
            if path == self._data:
                self._lock_again()

    def _check_place(self, path: str) -> None:
        old, nearest = self._folders[path](), path
        while not self._disk.exists(nearest):
            nearest = os.path.dirname(nearest) or "."
        found = self._disk.inode(nearest)
        is_unmoved = nearest == path and found == old
        if not is_unmoved and not (old.is_deleted and found.device == old.device):
            raise OSError(f"{path} was moved or unmounted: put it back")

    def _lock_again(self) -> None:
        disk, path = self._disk, self._lock
        if self._locked is None or (disk.exists(path) and disk.inode(path) == self._locked):
            return
        if not disk.lock(path):
            raise OSError(f"another process has locked {self._data}")
        self._locked = disk.inode(path)
