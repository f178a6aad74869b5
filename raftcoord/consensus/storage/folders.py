"""Durable creation of folders, at the start and after they were deleted."""

import errno
import os
from collections.abc import Iterator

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
    """The folders of a running node, and where they were when it started.

    An unmounted volume looks like a deleted folder. Data that is written beneath it disappears at
    the next mount, and the node would then return without its latest votes and entries.

    Args:
        folders: the journal's and the snapshots', both in the data folder.
    """

    def __init__(self, disk: Disk, *folders: str) -> None:
        self._disk = disk
        self._folders = folders
        self._data = os.path.dirname(folders[0]) or "."
        self._lock = f"{self._data}/lock"
        self._known: dict[str, tuple[int, int]] = {}
        self._remember()

    def _remember(self) -> None:
        paths = {self._lock, *(path for folder in self._folders for path in _upwards(folder))}
        self._known |= {
            path: self._disk.identity(path) for path in filter(self._disk.exists, paths)
        }

    def restore(self) -> None:
        """Create the deleted folders, and lock the data folder again. Blocks.

        Raises OSError if they would not be where they were.
        """
        for folder in self._folders:
            self._check_place(folder)
        make_folder(self._disk, self._data)
        if self._lock in self._known:
            if self._disk.exists(self._lock):
                is_ours = self._disk.identity(self._lock) == self._known[self._lock]
            else:
                is_ours = self._disk.lock(self._lock)
            if not is_ours:
                raise OSError(f"another process has used {self._data}")
        self._remember()  # now, because the next statement can fail on a full disk
        for folder in self._folders:
            make_folder(self._disk, folder)
        self._remember()

    def _check_place(self, folder: str) -> None:
        nearest = next(filter(self._disk.exists, _upwards(folder)))
        device, inode = self._disk.identity(nearest)
        # A bind mount shares its file system with the folder beneath, but not its inode.
        is_same_parent = nearest == folder or (device, inode) == self._known[nearest]
        if device != self._known[folder][0] or not is_same_parent:
            raise OSError(f"{folder} is not where it was at the start: mount its volume again")


def _upwards(path: str) -> Iterator[str]:
    """Yield a path, and then each folder that contains it."""
    yield path
    while (parent := os.path.dirname(path) or ".") != path:
        yield (path := parent)
