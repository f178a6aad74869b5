"""A helper process that attaches a file system, and detaches it when its input ends.

So it is also detached when the runner is killed: the pipe's other end is gone then.
"""

from __future__ import annotations

import contextlib
import select
import subprocess
import sys
import time
from pathlib import Path

from chaos.nemesis.disks import mounting
from chaos.nemesis.fault import CannotInject
from cluster.environment import ROOT
from cluster.member import last_line

TIMEOUT = 10.0
"""Seconds for the helper to respond or exit."""


class Helper:
    """A process, `python3 -m MODULE FOLDER …`, that keeps a mount until its stdin closes.

    The mount is therefore also removed if the runner is killed. Raises CannotInject if mounting
    fails.
    """

    def __init__(self, module: str, folder: Path, *arguments: str) -> None:
        mounting.sweep()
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
        while self.folder in mounting.mounts() and time.monotonic() < until:
            time.sleep(0.01)

    def _read_line(self) -> str:
        assert self._process.stdout is not None
        readable = select.select([self._process.stdout], [], [], TIMEOUT)[0]
        return self._process.stdout.readline().decode().strip() if readable else ""
