"""Child processes that tests stop, measure and exchange lines with."""

from __future__ import annotations

import contextlib
import os
import re
import select
import signal
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path
from typing import ClassVar

from raftcoord.local.child import LoggedProcess
from raftcoord.local.errors import ClusterError
from raftcoord.local.processes import describe_end
from raftcoord.shared.system import LINUX

STOP_TIMEOUT = 10.0
"""Seconds that a process has to exit before it is killed."""
RESPONSE_TIMEOUT = 10.0
"""Seconds that a helper has to respond."""


class Child(LoggedProcess):
    """A restartable process that can be waited for, stopped and measured."""

    def kill(self) -> None:
        """Send SIGKILL without waiting."""
        self.signal(signal.SIGKILL)

    def request_exit(self) -> None:
        """Ask the process to exit, without waiting."""
        self.signal(signal.SIGTERM)

    def wait(self, timeout: float = STOP_TIMEOUT) -> None:
        """Wait for the process to exit, and kill it after `timeout` seconds."""
        if self.process is not None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(timeout)
            self.process.kill()
            self.process.wait()

    def stop(self) -> None:
        """Ask the process to exit and wait for it; see `stop_all`."""
        stop_all([self])

    def describe_exit(self) -> str:
        """Describe the unexpected exit of the process, with its last log line."""
        ending = describe_end(self.exit_code or 0)
        return f"{self.name} exited unexpectedly ({ending}): {self.last_line()}"

    def cpu_seconds(self) -> float:
        """Return the processor time of all its threads so far, in seconds; 0 if unknown."""
        if self.pid is None or not self.alive or not LINUX:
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


class Helper(Child):
    """A process that exchanges lines with its parent and exits when its stdin closes."""

    stdin = subprocess.PIPE
    stdout: ClassVar[int | None] = subprocess.PIPE

    def send(self, line: bytes) -> None:
        """Send a line, unless the process has exited."""
        assert self.process is not None
        assert self.process.stdin is not None
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.write(line + b"\n")
            self.process.stdin.flush()

    def receive(self) -> bytes:
        """Return the one line that the process owes. Raises ClusterError if it exits or hangs."""
        assert self.process is not None
        assert self.process.stdout is not None
        readable = select.select([self.process.stdout], [], [], RESPONSE_TIMEOUT)[0]
        if not readable or not (line := self.process.stdout.readline()):
            raise ClusterError(f"{self.name} does not respond: {self.last_line()}")
        return line

    def request_exit(self) -> None:
        """Close the pipes."""
        if self.process is not None:
            for pipe in filter(None, (self.process.stdin, self.process.stdout)):
                with contextlib.suppress(OSError):
                    pipe.close()


def stop_all(children: Iterable[Child], timeout: float = STOP_TIMEOUT) -> None:
    """Ask all processes to exit, and kill those still running after `timeout` seconds."""
    stopping = list(children)
    for child in stopping:
        child.request_exit()
        child.signal(signal.SIGCONT)  # a paused process notices the request only after it resumes
    deadline = time.monotonic() + timeout
    for child in stopping:
        child.wait(max(0.01, deadline - time.monotonic()))
