"""A latency histogram, cheap enough for every request and every sync, and a timer for slices."""

from bisect import bisect_left
from collections.abc import Callable
from itertools import accumulate

BOUNDS = (0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 30.0)
"""Upper bounds of the buckets, in seconds. One more bucket counts longer durations."""
SLICE = 0.015
"""Seconds after which a long entry pauses until the next turn."""


class Timing:
    """Histogram of durations. `seconds` is their sum."""

    __slots__ = ("_counts", "seconds")

    def __init__(self) -> None:
        self._counts = [0] * (len(BOUNDS) + 1)
        self.seconds = 0.0

    def add(self, seconds: float) -> None:
        """Record one duration."""
        self._counts[bisect_left(BOUNDS, seconds)] += 1
        self.seconds += seconds

    def up_to(self) -> list[int]:
        """Return the cumulative count for each bound, followed by the total count."""
        return list(accumulate(self._counts))


def slice_timer(now: Callable[[], float]) -> Callable[[], bool]:
    """Return a function that tells whether the slice of an entry that begins now is over.

    The time until its first call goes into resuming the entry, and pausing will take as long. If
    that is much, the slice is longer, so that a large entry does not spend most of its time on it.
    """
    began = now()
    until: float | None = None

    def is_over() -> bool:
        nonlocal until
        time = now()
        if until is None:
            until = time + min(max(SLICE, 2 * (time - began)), 2 * SLICE)
        return time >= until

    return is_over
