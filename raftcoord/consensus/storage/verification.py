"""Background verification of the files that a restart would read.

A running node reads none of its files, so damage would show only at the next start, possibly on
several nodes at once. The node knows the CRC-32 of what it has synced to each file, and compares.
Decoding the records would find the same damage, but hold the GIL while the event loop needs it.

Synced bytes never change, so a file may grow meanwhile. Each step is one job in the bulk lane that
opens the file anew: it delays neither the journal nor a removal, and notices a missing file.
"""

import errno
import os
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final
from zlib import crc32

from raftcoord.consensus.environment import Disk, Environment

STEP_BYTES: Final = 256 << 10
"""Bytes per job, and per call of `Verifier.advance`: 1.25 MiB/s at the driver's period."""
PAUSE: Final = 60.0
"""Seconds between the end of one pass over all files and the start of the next."""
MISSING: Final = "it is missing"
_SHORTAGES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""Errors that say nothing about the file. The next pass reads it again."""


@dataclass(slots=True)
class StoredFile:
    """The expected contents of a file.

    Attributes:
        size: its length in bytes, including preallocated space.
        end: offset up to which it has been written and synced.
        crc: CRC-32 of the bytes before `end`.
    """

    path: str
    size: int
    end: int
    crc: int


@dataclass(slots=True, eq=False)
class _Check:
    """Progress in one file: `crc` covers the bytes before `offset`."""

    file: StoredFile
    is_urgent: bool = False
    offset: int = 0
    crc: int = 0

    def step(self, disk: Disk, count: int) -> str | None:
        """Read the next `count` bytes. Return the damage found, if any. Raises OSError."""
        file = disk.open(self.file.path)
        try:
            if (size := file.size()) != self.file.size:
                return f"it has {size} bytes instead of {self.file.size}"
            if not self.offset:
                file.drop_cache()  # an intact copy in the cache would hide damage until a reboot
            self.crc = crc32(file.read(self.offset, count), self.crc)
        finally:
            file.close()
        self.offset += count
        is_wrong = self.offset == self.file.end and self.crc != self.file.crc
        return "its checksum is wrong" if is_wrong else None


class Verifier:
    """Reader of one node's files, one after another.

    Args:
        needed: returns the files that a restart would read now, by path.
        is_in_place: returns whether a folder's path still leads to the node's own folder. Blocks.
        on_damage: called with the path of such a file, and a description of the damage.

    Attributes:
        pause: seconds between passes.
    """

    def __init__(
        self,
        environment: Environment,
        *,
        needed: Callable[[], dict[str, StoredFile]],
        is_in_place: Callable[[str], bool],
        on_damage: Callable[[str, str], None],
    ) -> None:
        self.pause = PAUSE
        self._environment = environment
        self._needed = needed
        self._is_in_place = is_in_place
        self._on_damage = on_damage
        self._checks: deque[_Check] = deque()
        self._is_reading = False
        self._allowance = 0
        self._ended_at = environment.monotonic()  # the start has just read all files

    def advance(self) -> None:
        """Read up to `STEP_BYTES` more, unless it is time to pause."""
        is_idle = not self._checks and not self._is_reading
        if is_idle and self._environment.monotonic() >= self._ended_at + self.pause:
            self._checks.extend(map(_Check, self._needed().values()))
            self._ended_at = self._environment.monotonic()
        self._allowance = STEP_BYTES
        self._read()

    def verify_now(self, path: str) -> None:
        """Verify a file before all others and at full speed, if it is needed."""
        file = self._needed().get(path)
        if file is not None and not any(it.is_urgent and it.file == file for it in self._checks):
            self._checks.appendleft(_Check(file, is_urgent=True))
            self._read()

    def _read(self) -> None:
        if self._is_reading or not self._checks:
            return
        check = self._checks[0]
        allowed = STEP_BYTES if check.is_urgent else self._allowance
        if allowed <= 0:
            return
        count = min(check.file.end - check.offset, allowed)
        self._allowance -= count
        self._is_reading = True

        def step() -> str | None:
            problem = check.step(self._environment.disk, count)
            if problem and not self._is_in_place(os.path.dirname(check.file.path)):
                return MISSING  # the path leads to a stale copy
            return problem

        def done(problem: str | None, error: BaseException | None) -> None:
            self._is_reading = False
            if isinstance(error, FileNotFoundError):
                problem = MISSING
            elif isinstance(error, OSError) and error.errno not in _SHORTAGES:
                problem = f"it cannot be read ({error.strerror})"
            is_needed = check.file.path in self._needed()  # compaction may have removed it
            if problem or error or not is_needed or check.offset == check.file.end:
                self._checks.remove(check)
                if not check.is_urgent:
                    self._ended_at = self._environment.monotonic()
            if problem and is_needed:
                self._on_damage(check.file.path, problem)
            self._read()

        self._environment.run(step, done, lane="bulk")
