"""Monotonic clock that also counts system suspend, if the platform allows it."""

import time

# On macOS, CLOCK_MONOTONIC counts suspend; see clock_gettime(3).
_CLOCK = getattr(time, "CLOCK_BOOTTIME", None) or getattr(time, "CLOCK_MONOTONIC", None)


def now() -> float:
    """Return the seconds since an arbitrary point in the past.

    A lease expires in the cluster while a laptop sleeps, so the client must count that time too.
    `time.monotonic` does not, on Linux or on macOS.
    """
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)
