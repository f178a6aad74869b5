"""Non-blocking writer of the audit file; see `output.line_writer`.

If the file is moved, as by logrotate, the next write creates a new one.
"""

import logging
import os
import stat
import time
from contextlib import suppress
from typing import Final

from raftcoord.errors import ConfigInvalid
from raftcoord.server.operations.output.line_writer import LineWriter

_log = logging.getLogger("raftcoord.audit")

WRITE_DELAY: Final = 0.05
"""Seconds for which lines are collected for one write."""
STREAMS: Final = {"-": 1, "/dev/stdout": 1, "/dev/stderr": 2}
"""The names of standard streams, with their descriptors."""


class AuditFile(LineWriter):
    """Writer of audit lines.

    Args:
        path: the file, or one of `STREAMS`.

    Raises:
        ConfigInvalid: the file cannot be opened for writing.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        try:
            descriptor = self._open()
        except OSError as error:
            text = f"audit.file ({path}) cannot be written: {error.strerror}"
            raise ConfigInvalid(text, field="audit.file") from error
        super().__init__("audit-log", descriptor, WRITE_DELAY)

    def _notice(self, count: int) -> bytes:
        moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        return b'{"time":"%b","dropped":%d}' % (moment.encode(), count)

    def _write(self, lines: list[bytes]) -> None:
        if self._error or self._is_moved():
            self._reopen()
        self._send(lines)

    def _report_failure(self, lost: int, error: Exception) -> None:
        if lost:
            _log.error("%s: %d lines of the audit log are lost: %s", self._path, lost, error)

    def _reopen(self) -> None:
        """Reopen the file, which terminates a partly written last line."""
        old, self._descriptor = self._descriptor, self._open()
        os.close(old)

    def _is_moved(self) -> bool:
        if self._path in STREAMS:
            return False
        with suppress(FileNotFoundError):
            return not os.path.samestat(os.stat(self._path), os.fstat(self._descriptor))
        return True

    def _open(self) -> int:
        if self._path in STREAMS:
            # A socket, as under systemd, cannot be opened by name.
            return os.dup(STREAMS[self._path])
        file = os.open(self._path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            found = os.fstat(file)
            has_lines = stat.S_ISREG(found.st_mode) and found.st_size > 0
            if has_lines and os.pread(file, 1, found.st_size - 1) != b"\n":
                os.write(file, b"\n")  # terminate a line left incomplete by a crash
        except OSError:
            os.close(file)
            raise
        return file
