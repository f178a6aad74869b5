"""Request counts and latencies by route and status."""

import time
from collections import defaultdict
from collections.abc import Callable
from math import inf

from raftcoord.consensus.timing import Timing
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.route import Route

OnUnusual = Callable[[Request, Response, float], None]
"""Callback for a slow or failed request; the last argument is its duration in seconds."""


class RequestMetrics:
    """Latency histograms of this node's requests.

    Recording costs 0.75 µs of about 115 µs per request, measured on a busy machine.

    Args:
        now: monotonic clock in seconds.

    Attributes:
        timings: histograms by route and status. The route is None for unknown paths.
        unusual: called for requests that exceed `slow` seconds or fail with 5xx; see `request_log`.
    """

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self.now = now
        self.timings: defaultdict[tuple[Route | None, int], Timing] = defaultdict(Timing)
        self.slow = inf
        self.unusual: OnUnusual = lambda *_: None

    def answered(self, request: Request, response: Response) -> None:
        """Record a completed request."""
        status = response.status
        took = self.now() - request.began
        self.timings[request.route, status].add(took)
        if took > self.slow or status >= 500:
            self.unusual(request, response, took)
