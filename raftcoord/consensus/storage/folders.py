"""Durable creation of folders."""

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
