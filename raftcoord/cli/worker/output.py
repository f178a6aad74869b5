"""The worker's log, and what the application prints.

An application may configure any logger, at import or later. The worker adds a handler to the root
logger only if that has none, and the handler skips each record that another one prints.

`logging.lastResort` would be simpler. But it drops the records of each library that has a
`NullHandler`, and a step's first `logging.info` would replace its format by one without a time.
"""

from __future__ import annotations

import io
import logging
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from raftcoord.client import Misused
from raftcoord.client.runtime import threads

FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"
FLUSH_TIMEOUT: Final = 1.0
"""Seconds for which a pipe that is full may delay the end of the process."""


def configure_logging(level: str | None) -> None:
    """Complete the application's configuration. Call it after the imports.

    Args:
        level: replaces the levels of the root logger and of `raftcoord`; None keeps them.
    """
    if not logging.root.handlers:
        handler = _Console()
        handler.setFormatter(logging.Formatter(FORMAT))
        logging.root.addHandler(handler)
    if level is not None:
        for name in None, "raftcoord":
            logging.getLogger(name).setLevel(level.upper())
    # By default, Django's LOGGING disables the loggers that existed before it was applied.
    for name in list(logging.root.manager.loggerDict):
        if name.startswith("raftcoord"):
            logging.getLogger(name).disabled = False


class _Console(logging.StreamHandler):  # type: ignore[type-arg]
    """A handler for stderr that skips the records which the application's handlers print."""

    def emit(self, record: logging.LogRecord) -> None:
        if not any(each is not self and _prints(each, record) for each in _handlers_of(record)):
            super().emit(record)


def _handlers_of(record: logging.LogRecord) -> Iterator[logging.Handler]:
    """Yield the handlers of a record that has propagated to the root logger."""
    logger: logging.Logger | None = logging.getLogger(record.name)
    while logger is not None:
        yield from logger.handlers
        logger = logger.parent


def _prints(handler: logging.Handler, record: logging.LogRecord) -> bool:
    """Return whether a handler is known to print a record. A lost line is worse than a double."""
    streams = sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__
    return (
        isinstance(handler, logging.StreamHandler)
        and handler.stream is not None
        and handler.stream in streams
        and record.levelno >= handler.level
        and bool(handler.filter(record))
    )


def print_each_line_at_once() -> None:
    """Buffer stdout by line. Into a pipe or a file, Python would write only every 8 KiB."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)


def flush() -> None:
    """Write what is still buffered, which `os._exit` would discard."""
    # In a thread: the pipe may be full, or a signal may have interrupted a write to the stream.
    with suppress(Misused):
        threads.start("raftcoord-flush", _flush_streams).join(FLUSH_TIMEOUT)


def _flush_streams() -> None:
    for stream in sys.stderr, sys.stdout:
        with suppress(OSError, ValueError, AttributeError):  # it is broken, closed or None
            stream.flush()
