"""Progress display: a status line updated in place on a terminal, otherwise periodic lines."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import TextIO

REWRITE = 0.1
"""Minimum seconds between updates on a terminal."""
PLAIN = 15.0
"""Seconds between lines without a terminal."""
_ERASE = "\r\x1b[K"


class Live:
    """Progress display of a run.

    Args:
        out: output stream; checked once for being a terminal.
        total_seconds: expected duration, or None if unknown.
        clock: returns monotonic seconds.
    """

    def __init__(
        self,
        out: TextIO,
        total_seconds: float | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._out = out
        self._total = total_seconds
        self._clock = clock
        self._terminal = out.isatty()
        self._began = clock()
        self._written = float("-inf") if self._terminal else self._began
        self._shown = ""

    def line(self, text: str) -> None:
        """Print a permanent line above the status line."""
        if self._shown:
            self._out.write(_ERASE)
        self._out.write(text + "\n")
        if self._shown:
            self._out.write(self._shown)
        self._out.flush()

    def status(self, **fields: object) -> None:
        """Show the elapsed and remaining time and these fields. Output is rate-limited.

        `accepted=3` appears as "accepted 3". Fields that are None or "" are omitted.
        """
        now = self._clock()
        if now - self._written < (REWRITE if self._terminal else PLAIN):
            return
        self._written = now
        present = {name: value for name, value in fields.items() if value not in (None, "")}
        parts = [f"{name} {_plain(value)}" for name, value in present.items()]
        text = "  ".join([self._time(now), *parts])
        if not self._terminal:
            self._out.write(text + "\n")
        else:
            # A line that wraps cannot be rewritten in place.
            self._shown = text[: max(10, _width(self._out) - 1)]
            self._out.write(_ERASE + self._shown)
        self._out.flush()

    def close(self) -> None:
        """Erase the status line. Idempotent."""
        if self._shown:
            self._out.write(_ERASE)
            self._out.flush()
            self._shown = ""

    def _time(self, now: float) -> str:
        over = now - self._began
        if self._total is None:
            return format_minutes(over)
        left = max(0.0, self._total - over)
        return (
            f"{format_minutes(over)} of {format_minutes(self._total)}, {format_minutes(left)} left"
        )


def format_minutes(value: float) -> str:
    """Format seconds as M:SS."""
    minutes, rest = divmod(round(value), 60)
    return f"{minutes}:{rest:02}"


def _plain(value: object) -> str:
    if isinstance(value, float):
        return f"{value:.1f}"
    return f"{value:,}" if isinstance(value, int) else str(value)


def _width(out: TextIO) -> int:
    try:
        return os.get_terminal_size(out.fileno()).columns
    except (OSError, ValueError):
        return 80
