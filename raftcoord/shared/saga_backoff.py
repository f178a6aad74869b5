"""The interval between a transaction's attempts at one participant, in seconds.

The leader and the workers of a `Saga` follow this rule. Each adds its own jitter.
"""

from typing import Final

MIN_BACKOFF: Final = 1.0
MAX_BACKOFF: Final = 300.0
"""Defaults for the first and the longest interval."""
_MAX_DOUBLINGS: Final = 32
"""Enough to reach any longest interval. Without a limit, the power would overflow a float."""


def interval_after(failures: int, *, first: float, longest: float) -> float:
    """Return the interval after this many failures. It doubles from `first` up to `longest`."""
    return min(first * 2.0 ** min(failures - 1, _MAX_DOUBLINGS), longest)
