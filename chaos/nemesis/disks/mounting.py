"""Mounts file systems for the nemesis and makes sure that they are unmounted.

A mount's name identifies the owning process. If that process was killed, the next run removes the
mount.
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
    """Return the name for this process's mounts."""
    identity = Identity.of(os.getpid())
    return f"{PREFIX}:{identity.pid}:{identity.birth}"


def mount(folder: Path, kind: str, options: str) -> None:
    """Call mount(2) with this process as the owner. Raises OSError."""
    library = ctypes.CDLL(None, use_errno=True)
    words = (own_name().encode(), os.fsencode(folder), kind.encode())
    if library.mount(*words, MS_NOSUID | MS_NODEV, options.encode()) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), str(folder))


def unmount(folder: Path) -> None:
    """Unmount the folder if it is mounted, even while in use."""
    ctypes.CDLL(None, use_errno=True).umount2(os.fsencode(folder), MNT_DETACH)


def mounts() -> dict[Path, str]:
    """Return the name of each nemesis mount, by mount point."""
    found = {}
    for line in TABLE.read_text(encoding="utf-8", errors="replace").splitlines():
        place, _, source = line.partition(" - ")
        name = source.split(" ")[1]
        if name.startswith(f"{PREFIX}:"):
            folder = place.split(" ")[4].encode().decode("unicode_escape")
            found[Path(folder)] = name
    return found


def sweep() -> list[Path]:
    """Unmount and return the mounts of dead processes."""
    left = []
    with contextlib.suppress(OSError):
        for folder, name in mounts().items():
            _, pid, birth = name.split(":", 2)
            if not Identity(int(pid), birth).is_alive():
                unmount(folder)
                left.append(folder)
    return left
