"""Durable creation of folders."""

import os

from raftcoord.consensus.environment import Disk


def make_folder(disk: Disk, path: str) -> None:
    """Create the folder and any missing parents, so that they survive a power failure."""
    made: list[str] = []
    at = path
    while at and not disk.exists(at):
        made.append(at)
        at = os.path.dirname(at)
    disk.make_dir(path)
    for folder in reversed(made):
        disk.sync_dir(os.path.dirname(folder) or ".")
