"""Choice of the session TTL for a requested `ttl`.

A session has one TTL, so a program that computes its `ttl`, say from a deadline, would open a
session for each call. Such values are rounded down to a fixed set of steps, by less than a quarter.
"""

from bisect import bisect_right
from collections.abc import Set
from typing import Final

_UP_TO_60: Final = (2, 2.5, 3, 4, 5, 6, 7, 8, 9, 10, 12, 15, 20, 25, 30, 40, 45, 50, 60)
_SECONDS: Final = (*_UP_TO_60, 75, 90, 100, 200, 500, 1_000)
_MINUTES: Final = (*_UP_TO_60, 75, 90)
_HOURS: Final = (2, 2.5, 3, 4, 5, 6, 8, 10, 12, 15, 18, 24)
ROUND_TTLS: Final = frozenset(
    float(count * unit)
    for counts, unit in ((_SECONDS, 1), (_MINUTES, 60), (_HOURS, 3_600))
    for count in counts
)
"""Seconds that are never rounded."""
_STEPS: Final = sorted(ROUND_TTLS)
MAX_OTHER_TTLS: Final = 8
"""Most TTLs outside `ROUND_TTLS` in use at once, so that constants such as 13 stay exact."""


def session_ttl(ttl: float, in_use: Set[float]) -> float:
    """Return the TTL of the session for a resource. It is never longer than `ttl`.

    Args:
        ttl: requested seconds, at least 2.
        in_use: TTLs of the client's sessions.
    """
    if ttl in in_use or ttl in ROUND_TTLS:
        return ttl
    # A fraction is almost always computed, so only the first one stays exact.
    allowed = 1 if ttl % 1 else MAX_OTHER_TTLS
    if len(set(in_use) - ROUND_TTLS) < allowed:
        return ttl
    return _STEPS[bisect_right(_STEPS, ttl) - 1]
