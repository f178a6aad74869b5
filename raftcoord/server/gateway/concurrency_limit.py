"""Adaptive limit on the number of requests that a node processes concurrently.

The limit follows measured latency. Only one request at a time is sampled, from admission to
outcome, so the others pay nothing. If the sample is late while other requests still complete, a
queue is building up. The limit then drops to the number of requests that complete in time at the
current throughput. Further requests are rejected immediately, which is cheapest for the node and
most useful for the client.

Latency alone does not prove overload. Clients that each wait for their response form a queue that
cannot grow, and rejecting them only adds work. So the limit stays at `STEADY_QUEUE` until a request
finds even that queue full, or has waited for `MAX_QUEUE_DELAY`. While a node rejects requests, it
cannot see how long the queue would be, so it tries `STEADY_QUEUE` again after `OVERLOAD_TTL`.

A rejection costs half as much as a plain write. Thousands of clients that retry at once therefore
make every request late, however short the queue is, and a lower limit only leaves more time for
rejections. So the limit stays high enough for `MIN_THROUGHPUT` at the present latency.

If no request completes, the disk has stalled or there is no leader. The limit stays unchanged,
because waiting then serves clients better than retrying.

"Late" is relative to the latency under light load: a cluster with distant members or disks is slow,
not overloaded.

Sources: Nichols, Jacobson: Controlling Queue Delay (ACM Queue, 2012), for latency as the signal;
Zhou et al.: Overload Control for Scaling WeChat Microservices (SoCC 2018), for early rejection.
"""

from typing import Final

TARGET_LATENCY: Final = 0.025
"""Default latency in seconds below which a request never counts as late."""
RETRY_AFTER: Final = 0.25
"""Seconds a rejected client should wait; by then the current backlog has cleared."""
LIGHT_LOAD: Final = 8
"""Number of concurrent requests up to which they do not delay each other."""
MAX_SLOWDOWN: Final = 3
"""A request may take this multiple of the baseline latency."""
MIN_LIMIT: Final = 64
"""Lowest limit under overload. It shrinks in proportion to a target latency below the default."""
STEADY_QUEUE: Final = 1_024
"""Lowest limit without overload. It shrinks like `MIN_LIMIT`."""
MAX_QUEUE_DELAY: Final = 2.0
"""Seconds in the queue that prove overload. Slow requests would time out before it is full."""
OVERLOAD_TTL: Final = 60.0
"""Seconds for which a proof of overload holds. Refilling the queue delays 1,024 requests, which
is below 1 % of those that a node serves in this time."""
MIN_THROUGHPUT: Final = 0.25
"""Share of the throughput at a full queue below which the limit does not push a node."""
MEASUREMENT_TTL: Final = 1.0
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
        "_done_before_sample",
        "_full_throughput",
        "_has_full_queue",
        "_late",
        "_light_load",
        "_max_limit",
        "_measured_at",
        "_min_limit",
        "_overloaded_until",
        "_steady_queue",
        "_target_latency",
        "_useful_limit",
        "baseline",
        "limit",
        "refused",
        "sample_at",
        "sampled",
    )

    def __init__(self, max_limit: int, target_latency: float) -> None:
        self._max_limit = max_limit
        self._target_latency = target_latency
        scale = min(target_latency / TARGET_LATENCY, 1)
        self._min_limit = max(LIGHT_LOAD, int(MIN_LIMIT * scale))
        self._steady_queue = int(STEADY_QUEUE * scale)
        self._began = self._measured_at = self._overloaded_until = 0.0
        self._done = self._done_before_sample = 0
        self._full_throughput = 0.0  # requests per second
        self._useful_limit = self._min_limit  # the lowest that achieves MIN_THROUGHPUT
        self._light_load = self._has_full_queue = self._late = False
        self.baseline = 0.0
        self.limit = max_limit
        self.sample_at = 0.0
        self.sampled: object | None = None
        self.refused = 0

    @property
    def _allowed_latency(self) -> float:
        return max(self._target_latency, MAX_SLOWDOWN * self.baseline)

    def sample(self, request: object, load: int, done: int, now: float) -> None:
        """Start timing this request, or adjust the limit if the current sample is overdue.

        Args:
            load: number of pending requests, including this one.
            done: total number of completed requests.
        """
        if self.sampled is None:
            # No request is sampled either while a long queue drains to a new limit.
            if now - self._measured_at > MEASUREMENT_TTL and load < LIGHT_LOAD:
                self.limit = self._max_limit
            if self.limit > self._steady_queue:
                self._overloaded_until = 0.0
            self.sampled, self._light_load = request, load <= LIGHT_LOAD
            self._has_full_queue = self.limit >= self._steady_queue
            self._began = self._measured_at = now
            self._done = self._done_before_sample = done
            self.sample_at = now + self._allowed_latency
        else:
            self._measure(done, now)

    def discard_sample(self) -> None:
        """Drop the current sample: latency says nothing about load while consensus is stalled."""
        self.sampled, self.sample_at, self._late = None, 0.0, False

    def end(self, done: int, now: float) -> None:
        """Record that the sampled request has completed."""
        took = now - self._began
        # A reduced limit means that the sample may have waited behind the end of a burst.
        if self._light_load and self.limit == self._max_limit:
            self.baseline += (took - self.baseline) / 8 if self.baseline else took
        needed = int(MIN_THROUGHPUT * self._full_throughput * took)  # Little's law
        self._useful_limit = max(self._min_limit, min(needed, self._steady_queue))
        if took > self._allowed_latency:
            if self._has_full_queue:
                self._full_throughput = (done - self._done_before_sample) / took
            self._measure(done, now)
        else:
            self._late = False
            self.limit = min(self._max_limit, self.limit + self.limit // 16 + 1)
        self.sampled, self.sample_at = None, 0.0

    def _measure(self, done: int, now: float) -> None:
        """Handle a late sample: lower the limit if it is late again while others complete."""
        allowed = self._allowed_latency
        elapsed, completed = now - self._measured_at, done - self._done
        if elapsed < allowed / 4:
            return
        if self._late and completed:
            if now - self._began > MAX_QUEUE_DELAY:
                self._overloaded_until = now + OVERLOAD_TTL
            lowest = self._useful_limit if now < self._overloaded_until else self._steady_queue
            in_time = min(self.limit, int(completed / elapsed * allowed))
            self.limit = min(max(lowest, in_time), self._max_limit)
        self._late = True
        self._measured_at, self._done = now, done
        self.sample_at = now + allowed / 2

    def is_full(self, load: int) -> bool:
        """Return whether to reject a request while `load` are pending, and count the rejection."""
        if load < self.limit:
            return False
        self.refused += 1
        if load >= self._steady_queue:
            self._overloaded_until = self._measured_at + OVERLOAD_TTL
        return True
