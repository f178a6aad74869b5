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

    After the start, only the bulk lane calls the methods.

    Args:
        journal: the journal's folder, which is in the data folder.

    Attributes:
        restorations: how often a deleted folder has been created again.
    """

    def __init__(self, disk: Disk, journal: str) -> None:
        self.restorations = 0
        self._disk = disk
        self._data = os.path.dirname(journal) or "."
        self._lock = f"{self._data}/lock"
        self._folders = {path: disk.follow(path) for path in (self._data, journal)}
        self._displaced: set[str] = set()
        self._locked = disk.inode(self._lock) if disk.exists(self._lock) else None

    def add(self, folder: str) -> None:
        """Follow another folder in the data folder. Blocks."""
        self._folders[folder] = self._disk.follow(folder)

    def is_in_place(self, path: str) -> bool:
        """Return whether the path still leads to the folder that the node uses. Blocks."""
        try:
            return self._disk.inode(path) == self._folders[path]()
        except (FileNotFoundError, NotADirectoryError):
            return False

    def restore(self, *folders: str) -> None:
        """Create these folders and the data folder again if deleted, and lock that again. Blocks.

        Raises OSError if a folder is elsewhere, or if another process has the lock.
        """
        gone = [path for path in (self._data, *folders) if not self.is_in_place(path)]
        self._displaced.update(gone)
        for path in gone:
            self._require_deleted(path)
        if self._data in gone:
            self._create(gone.pop(0))
        self._lock_again()
        for path in gone:
            self._create(path)

    def was_displaced(self, path: str) -> bool:
        """Return whether `restore` has found the folder out of place since the last call."""
        found = path in self._displaced
        self._displaced.discard(path)
        return found

    def _require_deleted(self, path: str) -> None:
        """Raise OSError unless the folder is deleted, and a new one gets the same file system."""
        old, nearest = self._folders[path](), path
        while not self._disk.exists(nearest):
            nearest = os.path.dirname(nearest) or "."
        if not old.is_deleted or self._disk.inode(nearest).device != old.device:
            remedy = "put it back itself, not a copy, or else replace this node's data"
            raise OSError(f"{path} was moved or unmounted: {remedy}")

    def _create(self, path: str) -> None:
        self.restorations += 1
        make_folder(self._disk, path)
        self.add(path)

    def _lock_again(self) -> None:
        disk, path = self._disk, self._lock
        if self._locked is None or (disk.exists(path) and disk.inode(path) == self._locked):
            return
        if not disk.lock(path):
            raise OSError(f"another process has locked {self._data}")
        self._locked = disk.inode(path)
