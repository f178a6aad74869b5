"""A file of lines that nobody waits for.

Lines are kept in memory until a thread has written them, up to a bound; beyond it they are dropped
and counted, and the file says how many are missing. A file that was moved away, as logrotate does,
is made anew with the next lines.
"""

import logging
import os
import stat
import threading
import time
from contextlib import suppress
from typing import Final

from raftcoord.errors import ConfigInvalid

_log = logging.getLogger("raftcoord.audit")

ROOM: Final = 4 << 20
"""Bytes of lines that are not written yet."""
GATHER: Final = 0.05
"""Seconds in which lines are gathered for one write."""
PAUSE: Final = 1.0
"""Seconds after a write that failed."""
LAST_WORD: Final = 2.0
"""Seconds for the last lines when the node stops."""
STDERR: Final = "/dev/stderr"


class AuditFile:
    """Lines on their way to a file.

    Args:
        path: of the file, or `STDERR`.

    Attributes:
        written, dropped: lines, since the start.

    Raises:
        ConfigInvalid: it cannot be written.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        try:
            self._file = self._open()
        except OSError as error:
            text = f"audit.file ({path}) cannot be written: {error.strerror}"
            raise ConfigInvalid(text, field="audit.file") from error
        self.written = 0
        self.dropped = 0
        self._said = 0
        self._lines: list[bytes] = []
        self._size = 0
        self._closing = False
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._run, name="raftcoord audit", daemon=True)
        self._thread.start()

    def add(self, line: bytes) -> None:
        """One more line, which has no end; never waits for the disk."""
        with self._changed:
            if self._size + len(line) > ROOM:
                self.dropped += 1
                return
            self._size += len(line) + 1
            self._lines.append(line)
            if len(self._lines) == 1:
                self._changed.notify()

    def close(self) -> None:
        """Write what there is, where that takes no more than a moment."""
        with self._changed:
            self._closing = True
            self._changed.notify()
        self._thread.join(LAST_WORD)

    def _run(self) -> None:
        while True:
            with self._changed:
                while not self._lines and not self._closing:
                    self._changed.wait()
                if not self._closing:
                    self._changed.wait(GATHER)
                lines, self._lines, self._size = self._lines, [], 0
                missing, last = self.dropped - self._said, self._closing
            if missing:
                moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
                lines.append(b'{"time":"%b","dropped":%d}' % (moment.encode(), missing))
            if lines:
                self._write(lines, missing)
            if last:
                return

    def _write(self, lines: list[bytes], missing: int) -> None:
        count = len(lines) - bool(missing)
        try:
            self._reopen_where_moved()
            data = memoryview(b"\n".join(lines) + b"\n")
            while data:
                data = data[os.write(self._file, data) :]
        except OSError as error:
            _log.error("%s: %d lines of the audit log are lost: %s", self._path, count, error)
            with self._changed:
                self.dropped += count
                self._changed.wait_for(lambda: self._closing, PAUSE)
            self._torn()
        else:
            self.written += count
            self._said += missing

    def _torn(self) -> None:
        """A part of a line may stand at the end: open it anew, which ends that."""
        with suppress(OSError):
            fresh = self._open()
            os.close(self._file)
            self._file = fresh

    def _reopen_where_moved(self) -> None:
        if self._path == STDERR:
            return
        here = os.fstat(self._file)
        with suppress(FileNotFoundError):
            there = os.stat(self._path)
            if (there.st_dev, there.st_ino) == (here.st_dev, here.st_ino):
                return
        fresh = self._open()
        os.close(self._file)
        self._file = fresh

    def _open(self) -> int:
        if self._path == STDERR:
            return os.dup(2)  # where it is a socket, as under systemd, it cannot be opened by name
        file = os.open(self._path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        found = os.fstat(file)
        has_lines = stat.S_ISREG(found.st_mode) and found.st_size > 0
        if has_lines and os.pread(file, 1, found.st_size - 1) != b"\n":
            os.write(file, b"\n")  # the process ended within a line
        return file
