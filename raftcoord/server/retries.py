"""Intervals between the attempts of a request. All durations are in seconds."""

from typing import Final, NamedTuple, Self

from raftcoord.commands import CallbackOptions

MIN_BACKOFF: Final = 1.0
MAX_BACKOFF: Final = 300.0
"""Defaults for the first and the longest interval."""
MAX_RETRY_AFTER = 3_600.0
_MAX_DOUBLINGS: Final = 32
"""Enough to reach any longest interval. Without a limit, the power would overflow a float."""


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
        return min(self.first * 2.0 ** min(failures - 1, _MAX_DOUBLINGS), self.longest)

    def after(self, failures: int, jitter: float) -> float:
        """Return that interval, varied by up to a quarter. `jitter` is in [0, 1)."""
        middle = self.interval(failures)
        low, high = 0.75 * middle, min(1.25 * middle, self.longest)
        return low + (high - low) * jitter
