"""Waiting for a condition, with a timeout."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from raftcoord.local.errors import ClusterError

T = TypeVar("T")
PATIENCE = 60.0
"""Timeout in seconds, generous enough for a busy machine."""
POLL_INTERVAL = 0.02


class TimedOut(ClusterError):
    """Raised when a condition does not hold in time."""


def wait_for(
    condition: Callable[[], T | None],
    what: str,
    seconds: float = PATIENCE,
    *,
    interval: float = POLL_INTERVAL,
) -> T:
    """Poll every `interval` seconds until the result is true, and return it. Raises TimedOut."""
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        if time.monotonic() >= deadline:
            raise TimedOut(f"waited {seconds:g} s for: {what}")
        time.sleep(interval)
    return value
