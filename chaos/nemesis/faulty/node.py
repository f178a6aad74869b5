"""Runs a node with a disk, clock and resolver that the nemesis controls.

    python3 -m chaos.nemesis.faulty.node --control FILE -- serve --config n1.toml

Only the node's `Environment` is replaced; it consults the control file before each operation. This
needs no root and has no measurable cost while no fault is set. With `--track-unsynced`, the node
also keeps the undo log that power cuts need.
"""

from __future__ import annotations

import argparse
import errno
import os
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any

from chaos.nemesis.faulty.control import JOURNAL, OTHER_FILES, Control, flipped
from chaos.nemesis.faulty.unsynced import UnsyncedChanges
from raftcoord.consensus.environment import RealDisk, RealEnvironment, RealFile

POLL_INTERVAL = 0.005
"""Seconds between polls of the control while an operation is delayed."""


def _error(number: int, what: str) -> OSError:
    return OSError(number, f"{os.strerror(number)} (injected by the nemesis: {what})")


def _kind(path: str) -> int:
    return JOURNAL if os.path.basename(path).startswith("journal") else OTHER_FILES


def _wait_while_hung(control: Control) -> None:
    while control.hung:
        time.sleep(POLL_INTERVAL)


class FaultyFile(RealFile):
    """A real file with injectable faults."""

    def __init__(
        self, path: str, create: bool, control: Control, unsynced: UnsyncedChanges | None = None
    ) -> None:
        super().__init__(path, create)
        self._control = control
        self._unsynced = unsynced
        self._kind = _kind(path)
        self._at = 0

    def write(self, data: bytes) -> None:
        self._grow(self._at + len(data))
        with self._writing(self._at, self._at + len(data)):
            super().write(data)
        self._at += len(data)

    def seek(self, offset: int) -> None:
        super().seek(offset)
        self._at = offset

    def write_durable(self, offset: int, data: bytes) -> None:
        self._grow(offset + len(data))
        if not self._control.affects_syncs:
            with self._writing(offset, offset + len(data), durable=True):
                super().write_durable(offset, data)
            return
        # Mimic a failed fsync: the data is written but may not be durable.
        with self._writing(offset, offset + len(data)):
            os.pwrite(self._fd, data, offset)
        self.sync()

    def read(self, offset: int, size: int) -> bytes:
        data = super().read(offset, size)
        if self._kind != JOURNAL:
            return data
        if self._control.failing_reads:
            raise _error(errno.EIO, "reads fail")
        if self._control.flipped_bit and (written := len(data.rstrip(b"\0"))):
            return flipped(data, (self._control.flipped_bit - 1) % (written * 8))
        return data

    def allocate(self, size: int) -> None:
        self._grow(size)
        with self._writing(self.size(), self.size()):
            super().allocate(size)

    def truncate(self, size: int) -> None:
        with self._writing(size, self.size()):
            super().truncate(size)

    def sync(self) -> None:
        inject_sync_fault(self._control, self._kind)
        super().sync()
        if self._unsynced is not None:
            self._unsynced.file_synced(self._fd)

    def _writing(self, begin: int, end: int, durable: bool = False) -> AbstractContextManager[None]:
        _wait_while_hung(self._control)
        if self._unsynced is None:
            return nullcontext()
        return self._unsynced.writing(self._fd, begin, end, durable=durable)

    def _grow(self, size: int) -> None:
        if self._control.full and size > self.size():
            raise _error(errno.ENOSPC, "the disk is full")


def inject_sync_fault(control: Control, kind: int) -> None:
    """Delay a sync or raise OSError, as set in the control."""
    _wait_while_hung(control)
    begun = time.monotonic()
    if control.stalled & kind or control.sync_delay:
        control.delayed_syncs += 1
    while control.stalled & kind or time.monotonic() - begun < control.sync_delay:
        time.sleep(POLL_INTERVAL)
    if control.failing_sync and kind == JOURNAL:
        control.failing_sync = False
        raise _error(errno.EIO, "syncs fail")


class FaultyDisk(RealDisk):
    """The real file system with injectable faults."""

    def __init__(self, control: Control, unsynced: UnsyncedChanges | None = None) -> None:
        super().__init__()
        self._control = control
        self._unsynced = unsynced

    def open(self, path: str, *, create: bool = False) -> RealFile:
        with self._changing_name(path) if create else nullcontext():
            return FaultyFile(path, create, self._control, self._undo_log(path))

    def rename(self, old: str, new: str) -> None:
        with self._changing_name(old):
            super().rename(old, new)

    def remove(self, path: str) -> None:
        with self._changing_name(path):
            super().remove(path)

    def sync_dir(self, path: str) -> None:
        inject_sync_fault(self._control, _kind(path))
        super().sync_dir(path)
        if log := self._undo_log(path):
            log.folder_synced(path)

    def free(self, path: str) -> int:
        return 0 if self._control.full else super().free(path)

    def _undo_log(self, path: str) -> UnsyncedChanges | None:
        return self._unsynced if self._unsynced and self._unsynced.tracks(path) else None

    def _changing_name(self, path: str) -> AbstractContextManager[None]:
        _wait_while_hung(self._control)
        log = self._undo_log(path)
        return log.changing_name(path) if log else nullcontext()


class FaultyEnvironment(RealEnvironment):
    """The real environment with a faulty disk and clock."""

    def __init__(self, control: Control, unsynced: UnsyncedChanges | None = None) -> None:
        super().__init__()
        self.disk = FaultyDisk(control, unsynced)
        self._control = control
        self._drift = 0.0
        self._since = time.monotonic()
        self._gained: float = -control.jumped
        """Offset at the time `_since`. Jumps before this process started do not count."""

    def monotonic(self) -> float:
        now = time.monotonic()
        if self._control.drift != self._drift:
            # Keep the offset from the old drift, so that the clock stays monotonic.
            self._gained += (now - self._since) * self._drift
            self._since, self._drift = now, self._control.drift
        return now + self._gained + (now - self._since) * self._drift + float(self._control.jumped)


def skew_wall_clock(control: Control) -> None:
    """Offset this interpreter's wall clock as set in the control.

    This affects `time.time`, `time.time_ns`, `time.gmtime` and `time.localtime`. `datetime.now` and
    C libraries still see the real time.
    """
    seconds, nanoseconds = time.time, time.time_ns
    broken_down = {name: getattr(time, name) for name in ("gmtime", "localtime")}

    def bent() -> float:
        return seconds() + float(control.wall_offset)

    def bent_ns() -> int:
        return nanoseconds() + int(control.wall_offset * 1e9)

    def bent_parts(name: str, at: Any) -> time.struct_time:
        parts: time.struct_time = broken_down[name](bent() if at is None else at)
        return parts

    time.time, time.time_ns = bent, bent_ns
    time.gmtime = lambda seconds=None, /: bent_parts("gmtime", seconds)
    time.localtime = lambda seconds=None, /: bent_parts("localtime", seconds)


def block_lookups(control: Control) -> None:
    """Make this interpreter's `socket.getaddrinfo` block as set in the control."""
    look_up = socket.getaddrinfo

    def blocking(*args: Any, **options: Any) -> Any:
        while control.lookups_hang:
            time.sleep(POLL_INTERVAL)
        return look_up(*args, **options)

    socket.getaddrinfo = blocking


def main(argv: Sequence[str]) -> int:
    """Run the raftcoord command line and return its exit code."""
    border = argv.index("--") if "--" in argv else len(argv)
    parser = argparse.ArgumentParser(
        prog="python3 -m chaos.nemesis.faulty.node",
        description="Run a node with disk and clock faults set through a control file.",
        usage="%(prog)s --control FILE -- serve --config FILE",
    )
    parser.add_argument("--control", type=Path, required=True, help="control file of the nemesis")
    parser.add_argument("--track-unsynced", type=Path, help="data folder to prepare for power cuts")
    options = parser.parse_args(argv[:border])
    control = Control.open(options.control)
    skew_wall_clock(control)
    block_lookups(control)

    # Import after patching, so that `from time import time` gets the skewed clock.
    from raftcoord import cli
    from raftcoord.server import process

    unsynced = UnsyncedChanges(options.track_unsynced) if options.track_unsynced else None
    names = vars(process)
    assert names["RealEnvironment"] is RealEnvironment, "cannot replace the node's environment"
    names["RealEnvironment"] = lambda: FaultyEnvironment(control, unsynced)
    cli.main(list(argv[border + 1 :]), prog_name="raftcoord")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
