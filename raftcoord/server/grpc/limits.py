"""The limits on the concurrent calls of one connection.

Node's client opens a stream for each lease, and Java's one for each watch. At HTTP/2's limit on
streams, a client queues further calls without an error, even the Unlock that would free a stream.
A high fixed limit would move a burst of short calls from the client's queue into the node's memory.

So the limit that the client is told moves with the number of its long calls (RFC 9113 §5.1.2), and
stays about `SHORT_CALLS` above it. Long calls beyond their own limits are rejected.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from raftcoord.server.grpc.stream import CallFailed
from raftcoord.server.routes.etcd.wire import Code

SHORT_CALLS: Final = 512
WAITS: Final = "watch streams and waiting calls"
RENEWALS: Final = "keepalive streams"
LONG_CALLS: Final = {WAITS: 6_144, RENEWALS: 4_096}
"""The limit of each kind. They are separate, so that watches cannot keep a lease from renewal."""
STEP: Final = SHORT_CALLS // 4
"""Change in the number of long calls after which the client is told a new limit."""
MAX_STREAMS: Final = sum(LONG_CALLS.values()) + SHORT_CALLS + STEP
"""Streams that only a client which ignores its limit can exceed."""
CANCELLED_PER_TURN: Final = 512
"""Tasks of a departed client that end together. 6,144 would stall the node for 0.1 s."""


class CallLimits:
    """The long calls of one connection.

    Args:
        announce: tells the client its limit on streams.

    Attributes:
        rate_limited: queues the messages that wait for the rate limit, so that only one retries.
    """

    def __init__(self, announce: Callable[[int], None]) -> None:
        self.rate_limited = asyncio.Lock()
        self._announce = announce
        self._open: Counter[str] = Counter()
        self._announced_for = 0

    @contextmanager
    def long_call(self, kind: str, rejection: Code) -> Iterator[None]:
        """Count a call during the block. Raises CallFailed with `rejection` at the limit."""
        if self._open[kind] >= LONG_CALLS[kind]:
            text = f"this connection has reached its limit of {LONG_CALLS[kind]} {kind}"
            raise CallFailed(rejection, f"{text}; close some, or use a further connection")
        self._count(kind, 1)
        try:
            yield
        finally:
            self._count(kind, -1)

    def _count(self, kind: str, change: int) -> None:
        self._open[kind] += change
        total = self._open.total()
        if abs(total - self._announced_for) >= STEP:
            self._announced_for = total
            self._announce(total + SHORT_CALLS)
