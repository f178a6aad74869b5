"""Shared memory through which the nemesis controls a faulty node's disk and clock.

Both processes map the same page of a file, so checking for a fault costs one memory load.
"""

from __future__ import annotations

import ctypes
import errno
import mmap
import os
from pathlib import Path
from typing import Any, Final

JOURNAL: Final = 1
SNAPSHOTS: Final = 2
OTHER: Final = 4
EVERYWHERE: Final = JOURNAL | SNAPSHOTS | OTHER

UNLIMITED: Final = -1
_MAGIC: Final = 0x52434657
_SIZE: Final = 4096


class _Fields(ctypes.Structure):
    _fields_ = (
        ("magic", ctypes.c_uint32),
        ("armed", ctypes.c_uint32),
        ("where", ctypes.c_uint32),
        ("hits", ctypes.c_uint32),
        ("sync_errno", ctypes.c_int32),
        ("sync_times", ctypes.c_int32),
        ("sync_delay", ctypes.c_double),
        ("stalled", ctypes.c_int32),
        ("read_errno", ctypes.c_int32),
        ("flip_times", ctypes.c_int32),
        ("flip_seed", ctypes.c_uint32),
        ("space", ctypes.c_int64),
        ("clock", ctypes.c_uint32),
        ("jumps", ctypes.c_uint32),
        ("rate", ctypes.c_double),
        ("jump", ctypes.c_double),
        ("wall", ctypes.c_double),
    )


def file_kind(path: str) -> int:
    """Classify a path as JOURNAL, SNAPSHOTS or OTHER."""
    name = os.path.basename(path)
    if name.startswith("journal"):
        return JOURNAL
    return SNAPSHOTS if name.startswith("snapshot") else OTHER


class Control:
    """Fault settings of one node. With no fault set, the node behaves normally."""

    def __init__(self, file: Path, *, create: bool = False) -> None:
        """Map the file. Raises OSError, or ValueError if it is not a control file."""
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT | os.O_EXCL if create else 0)
        descriptor = os.open(file, flags, 0o600)
        try:
            if create:
                os.ftruncate(descriptor, _SIZE)
            if os.fstat(descriptor).st_size != _SIZE:
                raise ValueError(f"{file} is not a fault control file")
            self._map = mmap.mmap(descriptor, _SIZE)
        finally:
            os.close(descriptor)
        self.file = file
        self.fields: Any = _Fields.from_buffer(self._map)
        if create:
            self.fields.rate = 1.0
            self.clear()
            self.fields.magic = _MAGIC
        if self.fields.magic != _MAGIC:
            raise ValueError(f"{file} is not a fault control file")

    # Called by the nemesis.

    def fail_syncs(
        self, error: int = errno.EIO, *, times: int = UNLIMITED, where: int = EVERYWHERE
    ) -> None:
        """Fail the next `times` syncs of the files in `where`."""
        self.fields.where = where
        self.fields.sync_times = times
        self.fields.sync_errno = error
        self.fields.armed = 1

    def slow_syncs(self, seconds: float, *, where: int = EVERYWHERE) -> None:
        """Delay each sync. `clear` also ends a delay in progress."""
        self.fields.where = where
        self.fields.sync_delay = seconds
        self.fields.armed = 1

    def stall_syncs(self, *, where: int = EVERYWHERE) -> None:
        """Block syncs until `clear`."""
        self.fields.where = where
        self.fields.stalled = 1
        self.fields.armed = 1

    def fail_reads(self, error: int = errno.EIO, *, where: int = EVERYWHERE) -> None:
        self.fields.where = where
        self.fields.read_errno = error
        self.fields.armed = 1

    def flip_reads(self, seed: int, *, times: int = UNLIMITED, where: int = EVERYWHERE) -> None:
        """Flip one bit in each of the next `times` reads that return non-zero data."""
        self.fields.where = where
        self.fields.flip_seed = seed
        self.fields.flip_times = times
        self.fields.armed = 1

    def limit_space(self, space: int) -> None:
        """Fail with ENOSPC once files have grown by `space` bytes in total."""
        self.fields.space = space
        self.fields.armed = 1

    def clear(self) -> None:
        """Remove all disk faults and release blocked syncs. Clocks are unaffected."""
        fields = self.fields
        fields.armed = 0
        fields.where = EVERYWHERE
        fields.hits = 0
        fields.sync_errno = fields.sync_times = fields.stalled = fields.read_errno = 0
        fields.flip_times = 0
        fields.sync_delay = 0.0
        fields.space = UNLIMITED

    def set_rate(self, rate: float) -> None:
        """Set the speed of the monotonic clock; 1 is normal."""
        self.fields.rate = rate
        self.fields.clock += 1

    def jump(self, seconds: float) -> None:
        """Advance the monotonic clock once."""
        self.fields.jump = seconds
        self.fields.jumps += 1
        self.fields.clock += 1

    def set_wall(self, seconds: float) -> None:
        """Set the wall clock's offset; a negative one sets it back."""
        self.fields.wall = seconds

    # Called by the node.

    @property
    def armed(self) -> bool:
        """Whether any disk fault is set. If not, the node reads no other disk setting."""
        return bool(self.fields.armed)

    @property
    def hits(self) -> int:
        """Number of operations affected since the last `clear`."""
        return int(self.fields.hits)

    def sync_error(self, kind: int) -> int:
        """Return the errno with which a sync fails now, or 0."""
        fields = self.fields
        if not fields.sync_errno or not fields.where & kind or not fields.sync_times:
            return 0
        if fields.sync_times > 0:
            fields.sync_times -= 1
        fields.hits += 1
        return int(fields.sync_errno)

    def sync_delay(self, kind: int) -> float:
        """Return the delay of a sync in seconds; infinite if stalled."""
        fields = self.fields
        if not fields.where & kind:
            return 0.0
        delay = float("inf") if fields.stalled else float(fields.sync_delay)
        fields.hits += delay > 0
        return delay

    def read_error(self, kind: int) -> int:
        """Return the errno with which a read fails, or 0."""
        fields = self.fields
        if not fields.read_errno or not fields.where & kind:
            return 0
        fields.hits += 1
        return int(fields.read_errno)

    def flipped(self, kind: int, data: bytes) -> bytes:
        """Return `data`, with one bit flipped if that fault is set."""
        fields = self.fields
        written = len(data.rstrip(b"\0"))
        if not fields.flip_times or not fields.where & kind or not written:
            return data
        if fields.flip_times > 0:
            fields.flip_times -= 1
        fields.hits += 1
        bit = fields.flip_seed % (written * 8)
        changed = bytearray(data)
        changed[bit // 8] ^= 1 << bit % 8
        return bytes(changed)

    def take_space(self, count: int) -> bool:
        """Consume `count` bytes of free space; return False if there is not enough."""
        fields = self.fields
        if fields.space == UNLIMITED or count <= 0:
            return True
        if fields.space < count:
            fields.hits += 1
            return False
        fields.space -= count
        return True
