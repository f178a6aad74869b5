"""A warning for blocking calls into other libraries, which cannot log while they wait."""

import asyncio
import logging
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial

from raftcoord.client.errors import Misused
from raftcoord.client.runtime import threads

WARN_AFTER = 5.0
"""Seconds for which a call may block in silence."""
CHECK_INTERVAL = 0.25
"""Seconds between two checks of the blocking calls."""


class _Timers:
    """Timers that share a thread, which ends at the first check that finds none.

    A `threading.Timer` would start a thread for each COMMIT PREPARED.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()  # a signal handler may also make a call
        self._due: dict[Callable[[], None], float] = {}
        self._has_thread = False

    def add(self, function: Callable[[], None], seconds: float) -> None:
        """Call a function after this time, or never if no thread can start."""
        with self._lock, suppress(Misused):
            self._due[function] = time.monotonic() + seconds
            if not self._has_thread:
                threads.start("raftcoord-stalls", self._run)
                self._has_thread = True

    def cancel(self, function: Callable[[], None]) -> None:
        """Remove a function's timer, unless it has fired."""
        with self._lock:
            self._due.pop(function, None)

    def _run(self) -> None:
        has_timers = True
        while has_timers:
            time.sleep(CHECK_INTERVAL)
            with self._lock:
                now = time.monotonic()
                fired = [function for function, due in self._due.items() if due <= now]
                for function in fired:
                    del self._due[function]
                has_timers = self._has_thread = bool(self._due)
            for function in fired:
                with suppress(Exception):  # a filter of the log must not end the other timers
                    function()


@cache
def _timers_of(process: int) -> _Timers:
    """Return the timers of a process. A forked child lacks the thread of its parent's."""
    return _Timers()


@contextmanager
def warn_if_blocked(
    log: logging.Logger, call: str, advice: str, *, is_async: bool = False
) -> Iterator[None]:
    """Log one warning if the block is still running after `WARN_AFTER`.

    Args:
        is_async: the block leaves the event loop free, so the warning needs no thread.
    """
    warn = partial(log.warning, "%s has been blocked for %g s. %s", call, WARN_AFTER, advice)
    cancel: Callable[[], None]
    if is_async:
        cancel = asyncio.get_running_loop().call_later(WARN_AFTER, warn).cancel
    else:
        timers = _timers_of(os.getpid())
        timers.add(warn, WARN_AFTER)
        cancel = partial(timers.cancel, warn)
    try:
        yield
    finally:
        cancel()
