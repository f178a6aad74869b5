"""Durable creation of folders, at the start and after they were deleted."""

import errno
import os

from raftcoord.consensus.environment import Disk
from raftcoord.consensus.storage import recovery, segments
from raftcoord.consensus.storage.segments import Owner, Watermark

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
    """The folders of a running node, which an operator can delete, move, replace or mount over.

    The node keeps its folders open, so it can tell whether one still exists elsewhere. If it does,
    the node waits for its return: two folders that each have a part of the votes and entries could
    not be told apart. If it is deleted, the node adopts whatever its path leads to, even a copy.

    After the start, these methods block, and only the disk's lanes call them.

    Args:
        journal: the journal's folder, which is in the data folder.

    Attributes:
        restorations: how often a deleted folder has been created again or adopted.
    """

    def __init__(self, disk: Disk, journal: str) -> None:
        self.restorations = 0
        self._disk = disk
        self._journal = journal
        self._data = os.path.dirname(journal) or "."
        self._lock = f"{self._data}/lock"
        self._folders = {path: disk.follow(path) for path in (self._data, journal)}
        self._locked = {disk.inode(self._lock)} if disk.exists(self._lock) else set()
        self._was_parent_deleted = False

    def add(self, folder: str) -> None:
        """Follow another folder in the data folder."""
        self._folders[folder] = self._disk.follow(folder)

    def is_in_place(self, path: str) -> bool:
        """Return whether the path still leads to the folder that the node uses."""
        try:
            return self._disk.inode(path) == self._folders[path]()
        except (FileNotFoundError, NotADirectoryError):
            return False

    def displaced(self) -> list[str]:
        """Return the paths that no longer lead to their folders, the data folder's first."""
        return [path for path in self._folders if not self.is_in_place(path)]

    def guard(self, watermark: Watermark, owner: Owner, highest: int) -> None:
        """Keep a restart from accepting a copy of this node's journal that ends too early.

        Args:
            highest: the highest number of any file that this node has created.

        Raises:
            OSError: also if the journal at the path is no such copy, or another process uses it.
        """
        disk = self._disk
        folder = self._journal
        if not segments.has_journal(disk, folder):
            return
        numbers = recovery.numbered_files(disk.list(folder)).values()
        if max(numbers) > highest or recovery.owner(disk, folder) not in (owner, None):
            raise OSError(f"{folder} holds other data: move that away, or restart to use it")
        self._lock_again()
        self._store(watermark)

    def restore(self, displaced: list[str], watermark: Watermark) -> None:
        """Create or adopt the displaced folders, and lock the data folder again.

        Args:
            watermark: goes into a new journal folder, where it shows that a repair has begun.

        Raises:
            OSError: a folder is elsewhere, the data folder's parent was deleted, or another process
                has the lock.
        """
        for path in displaced:
            if not self._folders[path]().is_deleted:
                raise OSError(
                    f"{path} was moved or unmounted, or another folder hides it: make this path"
                    " lead to the original folder again, not to a copy"
                )
        if self._data in displaced:
            # A user who deletes the parent may want to be rid of the cluster, and start another.
            self._was_parent_deleted |= not self._disk.exists(os.path.dirname(self._data) or ".")
            if self._was_parent_deleted and not self._disk.exists(self._data):
                raise _not_created(self._data)
            self._adopt(self._data)
            self._was_parent_deleted = False
        self._lock_again()
        for path in displaced:
            if path != self._data:
                self._adopt(path)
            if path == self._journal:
                self._store(watermark)

    def _adopt(self, path: str) -> None:
        self.restorations += 1
        try:
            make_folder(self._disk, path)
        except NotADirectoryError:  # a link whose target was deleted
            raise _not_created(path) from None
        self.add(path)

    def _store(self, watermark: Watermark) -> None:
        path = f"{self._journal}/{watermark.name}"
        if not self._disk.exists(path):
            self._disk.open(path, create=True).close()
            self._disk.sync_dir(self._journal)

    def _lock_again(self) -> None:
        disk, path = self._disk, self._lock
        if not self._locked or (disk.exists(path) and disk.inode(path) in self._locked):
            return
        if not disk.lock(path):
            raise OSError(f"another process has locked {self._data}")
        self._locked.add(disk.inode(path))


def _not_created(path: str) -> OSError:
    return OSError(f"{path} was deleted: to keep this node's data, let it lead to a new folder")
