"""Which process is at the other end of a connection on this machine (Linux: proc(5)).

What is encrypted does not say who calls; the kernel knows.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

PROC = Path("/proc")
_LOCAL, _REMOTE, _INODE = 1, 2, 9
"""Columns of /proc/net/tcp."""


def identify_peer(port: int, called: int, markers: Mapping[str, str]) -> str | None:
    """Return the node that connected from local port `port` to `called`, or None. Linux only.

    Args:
        markers: for each node, a command-line argument unique to its process.
    """
    inode = _inode(port, called)
    if inode is None:
        return None
    wanted = f"socket:[{inode}]"
    for process in PROC.iterdir():
        name = _named(process, markers) if process.name.isdigit() else None
        if name is not None and _has(process, wanted):
            return name
    return None


def _inode(port: int, called: int) -> str | None:
    ends = (f":{port:04X}", f":{called:04X}")
    for line in (PROC / "net/tcp").read_text(encoding="ascii").splitlines()[1:]:
        columns = line.split()
        if columns[_LOCAL].endswith(ends[0]) and columns[_REMOTE].endswith(ends[1]):
            return columns[_INODE]
    return None


def _named(process: Path, markers: Mapping[str, str]) -> str | None:
    try:
        arguments = (process / "cmdline").read_bytes().decode(errors="replace").split("\0")
    except OSError:  # the process has exited
        return None
    return next((name for name, word in markers.items() if word in arguments), None)


def _has(process: Path, wanted: str) -> bool:
    try:
        return any(os.readlink(file) == wanted for file in os.scandir(process / "fd"))
    except OSError:  # the process has exited or closed a file meanwhile
        return False
