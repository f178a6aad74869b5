"""Attaching file systems of the nemesis, and detaching them for sure.

A mount has a name that says which process answers for it. Whatever is still attached while that
process is gone (a runner that was killed takes its helpers along) is detached at the next start.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
from pathlib import Path

from cluster.processes import Identity

PREFIX = "raftcoord-chaos"
MS_NOSUID, MS_NODEV = 2, 4
MNT_DETACH = 2
TABLE = Path("/proc/self/mountinfo")


def own_name() -> str:
    """The name of this process's mounts."""
    identity = Identity.of(os.getpid())
    return f"{PREFIX}:{identity.pid}:{identity.birth}"


def mount(folder: Path, kind: str, options: str) -> None:
    """mount(2), under this process's name. Raises OSError."""
    library = ctypes.CDLL(None, use_errno=True)
    words = (own_name().encode(), os.fsencode(folder), kind.encode())
    if library.mount(*words, MS_NOSUID | MS_NODEV, options.encode()) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), str(folder))


def unmount(folder: Path) -> None:
    """Detach what is attached there, if anything is, also while it is in use."""
    ctypes.CDLL(None, use_errno=True).umount2(os.fsencode(folder), MNT_DETACH)


def mounts() -> dict[Path, str]:
    """Where the nemesis' file systems are attached, and under which name."""
    found = {}
    for line in TABLE.read_text(encoding="utf-8", errors="replace").splitlines():
        place, _, source = line.partition(" - ")
        name = source.split(" ")[1]
        if name.startswith(f"{PREFIX}:"):
            folder = place.split(" ")[4].encode().decode("unicode_escape")
            found[Path(folder)] = name
    return found


def sweep() -> list[Path]:
    """Detach what was left by processes that are gone; where that was."""
    left = []
    with contextlib.suppress(OSError):
        for folder, name in mounts().items():
            _, pid, birth = name.split(":", 2)
            if not Identity(int(pid), birth).is_alive():
                unmount(folder)
                left.append(folder)
    return left
