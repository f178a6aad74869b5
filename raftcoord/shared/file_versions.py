"""Detection of changed files, so that renewed certificates take effect without a restart."""

import os

FileVersion = tuple[int, ...]
"""Metadata that changes when a file or folder does. Empty if it cannot be found."""


def file_version(path: str | os.PathLike[str]) -> FileVersion:
    """Return a path's version. Call this before reading the file, or a change may go unnoticed."""
    try:
        found = os.stat(path)
    except OSError:
        return ()
    # `cp -p` keeps the inode and sets the time of modification, but cannot set that of the change.
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns
