"""Intervals between the attempts of a request. All durations are in seconds."""

import re
from collections.abc import Mapping
from datetime import UTC
from email.utils import parsedate_to_datetime
from typing import NamedTuple, Self

from raftcoord.commands import CallbackOptions

MIN_BACKOFF = 1.0
MAX_BACKOFF = 300.0
"""Defaults for the first and the longest interval."""
MAX_RETRY_AFTER = 3_600.0
_SECONDS = re.compile(r"[0-9]+(\.[0-9]+)?")


class Backoff(NamedTuple):
    """Interval that doubles from `first` to `longest`."""

    first: float = MIN_BACKOFF
    longest: float = MAX_BACKOFF

    @classmethod
    def of(cls, options: CallbackOptions, default_first: float) -> Self:
        """Return a transaction's backoff. A given interval overrides the other's default."""
        first = options.retry_interval / 1000 or default_first
        longest = options.max_retry_interval / 1000 or max(first, MAX_BACKOFF)
        return cls(min(first, longest), longest)

    def after(self, failures: int, jitter: float) -> float:
        """Return the interval after this many failures. `jitter` is in [0, 1)."""
        middle = min(self.first * 2.0 ** min(failures - 1, 32), self.longest)
        low, high = 0.75 * middle, min(1.25 * middle, self.longest)
        return low + (high - low) * jitter


def retry_after(headers: Mapping[str, str], now: float) -> float:
    """Return the wait that a response asks for (RFC 9110 §10.2.3); 0 if it names no valid one.

    Args:
        now: Unix time. The response's `Date` takes precedence, as the two clocks may differ.
    """
    value = headers.get("Retry-After", "").strip()
    if _SECONDS.fullmatch(value):
        return min(float(value), MAX_RETRY_AFTER)
    until = _unix_time(value)
    if until is None:
        return 0.0
    return min(max(until - (_unix_time(headers.get("Date", "")) or now), 0.0), MAX_RETRY_AFTER)


def _unix_time(http_date: str) -> float | None:
    try:
        moment = parsedate_to_datetime(http_date)
    except (ValueError, OverflowError):
        return None
    return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
