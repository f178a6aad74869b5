"""The FILE of `snapshot`, which may also be `-`, a link, a pipe or a device.

Verifying a backup needs a regular file, so a stream passes through a temporary one. The reader of a
pipe therefore gets only a verified backup, even if a node fails during the download.
"""

import io
import os
import shutil
import stat
import sys
import tempfile
from collections.abc import Collection, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from pathlib import Path
from typing import BinaryIO, Final

import click

from raftcoord.shared import system

STDIN: Final = 0
STDOUT: Final = 1
STDERR: Final = 2


def is_stream(name: str) -> bool:
    """Return whether a backup must be written into `name`, instead of replacing it.

    Raises:
        OSError: the path cannot be followed.
    """
    if _descriptor(name, STDOUT) is not None:
        return True
    with suppress(FileNotFoundError):
        return not stat.S_ISREG(os.stat(name).st_mode)
    return False


def linked_sibling(name: str) -> str | None:
    """Return the name of the regular file in the same folder to which a link leads, or None."""
    if not (os.path.islink(name) and os.path.isfile(name)):
        return None
    target = Path(name).resolve()
    return target.name if target.parent == Path(name).parent.resolve() else None


def open_stream(name: str, *, writes: bool) -> BinaryIO:
    """Open a stream. Raises OSError, or UsageError for a terminal."""
    descriptor = _descriptor(name, STDOUT if writes else STDIN)
    # Opening /dev/stdout by name would fail for a socket, and ignore the position that `>>` set.
    source = name if descriptor is None else os.dup(descriptor)
    stream: BinaryIO = open(source, "wb") if writes else open(source, "rb")  # noqa: SIM115
    if stream.isatty():
        stream.close()
        raise click.UsageError(f"A backup is binary, but {name} is a terminal: use a file or pipe.")
    return stream


def outputs_into(stream: BinaryIO) -> set[int]:
    """Return those of STDOUT and STDERR that write into the stream."""
    return {one for one in (STDOUT, STDERR) if os.path.sameopenfile(stream.fileno(), one)}


@contextmanager
def printing_without(outputs: Collection[int]) -> Iterator[None]:
    """Keep text out of a backup: move it from stdout to stderr, or drop it as after `2>&1`."""
    errors = io.StringIO() if STDERR in outputs else sys.stderr
    with redirect_stderr(errors), redirect_stdout(errors if STDOUT in outputs else sys.stdout):
        yield


def deliver(backup: BinaryIO, stream: BinaryIO) -> bool:
    """Copy a backup into a stream, and return whether that has stored it durably.

    A pipe accepts data that its reader may never read or store, so only a file counts. A
    backup that is appended to other contents cannot be restored.
    """
    shutil.copyfileobj(backup, stream)
    stream.flush()
    written = os.fstat(stream.fileno())
    is_file = stat.S_ISREG(written.st_mode) and written.st_size == backup.tell()
    if is_file:
        system.sync(stream.fileno())
    return is_file


@contextmanager
def seekable(name: str) -> Iterator[str]:
    """Provide a path with the content of `name`: its own, or that of a copy of a pipe."""
    if name != "-" and not (Path(name).is_fifo() or Path(name).is_socket()):
        yield name
        return
    with open_stream(name, writes=False) as stream, tempfile.NamedTemporaryFile() as copy:
        try:
            shutil.copyfileobj(stream, copy.file)
            copy.flush()
        except OSError as error:
            raise OSError(error.errno, f"its copy in $TMPDIR failed: {error.strerror}") from error
        yield copy.name


def _descriptor(name: str, dash: int) -> int | None:
    """Return the open descriptor that a name such as /dev/stdout stands for, or `dash` for `-`."""
    if name == "-":
        return dash
    with suppress(FileNotFoundError):
        os.stat(name)  # raises for a loop of links
    path = Path(name)
    while os.path.realpath(path.parent) != os.path.realpath("/dev/fd"):
        if not path.is_symlink():
            return None
        path = path.parent / path.readlink()
    return int(path.name) if path.name.isdecimal() else None
