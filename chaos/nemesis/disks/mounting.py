"""Mounts file systems for the nemesis and makes sure that they are unmounted.

A mount's name identifies the owning process. If that process was killed, the next run removes the
mount.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import select
import subprocess
import sys
import time
from pathlib import Path

from chaos.nemesis.fault import CannotInject
from cluster.environment import ROOT
from cluster.processes import Identity
from cluster.supervision.member import last_line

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


TIMEOUT = 10.0
"""Seconds for the helper to respond or exit."""


class Helper:
    """A process, `python3 -m MODULE FOLDER …`, that keeps a mount until its stdin closes.

    The mount is therefore also removed if the runner is killed. Raises CannotInject if mounting
    fails.
    """

    def __init__(self, module: str, folder: Path, *arguments: str) -> None:
        sweep()
        self.folder = folder
        self._log = folder.with_name(f"{folder.name}.log")
        folder.mkdir(parents=True, exist_ok=True)
        with self._log.open("ab") as out:
            self._process = subprocess.Popen(
                [sys.executable, "-m", module, str(folder), *arguments],
                cwd=ROOT,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=out,
                # Ctrl-C must reach only the runner, which then closes stdin.
                start_new_session=True,
            )
        if self._read_line() != "ready":
            self.close()
            raise CannotInject(f"{folder} could not be mounted: {last_line(self._log)}")

    def close(self) -> None:
        """Unmount and wait for the helper to exit."""
        for stream in (self._process.stdin, self._process.stdout):
            assert stream is not None
            with contextlib.suppress(OSError):
                stream.close()
        try:
            self._process.wait(TIMEOUT)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        until = time.monotonic() + TIMEOUT
        while self.folder in mounts() and time.monotonic() < until:
            time.sleep(0.01)

    def _read_line(self) -> str:
        assert self._process.stdout is not None
        readable = select.select([self._process.stdout], [], [], TIMEOUT)[0]
        return self._process.stdout.readline().decode().strip() if readable else ""
