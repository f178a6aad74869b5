"""A warning for blocking calls into other libraries, which cannot log while they wait."""

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

WARN_AFTER = 5.0
"""Seconds for which a call may block in silence."""


@contextmanager
def warn_if_blocked(log: logging.Logger, call: str, advice: str) -> Iterator[None]:
    """Log one warning, from another thread, if the block is still running after `WARN_AFTER`."""
    words = "%s has been blocked for %g s. %s", call, WARN_AFTER, advice
    timer = threading.Timer(WARN_AFTER, log.warning, words)
    timer.daemon = True
    with suppress(RuntimeError):  # the call must go ahead even if no thread can start
        timer.start()
    try:
        yield
    finally:
        timer.cancel()
