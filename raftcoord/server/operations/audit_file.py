"""Non-blocking writer of the audit file.

Lines are buffered in memory and written by a thread. If the buffer is full, lines are dropped and
their count is written to the file. If the file is moved, as by logrotate, the next write creates a
new one.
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

MAX_BUFFER: Final = 4 << 20
"""Maximum bytes of unwritten lines."""
WRITE_DELAY: Final = 0.05
"""Seconds for which lines are collected for one write."""
PAUSE: Final = 1.0
"""Seconds to wait after a failed write."""
CLOSE_TIMEOUT: Final = 2.0
"""Seconds to wait for the final write at shutdown."""
STDERR: Final = "/dev/stderr"


class AuditFile:
    """Buffer and writer thread for audit lines.

    Args:
        path: the file, or `STDERR`.

    Attributes:
        written: total number of lines written.
        dropped: total number of lines lost.

    Raises:
        ConfigInvalid: the file cannot be opened for writing.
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
        self._reported = 0
        self._lines: list[bytes] = []
        self._size = 0
        self._closing = False
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._run, name="raftcoord audit", daemon=True)
        self._thread.start()

    def add(self, line: bytes) -> None:
        """Queue a line, given without its newline. Never waits for the disk."""
        with self._changed:
            if self._size + len(line) > MAX_BUFFER:
                self.dropped += 1
                return
            self._size += len(line) + 1
            self._lines.append(line)
            if len(self._lines) == 1:
                self._changed.notify()

    def close(self) -> None:
        """Flush the buffer, waiting at most `CLOSE_TIMEOUT`."""
        with self._changed:
            self._closing = True
            self._changed.notify()
        self._thread.join(CLOSE_TIMEOUT)

    def _run(self) -> None:
        while True:
            with self._changed:
                while not self._lines and not self._closing:
                    self._changed.wait()
                if not self._closing:
                    self._changed.wait(WRITE_DELAY)
                lines, self._lines, self._size = self._lines, [], 0
                missing, last = self.dropped - self._reported, self._closing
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
            self._reopen_if_moved()
            data = memoryview(b"\n".join(lines) + b"\n")
            while data:
                data = data[os.write(self._file, data) :]
        except OSError as error:
            _log.error("%s: %d lines of the audit log are lost: %s", self._path, count, error)
            with self._changed:
                self.dropped += count
                self._changed.wait_for(lambda: self._closing, PAUSE)
            self._reopen()
        else:
            self.written += count
            self._reported += missing

    def _reopen(self) -> None:
        """Reopen the file, which terminates a partly written last line."""
        with suppress(OSError):
            fresh = self._open()
            os.close(self._file)
            self._file = fresh

    def _reopen_if_moved(self) -> None:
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
            return os.dup(2)  # a socket, as under systemd, cannot be opened by name
        file = os.open(self._path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        found = os.fstat(file)
        has_lines = stat.S_ISREG(found.st_mode) and found.st_size > 0
        if has_lines and os.pread(file, 1, found.st_size - 1) != b"\n":
            os.write(file, b"\n")  # terminate a line left incomplete by a crash
        return file
