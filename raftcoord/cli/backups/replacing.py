"""Replacement of a backup's file, without the loss of another cluster's backup.

A job that saves to a fixed name would otherwise overwrite the last backup of a lost cluster with
one of its empty replacement. An ancestor's backup stays too: it may be newer than the restored one.
"""

import os
from contextlib import suppress
from itertools import count
from pathlib import Path

from raftcoord.cli.backups.sources import Source
from raftcoord.cli.shared.common import warn
from raftcoord.consensus.bootstrap import backups
from raftcoord.errors import DataDamaged, DataMissing, RaftcoordError


def replace(file: Path, new: Path) -> None:
    """Rename the verified backup `new` to `file`, after setting another cluster's backup aside.

    Raises:
        OSError: a file cannot be renamed. No earlier backup is lost.
    """
    if (problem := _why_to_keep(file, Source.read(new))) is not None:
        kept = _set_aside(file)
        warn(f"the former {file} {problem}, so it is kept as {kept}")
    os.replace(new, file)


def _why_to_keep(file: Path, source: Source) -> str | None:
    if file.is_symlink():  # replacing a link leaves its target
        return None
    try:
        if not _begins_like_backup(file):
            return None
        former = Source.read(file)
    except (RaftcoordError, OSError):
        return "cannot be read, and may be another cluster's backup"
    return None if source.is_same(former) else f"is a backup of another cluster named {former.name}"


def _begins_like_backup(file: Path) -> bool:
    try:
        backups.read_meta(str(file))
    except (DataMissing, DataDamaged):
        return False
    return True


def _set_aside(file: Path) -> Path:
    """Rename a file to the first free name, which `--prune` never matches. Return that name."""
    for number in count(1):
        kept = file.with_name(f"{file.name}.kept-{number}")
        # A rename overwrites, and some file systems lack hard links. So reserve the name first.
        with suppress(FileExistsError):
            kept.touch(0o600, exist_ok=False)
            break
    try:
        return file.replace(kept)
    except OSError:
        kept.unlink()
        raise
