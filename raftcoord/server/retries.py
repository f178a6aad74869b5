"""Intervals between the attempts of a request. All durations are in seconds."""

from typing import NamedTuple, Self

from raftcoord.commands import CallbackOptions
from raftcoord.shared.saga_backoff import MAX_BACKOFF, MIN_BACKOFF, interval_after

MAX_RETRY_AFTER = 3_600.0


class Backoff(NamedTuple):
    """Interval that doubles from `first` to `longest`."""

    first: float = MIN_BACKOFF
    longest: float = MAX_BACKOFF

    @classmethod
    def of(cls, options: CallbackOptions, default_first: float = MIN_BACKOFF) -> Self:
        """Return a transaction's backoff. A given interval overrides the other's default."""
        first = options.retry_interval / 1000 or default_first
        longest = options.max_retry_interval / 1000 or max(first, MAX_BACKOFF)
        return cls(min(first, longest), longest)

    def interval(self, failures: int) -> float:
        """Return the interval after this many failures."""
        return interval_after(failures, first=self.first, longest=self.longest)

    def after(self, failures: int, jitter: float) -> float:
        """Return that interval, varied by up to a quarter. `jitter` is in [0, 1)."""
        middle = self.interval(failures)
        low, high = 0.75 * middle, min(1.25 * middle, self.longest)
        return low + (high - low) * jitter
