"""The log of a function that is called again and again, and may fail in each call."""

import logging
import math
import threading
import traceback
from itertools import islice
from typing import Final

from raftcoord.client.runtime.clock import now

REPEAT_INTERVAL: Final = 10.0
"""Seconds between two lines about one kind of error."""
FORGET_AFTER: Final = 300.0
"""Seconds without an error of a kind, after which the next one gets a traceback again."""
MAX_KINDS: Final = 256
MAX_PARTS: Final = 32
"""Causes and members of one error that are compared. Causes can form a cycle."""

_Kind = frozenset[tuple[type[BaseException], tuple[tuple[str, int | None], ...]]]


class _Repeats:
    """The errors of one kind since its last line."""

    def __init__(self) -> None:
        self.count = 0
        self.logged_at = -math.inf
        self.seen_at = -math.inf


class FailureLog:
    """A log with one traceback for each kind of error, and a line for its repeats. Thread-safe.

    Errors are of one kind if they have the same class and the same traceback, and so do their
    causes and the members of a group. Their texts may differ, because those often name the tenant.
    """

    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger
        self._lock = threading.Lock()
        self._kinds: dict[_Kind, _Repeats] = {}

    def failed(self, subject: str, error: BaseException) -> None:
        """Log that `subject` has failed, unless this only adds to a count."""
        kind = _kind_of(error)
        with self._lock:
            repeats = self._kinds[kind] = self._kinds.pop(kind, _Repeats())
            if len(self._kinds) > MAX_KINDS:
                del self._kinds[next(iter(self._kinds))]
            time = now()
            is_new = time > repeats.seen_at + FORGET_AFTER
            repeats.seen_at = time
            repeats.count += 1
            if time < repeats.logged_at + REPEAT_INTERVAL:
                return
            count = repeats.count
            repeats.count = 0
            repeats.logged_at = time
        if is_new:
            self._logger.error("%s failed", subject, exc_info=error)
        else:
            text = "%s failed: %s (%d such failures since the last report)"
            self._logger.error(text, subject, one_line(error), count)


def _kind_of(error: BaseException) -> _Kind:
    found = set()
    errors = [error]
    for each in islice(errors, MAX_PARTS):
        frames = traceback.walk_tb(each.__traceback__)
        stack = traceback.StackSummary.extract(frames, lookup_lines=False)
        found.add((type(each), tuple((frame.filename, frame.lineno) for frame in stack)))
        if each.__cause__ is not None:
            errors.append(each.__cause__)
        if isinstance(each, BaseExceptionGroup):
            errors += each.exceptions
    return frozenset(found)


def one_line(error: BaseException) -> str:
    """Return the class and the first line of an exception, or of a group's first member."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    # A `SyntaxError`, as from an XML parser, begins with indented lines about its position.
    parts = traceback.format_exception_only(error)
    described = next(part for part in parts if not part.startswith("  "))
    return described.strip().partition("\n")[0].encode(errors="backslashreplace").decode()
