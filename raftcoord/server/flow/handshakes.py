"""The share of each turn of the event loop that TLS handshakes get.

A handshake takes 1 to 5 ms, depending on its key exchange and the certificate, and many times as
long on a node with a fraction of a core. No fixed number per turn suits all nodes. A high one
delays renewals and heartbeats while a crowd connects. A low one starves the holders that renew with
curl, because a busy node has few turns. So the number follows from two measured times, that of a
turn and that of a handshake.

The `Pacer` cannot do this: the event loop computes a handshake in its own callback, some turns
after it was allowed. `SSLContext.sslobject_class` lets this file measure that callback's work.
"""

import asyncio
import ssl
import time
from collections import deque
from collections.abc import Callable
from typing import Final

from raftcoord.server.flow.pacing import BUDGET

SHARE: Final = 0.25
"""Part of a long turn. Renewals can take two thirds of a leader's time."""
LONGEST: Final = 0.03
"""Most seconds of handshakes in one turn."""
WEIGHT: Final = 0.1
"""Weight of the latest handshake in the mean."""


class HandshakeQueue:
    """Queue of the connections whose handshake could begin, in order of arrival.

    Args:
        now: monotonic clock in seconds, which must advance within a turn. uvloop's does not.

    Attributes:
        mean: seconds that the recent successful handshakes have taken to compute.
    """

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self.mean = BUDGET
        self._now = now
        self._waiting: deque[tuple[asyncio.Future[bool], Callable[[], bool]]] = deque()
        self._is_scheduled = False
        self._timed_object = _timed_object(now, self._record)

    def __len__(self) -> int:
        return len(self._waiting)

    def measure(self, context: ssl.SSLContext) -> None:
        """Include the handshakes of this context in the mean."""
        context.sslobject_class = self._timed_object

    def _record(self, seconds: float) -> None:
        # A single pause of the process must not slow the next hundred handshakes.
        self.mean += WEIGHT * (min(seconds, LONGEST) - self.mean)

    async def turn(self, has_left: Callable[[], bool]) -> bool:
        """Wait until a handshake may begin. Return False if its client has left by then."""
        future: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._waiting.append((future, has_left))
        self._schedule()
        return await future

    def _schedule(self) -> None:
        if self._waiting and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._allow, self._now())

    def _allow(self, scheduled_at: float) -> None:
        """Allow the handshakes of one turn, and at least one."""
        self._is_scheduled = False
        turn = self._now() - scheduled_at
        seconds = min(max(SHARE * turn, BUDGET), LONGEST)
        count = max(round(seconds / self.mean), 1)
        while count and self._waiting:
            future, has_left = self._waiting.popleft()
            if future.done():
                continue
            is_wanted = not has_left()
            future.set_result(is_wanted)
            count -= is_wanted
        self._schedule()


def _timed_object(now: Callable[[], float], record: Callable[[float], None]) -> type[ssl.SSLObject]:
    """Return a class of TLS connections that `record` the seconds of a successful handshake."""

    class TimedObject(ssl.SSLObject):
        _seconds = 0.0

        def do_handshake(self) -> None:
            began = now()
            try:
                super().do_handshake()  # raises SSLWantReadError until its last step
            finally:
                self._seconds += now() - began
            record(self._seconds)

    return TimedObject
