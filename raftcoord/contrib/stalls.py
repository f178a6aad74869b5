"""A warning for blocking calls into other libraries, which cannot log while they wait."""

import asyncio
import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

WARN_AFTER = 5.0
"""Seconds for which a call may block in silence."""


@contextmanager
def warn_if_blocked(
    log: logging.Logger, call: str, advice: str, *, is_async: bool = False
) -> Iterator[None]:
    """Log one warning if the block is still running after `WARN_AFTER`.

    Args:
        is_async: the block leaves the event loop free, so the warning needs no thread.
    """
    words = "%s has been blocked for %g s. %s", call, WARN_AFTER, advice
    timer: asyncio.TimerHandle | threading.Timer
    if is_async:
        timer = asyncio.get_running_loop().call_later(WARN_AFTER, log.warning, *words)
    else:
        timer = threading.Timer(WARN_AFTER, log.warning, words)
        timer.daemon = True
        with suppress(RuntimeError):  # the call must go ahead even if no thread can start
            timer.start()
    try:
        yield
    finally:
        timer.cancel()
