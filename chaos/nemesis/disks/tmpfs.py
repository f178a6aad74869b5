"""A real full file system: a small tmpfs. Needs root.

It is mounted in a namespace that only its node enters. The runner reaches the files through
/proc/PID/root (proc(5)).
"""

from __future__ import annotations

import contextlib
import shutil
from pathlib import Path

from chaos.nemesis import namespace
from chaos.nemesis.fault import Fault, FaultContext
from chaos.nemesis.faulty.wrapping import (
    FREQUENT_SNAPSHOTS,
    SMALL_SEGMENTS,
    add_flags,
    other_program,
)
from chaos.nemesis.namespace import Namespace

SIZE = 64 << 20
PIECE = 1 << 16


class FullTmpfs(Fault):
    """A ballast file that fills the small tmpfs holding the last node's data."""

    name = "full-tmpfs"
    description = "the last node's file system, a small tmpfs, is temporarily full"
    needs = "root"
    default = False
    disables_node = True
    durations = ((1.0, 2.5), (2.5, 6.0))

    @classmethod
    def unsupported_reason(cls) -> str | None:
        return other_program() or namespace.unsupported_reason("mount", "mount")

    @classmethod
    def prepare(cls, context: FaultContext) -> None:
        """Mount the tmpfs and place the last node's data on it. The run saves that data."""
        add_flags(context, SMALL_SEGMENTS | FREQUENT_SNAPSHOTS)
        folder = context.folder / "tmpfs"
        folder.mkdir()
        mounts = Namespace("mount", context.folder / "tmpfs.log")
        context.cleanup.callback(mounts.stop)
        mounts.start()
        options = f"size={SIZE},mode=700,nosuid,nodev"
        namespace.run([*mounts.inside, "mount", "-t", "tmpfs", "-o", options, "tmpfs", str(folder)])
        node = context.nodes.ids[-1]
        data = Path(f"/proc/{mounts.pid}/root{folder}/{node}")
        data.mkdir(mode=0o700)
        context.cleanup.callback(_save, data, context.folder / "data-of-tmpfs" / node)
        launch = context.nodes.launch[node]
        launch.move_data(data)
        launch.before += mounts.inside
        launch.flags += ["--data", str(folder / node)]

    def start(self) -> None:
        self.nodes = (self.context.nodes.ids[-1],)
        self._ballast = self.context.nodes.place(*self.nodes).data.with_name("ballast")
        self.detail = f"{_fill(self._ballast) >> 20} MiB of ballast"

    def stop(self) -> None:
        self._ballast.unlink()


def _fill(file: Path) -> int:
    """Write a file until the disk is full and return its size."""
    size = 0
    with file.open("wb", buffering=0) as stream:
        for piece in (PIECE, 4096):
            with contextlib.suppress(OSError):
                while True:
                    size += stream.write(bytes(piece))
    return size


def _save(folder: Path, to: Path) -> None:
    """Copy a folder for later inspection, if possible."""
    with contextlib.suppress(OSError):
        shutil.copytree(folder, to)
