"""A real full file system: a small tmpfs. Needs root.

The module is also the mount helper: `python3 -m chaos.nemesis.disks.tmpfs FOLDER BYTES`.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import sys
from pathlib import Path

from chaos.nemesis.disks import mounting
from chaos.nemesis.disks.corruption import FEW_ENTRIES, SNAPSHOT_EVERY
from chaos.nemesis.disks.io import SEGMENT
from chaos.nemesis.disks.mounting import Helper
from chaos.nemesis.fault import Fault, FaultContext
from chaos.nemesis.faulty.wrapping import add_flags, other_program

SIZE = 64 << 20
PIECE = 1 << 16

_helpers: dict[Path, Helper] = {}


def fill(file: Path) -> int:
    """Write a file until the disk is full and return its size."""
    size = 0
    with file.open("wb", buffering=0) as stream:
        for piece in (PIECE, 4096):
            with contextlib.suppress(OSError):
                while True:
                    size += stream.write(bytes(piece))
    return size


class FullTmpfs(Fault):
    """A ballast file that fills the small tmpfs holding the last node's data."""

    name = "full-tmpfs"
    description = "the last node's file system, a small tmpfs, is temporarily full"
    needs = "root"
    disables_node = True
    durations = ((1.0, 2.5), (2.5, 6.0))

    @classmethod
    def unsupported_reason(cls) -> str | None:
        return other_program() or super().unsupported_reason()

    @classmethod
    def prepare(cls, context: FaultContext) -> None:
        """Mount the tmpfs and place the last node's data on it."""
        node = context.nodes.ids[-1]
        folder = context.folder / "tmpfs"
        add_flags(
            context,
            raft_segment_bytes=SEGMENT,
            raft_snapshot_bytes=SNAPSHOT_EVERY,
            raft_keep_entries=FEW_ENTRIES,
        )
        _helpers[folder] = Helper("chaos.nemesis.disks.tmpfs", folder, str(SIZE))
        data = folder / node
        data.mkdir(mode=0o700)
        context.nodes.launch[node].data = data

    @classmethod
    def clear(cls, context: FaultContext) -> None:
        """Save the data and unmount the tmpfs."""
        folder = context.folder / "tmpfs"
        helper = _helpers.pop(folder, None)
        if helper is not None:
            (folder / "ballast").unlink(missing_ok=True)
            save(folder, context.folder / "data-of-tmpfs")
            helper.close()

    def start(self) -> None:
        self.nodes = (self.context.nodes.ids[-1],)
        self.detail = f"{fill(self.context.folder / 'tmpfs' / 'ballast') >> 20} MiB of ballast"

    def stop(self) -> None:
        (self.context.folder / "tmpfs" / "ballast").unlink(missing_ok=True)


def save(folder: Path, to: Path) -> None:
    """Copy a file system's content for later inspection."""
    with contextlib.suppress(OSError, shutil.Error):
        shutil.copytree(folder, to, dirs_exist_ok=True)


def main() -> int:
    """Keep the tmpfs mounted until stdin closes. Return 74 if mounting fails."""
    folder, size = Path(sys.argv[1]), sys.argv[2]
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    try:
        mounting.mount(folder, "tmpfs", f"size={size},mode=700")
    except OSError as error:
        print(f"tmpfs: {folder}: {error}", file=sys.stderr)
        return 74
    print("ready", flush=True)
    while os.read(sys.stdin.fileno(), 4096):
        continue
    mounting.unmount(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
