"""Output of lines that never blocks the caller, for the log and the audit log.

A write to a full pipe or a hanging disk blocks without a time limit. `O_NONBLOCK` does not help:
files ignore it, and on a pipe it would also apply to all other processes that share the pipe. So
callers only queue their lines, and a thread writes them. If the queue is full or a write fails,
lines are dropped, and their count is written once that is possible again.

Queueing takes no lock. A finalizer can log in any thread at any moment, and a forked child
inherits locks without the threads that hold them.
"""

import os
import select
import threading
import time
from abc import ABC, abstractmethod
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Final

from raftcoord.server.operations.health_problems import HealthProblem

MAX_BUFFER: Final = 4 << 20
"""Maximum bytes of queued lines."""
PAUSE: Final = 1.0
"""Seconds to wait after a failed write, and between checks of an idle destination."""
BLOCKED_AFTER: Final = 5.0
"""Seconds for which a destination must have held up its lines to count as blocked."""
CLOSE_TIMEOUT: Final = 2.0
"""Seconds to wait for the final write."""


class LineWriter(ABC):
    """Queue and writer thread for the lines of one destination.

    Args:
        name: the start of its problems' codes, such as "audit-log".
        descriptor: the open destination.
        delay: seconds for which lines are collected for one write.

    Attributes:
        written: total number of lines written.
    """

    def __init__(self, name: str, descriptor: int, delay: float = 0.0) -> None:
        self.written = 0
        self._name = name
        self._descriptor = descriptor
        self._delay = delay
        self._queue: SimpleQueue[bytes | None] = SimpleQueue()  # None ends the thread
        self._closing = threading.Event()
        # Only callers change the first pair, and only the thread changes the rest.
        self._bytes_added = self._rejected = 0
        self._bytes_taken = self._failed = self._reported = 0
        self._waiting_since: float | None = None
        self._error = ""
        self._thread = threading.Thread(target=self._run, name=f"raftcoord {name}", daemon=True)
        self._thread.start()

    @property
    def dropped(self) -> int:
        """Total number of lines lost."""
        return self._rejected + self._failed

    def add(self, line: bytes) -> bool:
        """Queue a line, given without its newline. Return False if it is dropped."""
        size = len(line)
        if self._bytes_added - self._bytes_taken + size > MAX_BUFFER:
            self._rejected += 1
            return False
        self._bytes_added += size
        self._queue.put(line)
        return True

    def close(self, last_line: bytes | None = None) -> bool:
        """Write the queued lines, waiting at most `CLOSE_TIMEOUT`.

        Args:
            last_line: a further line, which is queued even if the queue is full.

        Returns:
            Whether all writes have ended, and the destination would accept another at once.
        """
        if last_line is not None:
            self._queue.put(last_line)
        self._queue.put(None)
        self._closing.set()
        self._thread.join(0 if self._is_blocked() else CLOSE_TIMEOUT)
        return not self._thread.is_alive() and self._is_writable()

    def problems(self, node: str) -> list[HealthProblem]:
        """Return the problem of a destination that is blocked or fails."""
        if self._is_blocked():
            return [HealthProblem(f"{self._name}-blocked", node=node)]
        error = self._error
        return [HealthProblem(f"{self._name}-fails", node=node, error=error)] if error else []

    @abstractmethod
    def _notice(self, count: int) -> bytes:
        """Return the line that reports `count` dropped lines."""

    @abstractmethod
    def _write(self, lines: list[bytes]) -> None:
        """Write lines with `_send`. Raises OSError."""

    @abstractmethod
    def _report_failure(self, lost: int, error: Exception) -> None:
        """Report elsewhere that a write has failed, and lost this many lines."""

    def _send(self, lines: list[bytes]) -> None:
        data = memoryview(b"\n".join(lines) + b"\n")
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:  # another user of the pipe has set O_NONBLOCK
                self._is_writable(PAUSE)

    def _is_writable(self, wait: float = 0.0) -> bool:
        """Return whether a write would succeed or fail at once. Files always claim so."""
        poll = select.poll()
        poll.register(self._descriptor, select.POLLOUT)
        return bool(poll.poll(wait * 1_000))

    def _is_blocked(self) -> bool:
        since = self._waiting_since
        return since is not None and time.monotonic() - since >= BLOCKED_AFTER

    def _run(self) -> None:
        is_last = False
        while not is_last:
            taken = self._take()
            lines, is_last = [line for line in taken if line is not None], None in taken
            self._bytes_taken += sum(map(len, lines))
            missing = self.dropped - self._reported
            if self._waiting_since is None:
                self._waiting_since = time.monotonic()
            if lines or missing:
                self._deliver(lines, missing)
            # A full pipe counts even without lines to write: a quiet node may not log for days.
            if lines or missing or self._is_writable():
                self._waiting_since = None
            if self._error:
                self._closing.wait(PAUSE)

    def _take(self) -> list[bytes | None]:
        """Return the contents of the queue, waiting at most `PAUSE` for them."""
        taken: list[bytes | None] = []
        with suppress(Empty):
            taken.append(self._queue.get(timeout=PAUSE))
            if self._delay:
                self._closing.wait(self._delay)
            taken += [self._queue.get_nowait() for _ in range(self._queue.qsize())]
        return taken

    def _deliver(self, lines: list[bytes], missing: int) -> None:
        try:
            self._write([*lines, self._notice(missing)] if missing else lines)
        except (OSError, MemoryError) as error:
            self._error = getattr(error, "strerror", None) or repr(error)
            self._failed += len(lines)
            self._report_failure(len(lines), error)
        else:
            self._error = ""
            self.written += len(lines)
            self._reported += missing
