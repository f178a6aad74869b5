"""Child processes that do not outlive their parent.

Each runs in its own session, so that Ctrl-C reaches only the parent, which stops them in order.
Signals go only to children that have not been reaped, so a process id cannot have been reused.
"""

from __future__ import annotations

import contextlib
import os
import re
import select
import signal
import subprocess
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import ClassVar

from cluster.environment import ROOT
from cluster.errors import ClusterError
from cluster.processes import LINUX, describe_end, signalled_with_parent

STOP_TIMEOUT = 10.0
"""Seconds that a process has to exit before it is killed."""
RESPONSE_TIMEOUT = 10.0
"""Seconds that a helper has to respond."""
LOG_TAIL = 8_192
"""Bytes at the end of a log that are searched for its last lines."""


class Child:
    """A restartable process.

    Args:
        name: its name in messages.
        command: program and arguments; may be replaced between starts.
        log: file to which its output is appended.
        folder: its working directory.
        environment: all its environment variables; None for those of this process.

    Attributes:
        process: the latest process; None before the first start.
    """

    stdin: ClassVar[int] = subprocess.DEVNULL
    stdout: ClassVar[int | None] = None
    """None sends the standard output to the log."""
    on_parent_exit: ClassVar[signal.Signals] = signal.SIGKILL
    """The signal that it gets, on Linux, when this process exits or is killed."""

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        log: Path,
        folder: Path = ROOT,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self.name = name
        self.command = command
        self.log = log
        self.process: subprocess.Popen[bytes] | None = None
        self._folder = folder
        self._environment = environment

    @property
    def pid(self) -> int | None:
        """The id of the latest process, even if it has exited."""
        return None if self.process is None else self.process.pid

    @property
    def exit_code(self) -> int | None:
        """The return code of the latest process; None while it runs."""
        return None if self.process is None else self.process.poll()

    @property
    def alive(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def start(self) -> None:
        """Start the process. Raises OSError, or ClusterError if it is running."""
        if self.alive:
            raise ClusterError(f"{self.name} already runs")
        # Linux sends the signal when the starting thread ends (prctl(2)), so only the main thread
        # may request it.
        is_main = threading.current_thread() is threading.main_thread()
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                self.command,
                cwd=self._folder,
                env=self._environment,
                stdin=self.stdin,
                stdout=self.stdout or log,
                stderr=log,
                start_new_session=True,
                preexec_fn=signalled_with_parent(self.on_parent_exit) if is_main else None,  # noqa: PLW1509
            )

    def signal(self, number: int) -> None:
        """Send a signal, unless the process has exited. Safe in a signal handler."""
        if self.process is not None:
            self.process.send_signal(number)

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

    def log_tail(self, lines: int = 8) -> str:
        """Return the last non-empty lines of the log."""
        try:
            with self.log.open("rb") as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - LOG_TAIL))
                text = file.read().decode(errors="replace")
        except OSError:
            return ""
        return "\n".join([line for line in text.splitlines() if line.strip()][-lines:])

    def last_line(self) -> str:
        """Return the last non-empty line of the log, cut to 400 characters."""
        return self.log_tail(1).strip()[:400]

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
