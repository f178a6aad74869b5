"""Shared memory through which the nemesis controls a faulty node's disk, clock and resolver.

Both processes map the same file, so checking for a fault needs no system call.
"""

from __future__ import annotations

import ctypes
import mmap
from pathlib import Path
from typing import Final

JOURNAL: Final = 1
OTHER_FILES: Final = 2


class Control(ctypes.Structure):
    """Fault settings of one node. While all are zero, the node behaves normally.

    Attributes:
        failing_sync: the next sync of the journal fails; the node then resets this.
        sync_delay: seconds added to each sync.
        stalled: JOURNAL, OTHER_FILES or their union: the files whose syncs block.
        hung: every change of a file or folder blocks, and so does every sync.
        full: files cannot grow, and the disk reports no free space.
        failing_reads: reads of the journal fail.
        flipped_bit: 1 plus the position of a bit that is flipped in each read of the journal.
        delayed_syncs: counted by the node: the syncs that were delayed or blocked.
        lookups_hang: lookups of host names block, as if the name server did not answer.
        drift: fraction by which the monotonic clock runs fast; negative if it runs slow.
        jumped: seconds that the monotonic clock has jumped ahead in total.
        wall_offset: seconds added to the wall clock.
    """

    _fields_ = (
        ("failing_sync", ctypes.c_bool),
        ("sync_delay", ctypes.c_double),
        ("stalled", ctypes.c_uint32),
        ("hung", ctypes.c_bool),
        ("full", ctypes.c_bool),
        ("failing_reads", ctypes.c_bool),
        ("flipped_bit", ctypes.c_uint32),
        ("delayed_syncs", ctypes.c_uint32),
        ("lookups_hang", ctypes.c_bool),
        ("drift", ctypes.c_double),
        ("jumped", ctypes.c_double),
        ("wall_offset", ctypes.c_double),
    )

    @classmethod
    def open(cls, file: Path) -> Control:
        """Map a control file, creating it if necessary. Raises OSError."""
        with file.open("a+b") as stream:
            stream.truncate(ctypes.sizeof(cls))
            return cls.from_buffer(mmap.mmap(stream.fileno(), ctypes.sizeof(cls)))

    @property
    def affects_syncs(self) -> bool:
        """Whether any fault of syncs is set."""
        return bool(self.failing_sync or self.sync_delay or self.stalled)

    def heal_disk(self) -> None:
        """Remove all disk faults and release blocked syncs."""
        self.failing_sync = self.hung = self.full = self.failing_reads = False
        self.stalled = self.flipped_bit = self.delayed_syncs = 0
        self.sync_delay = 0.0


def flipped(data: bytes, bit: int) -> bytes:
    """Return the data with one bit changed."""
    changed = bytearray(data)
    changed[bit // 8] ^= 1 << bit % 8
    return bytes(changed)
