"""Separates errors in the user's input files from other system errors."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


class CannotRead(Exception):
    """Raised when an input file cannot be read at all, with its path and the reason."""


@contextmanager
def reading(*files: Path) -> Iterator[None]:
    """Convert an OSError inside the block to `CannotRead`."""
    try:
        yield
    except OSError as error:
        which = error.filename or ", ".join(map(str, files))
        raise CannotRead(f"{which}: {error.strerror or error}") from error
