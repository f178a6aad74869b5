"""The temporary data folder of a run, on a real disk."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

from bench.errors import BenchError
from bench.machine_info import file_system, in_memory

DATA = Path(__file__).resolve().parent.parent / ".bench"
"""Default parent of the data folders."""


@contextlib.contextmanager
def data_folder(parent: Path, anywhere: bool = False) -> Iterator[Path]:
    """Create a git-ignored folder under `parent` for one run, and remove it afterwards.

    Also removes the folders of killed runs. Active runs keep theirs locked.

    Raises:
        BenchError: the folder cannot be created, or is in memory and `anywhere` is not set.
    """
    try:
        parent.mkdir(parents=True, exist_ok=True)
        (parent / ".gitignore").write_text("*\n", encoding="ascii")
    except OSError as error:
        raise BenchError(
            f"cannot use {parent} for data: {error}; choose another: --data"
        ) from error
    kind = file_system(parent)
    if in_memory(kind) and not anywhere:
        raise BenchError(f"{parent} is held in memory ({kind}), so a sync costs nothing: --data")
    for old in parent.glob("run-*"):
        with _locked(old) as free:
            if free:
                shutil.rmtree(old, ignore_errors=True)
    folder = Path(tempfile.mkdtemp(prefix="run-", dir=parent)).resolve()
    with _locked(folder):
        try:
            yield folder
        finally:
            shutil.rmtree(folder, ignore_errors=True)


@contextlib.contextmanager
def _locked(folder: Path) -> Iterator[bool]:
    """Lock the folder. Yield False if another process holds the lock."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        free = True
    except OSError:
        free = False
    try:
        yield free
    finally:
        os.close(descriptor)
