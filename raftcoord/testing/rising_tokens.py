"""Clusters whose fencing tokens exceed those of earlier tests, which a database remembers.

No cluster issues a token per microsecond, so the clock in microseconds outruns the tokens of
earlier runs. Between two tests, the wall clock is not enough: it may tick only every 16 ms
(Windows), and tests freeze it at any date. So a run reads it once, adds the time that has passed
since, and never starts a cluster below the previous cluster's last token.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from raftcoord.testing.cluster import MemoryCluster


class RisingTokens:
    """The source of one test run's clusters. Create it before the first test."""

    def __init__(self) -> None:
        # freezegun replaces this function in every module, but not in an instance.
        self._monotonic_ns = time.monotonic_ns
        self._offset_ns = time.time_ns() - self._monotonic_ns()
        self._last_token = 0

    @contextmanager
    def cluster(self) -> Iterator[MemoryCluster]:
        """Run a cluster whose tokens exceed those of all that have ended."""
        now = (self._offset_ns + self._monotonic_ns()) // 1000
        cluster = MemoryCluster(first_token=max(now, self._last_token + 1))
        try:
            yield cluster
        finally:
            cluster.close()
            self._last_token = cluster._server.machine.founding.last_token
