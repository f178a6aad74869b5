"""Child processes of the benchmark. It never signals any other process.

Each runs in its own session, so that Ctrl-C reaches only the benchmark, which stops them in order.
On Linux they also die if the benchmark is killed.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from cluster.data.layout import free_port

ROOT = Path(__file__).resolve().parent.parent.parent
"""The checkout that this bench belongs to."""
STOP = 5.0
"""Seconds a process has to end by itself before it is killed."""

_PR_SET_PDEATHSIG = 1
_LIBC = ctypes.CDLL(None, use_errno=True) if sys.platform == "linux" else None


class BenchError(Exception):
    """A fatal error. The message is one sentence for the user."""


def die_with_parent() -> None:
    """Request SIGKILL for this child when its parent exits (prctl(2), PR_SET_PDEATHSIG)."""
    if _LIBC is not None:
        _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


class Child:
    """A restartable process.

    Args:
        name: its name in messages.
        command: program and arguments.
        log: file to which its output is appended.
        folder: its working directory.
    """

    def __init__(self, name: str, command: Sequence[str], log: Path, folder: Path) -> None:
        self.name = name
        self._command = tuple(command)
        self.log = log
        self._folder = folder
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def alive(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int | None:
        """Return the process id, or None if it is not running."""
        return self._process.pid if self._process is not None and self.alive else None

    def start(self) -> None:
        """Start the process. Raise BenchError if it is running or cannot be started."""
        if self.alive:
            raise BenchError(f"{self.name} already runs")
        try:
            with self.log.open("ab") as log:
                # The bench has one thread, so code between fork and exec is safe here.
                self._process = subprocess.Popen(
                    self._command,
                    cwd=self._folder,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    start_new_session=True,
                    preexec_fn=die_with_parent,  # noqa: PLW1509
                )
        except OSError as error:
            raise BenchError(f"cannot start {self.name}: {error}") from error

    def start_again_as(self, command: Sequence[str]) -> None:
        """Use another command from the next start on."""
        self._command = tuple(command)

    def kill(self) -> None:
        """Send SIGKILL without waiting."""
        if self._process is not None:
            self._process.kill()

    def signal(self, number: signal.Signals) -> None:
        """Send a signal."""
        if self._process is not None:
            self._process.send_signal(number)

    def wait(self) -> None:
        """Wait for the end of a process that was killed. Raises BenchError after STOP seconds."""
        if self._process is not None:
            try:
                self._process.wait(STOP)
            except subprocess.TimeoutExpired as error:
                raise BenchError(f"{self.name} does not end though it was killed") from error

    def stop(self) -> None:
        """Send SIGTERM, and SIGKILL after STOP seconds."""
        self.terminate()
        if self._process is None:
            return
        try:
            self._process.wait(STOP)
        except subprocess.TimeoutExpired:
            self.kill()
            self.wait()

    def terminate(self) -> None:
        """Send SIGTERM without waiting."""
        if self._process is not None:
            self._process.terminate()

    def cpu_seconds(self) -> float:
        """Return the processor time of all its threads so far, in seconds; 0 if unknown."""
        if self.pid is None or sys.platform != "linux":
            return 0.0
        # The clock id that clock_getcpuclockid(3) returns. It counts nanoseconds; /proc counts in
        # steps of 10 ms, which is 2 % of the work for one short window.
        try:
            return time.clock_gettime((~self.pid << 3) | 2)
        except OSError:
            return 0.0

    def resident(self) -> float:
        """Return the resident memory in MiB; 0 if unknown."""
        try:
            pages = int(Path(f"/proc/{self.pid}/statm").read_text(encoding="ascii").split()[1])
        except OSError:
            return 0.0
        return pages * os.sysconf("SC_PAGE_SIZE") / (1 << 20)

    def resident_with_children(self) -> float:
        """Return `resident` plus the pages that forked children no longer share with it, in MiB."""
        total = self.resident()
        with contextlib.suppress(OSError):  # a child may end at any time
            pid = self.pid
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text("ascii").split():
                sizes = Path(f"/proc/{child}/smaps_rollup").read_text("ascii")
                total += sum(map(int, re.findall(r"Private_\w+: +(\d+) kB", sizes))) / 1024
        return total

    def log_tail(self, lines: int = 8) -> str:
        """Return the last lines of the log."""
        try:
            text = self.log.read_text(encoding="utf-8", errors="replace")
        except OSError:
            return ""
        return "\n".join(text.splitlines()[-lines:])


def free_ports(count: int) -> list[int]:
    """Reserve consecutive ports on 127.0.0.1 for the life of this process."""
    first = free_port(count)
    return [*range(first, first + count)]


def wait_for(what: str, condition: Callable[[], bool], seconds: float) -> None:
    """Poll until the condition holds. Raise BenchError on timeout."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() >= deadline:
            raise BenchError(f"{what} did not happen within {seconds:g} s")
        time.sleep(0.02)
