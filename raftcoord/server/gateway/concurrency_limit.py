"""Adaptive limit on the number of requests that a node processes concurrently.

The limit follows measured latency. Only one request at a time is sampled, from admission to
outcome, so the others pay nothing. If the sample is late while other requests still complete, a
queue is building up. The limit then drops to the number of requests that complete in time at the
current throughput. Further requests are rejected immediately, which is cheapest for the node and
most useful for the client.

If no request completes, the disk has stalled or there is no leader. The limit stays unchanged,
because waiting then serves clients better than retrying.

"Late" is relative to the latency under light load: a cluster with distant members or disks is slow,
not overloaded.

Sources: Nichols, Jacobson: Controlling Queue Delay (ACM Queue, 2012), for latency as the signal;
Zhou et al.: Overload Control for Scaling WeChat Microservices (SoCC 2018), for early rejection.
"""

from typing import Final

PATIENCE: Final = 0.025
"""Default latency in seconds below which a request never counts as late."""
RETRY_AFTER: Final = 0.25
"""Seconds a rejected client should wait; by then the current backlog has cleared."""
FEW: Final = 8
"""Number of concurrent requests up to which they do not delay each other."""
SLOWER: Final = 3
"""A request may take this multiple of the baseline latency."""
LEAST: Final = 64
"""Lowest limit. It shrinks proportionally if the target latency is below the default."""
FORGOTTEN: Final = 1.0
"""Seconds after which a measurement is stale and the limit is reset."""


class ConcurrencyLimiter:
    """Concurrency limit for one kind of request.

    Args:
        max_limit: highest limit, however fast requests complete.
        target_latency: seconds below which a request never counts as late.

    Attributes:
        limit: current limit.
        sample_at: time from which the next request must be passed to `sample`.
        sampled: the request being timed, if any.
        refused: total number of rejected requests.
        baseline: latency under light load, in seconds.
    """

    __slots__ = (
        "_began",
        "_done",
        "_few",
        "_late",
        "_least",
        "_looked",
        "_most",
        "_patience",
        "limit",
        "look_at",
        "refused",
        "timed",
        "usual",
    )

    def __init__(self, most: int, patience: float) -> None:
        self._most = most
        self._patience = patience
        self._least = max(FEW, int(LEAST * min(patience / PATIENCE, 1)))
        self._began = self._looked = 0.0
        self._done = 0
        self._few = self._late = False
        self.usual = 0.0
        self.limit = most
        self.look_at = 0.0
        self.timed: object | None = None
        self.refused = 0

    @property
    def _allowed(self) -> float:
        return max(self._patience, SLOWER * self.usual)

    def look(self, request: object, load: int, done: int, now: float) -> None:
        """Start timing this request, or adjust the limit if the current sample is overdue.

        Args:
            load: number of pending requests, including this one.
            done: total number of completed requests.
        """
        if self.timed is None:
            if now - self._looked > FORGOTTEN:
                self.limit = self._most
            self.timed, self._few = request, load <= FEW
            self._began = self._looked = now
            self._done = done
            self.look_at = now + self._allowed
        else:
            self._measure(done, now)

    def forget(self) -> None:
        """Drop the current sample: latency says nothing about load while consensus is stalled."""
        self.timed, self.look_at, self._late = None, 0.0, False

    def end(self, done: int, now: float) -> None:
        """Record that the sampled request has completed."""
        took = now - self._began
        # A reduced limit means that the sample may have waited behind the end of a burst.
        if self._few and self.limit == self._most:
            self.usual += (took - self.usual) / 8 if self.usual else took
        if took > self._allowed:
            self._measure(done, now)
        else:
            self._late = False
            self.limit = min(self._most, self.limit + self.limit // 16 + 1)
        self.timed, self.look_at = None, 0.0

    def _measure(self, done: int, now: float) -> None:
        """Handle a late sample: lower the limit if it is late again while others complete."""
        allowed = self._allowed
        passed, moved = now - self._looked, done - self._done
        if passed < allowed / 4:
            return
        if self._late and moved:
            self.limit = min(self.limit, max(self._least, int(moved / passed * allowed)))
        self._late = True
        self._looked, self._done = now, done
        self.look_at = now + allowed / 2

    def is_full(self, load: int) -> bool:
        """Return whether to reject a request while `load` are pending, and count the rejection."""
        if load < self.limit:
            return False
        self.refused += 1
        return True
