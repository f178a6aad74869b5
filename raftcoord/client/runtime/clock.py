"""Monotonic clock that also counts system suspend, if the platform allows it."""

import time

from raftcoord.shared.system import SUSPEND_CLOCK


def now() -> float:
    """Return the seconds since an arbitrary point in the past.

    A lease expires in the cluster while a laptop sleeps, so the client must count that time too.
    `time.monotonic` does not, on Linux or on macOS.
    """
    return time.monotonic() if SUSPEND_CLOCK is None else time.clock_gettime(SUSPEND_CLOCK)
