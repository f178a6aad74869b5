"""The queue that decides which requests start.

A waiting request costs no time, and slows its caller down. A rejection costs almost half a write,
and its caller may be back at once: 2,000 such callers would leave a sixth of the time for work. So
excess requests wait, and a turn rejects only a few of those that have waited too long. Identities
take turns, and so do the connections of each.

Waiting fails if callers give up first. The oldest request then starts just as its caller leaves,
and a new connection costs three writes. Once a thousand callers have left, it is too late to react.
So the length has a limit, which follows what the callers do:

- If the queue is long, in count and in time, the limit drops to `SHORT_QUEUE`.
- A rejection has gained nothing if its caller sends again at once, or closes its connection. The
  limit then rises quickly, until all such callers are in the queue.
- If many callers give up, the limit drops to a quarter of the length, and stays there for a while.

The limit rejects a request on arrival. After a wait, that costs half as much again, because the
request has left the processor's cache, and the garbage collector has visited it.

Source: Nagle: On Packet Switches with Infinite Storage (RFC 970), for taking turns and for the
collapse of a queue whose wait exceeds its callers' patience.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable
from math import inf
from typing import Final

from msgspec import Struct

from raftcoord.consensus.timing import Timing

STARTS_PER_TURN: Final = 64
"""With 32, the fixed cost of a log entry or a read barrier lowers the throughput by a quarter."""
FEW: Final = STARTS_PER_TURN // 16
"""Overdue requests that a turn rejects, and callers that may leave in it without consequences."""
SHORT_QUEUE: Final = STARTS_PER_TURN
LONG_QUEUE: Final = 1_024
RETRY_AFTER: Final = 0.25
"""Seconds that a rejected caller is asked to wait."""
IMPATIENT_FOR: Final = 15.0
"""Seconds after which the queue tries again whether callers wait."""
CAPACITY: Final = 64 << 20
"""Bytes of waiting requests from which only an identity without any may add one."""
REQUEST_BYTES: Final = 4 << 10
"""Bytes of a request besides its target and body. They limit the queue to 16,384 requests."""


class _Waiter(Struct, gc=False):
    since: float
    size: int
    may_start: asyncio.Future[bool]


class StartQueue:
    """The requests without priority that wait at one node.

    Args:
        max_wait: seconds after which a request is overdue. An eighth of that is a long wait.
        is_behind: returns whether the work of earlier requests piles up.

    Attributes:
        length: number of waiting requests.
        waits: how long requests have waited, if they had to.
        rejected: rejected requests by kind; the caller of `enter` counts them.
    """

    def __init__(
        self, max_wait: float = inf, is_behind: Callable[[], bool] = lambda: False
    ) -> None:
        self.length = 0
        self.waits = Timing()
        self.rejected: Counter[str] = Counter()
        self._max_wait, self._long_wait = max_wait, max_wait / 8
        self._is_behind = is_behind
        self._arrivals = 0  # since a turn began with an empty queue
        self._turned_away = 0  # arrivals that this turn has rejected
        self._size = 0
        self._served_at = -inf  # when a turn last found waiting requests
        self._limit = inf
        self._waiting: OrderedDict[str, OrderedDict[object, list[_Waiter]]] = OrderedDict()
        self._just_rejected: set[object] = set()  # connections
        self._departed: list[object] = []
        self._impatient_until: float | None = None

    def admit(self) -> bool:
        """Return whether a request may start without waiting, and count it."""
        if not self._arrivals:
            self._loop = asyncio.get_running_loop()
            self._loop.call_soon(self._begin_turn)
        self._arrivals += 1
        return self._arrivals <= STARTS_PER_TURN

    def enter(self, identity: str, connection: object, size: int) -> asyncio.Future[bool] | None:
        """Queue a request that `admit` has just held back.

        Args:
            size: bytes of its target and body.

        Returns:
            A future that tells whether it may start; None if it must be rejected now.
        """
        assert self._arrivals, "no turn is scheduled"
        if self._just_rejected:
            self.heard_from(connection)
        connections = self._waiting.get(identity)
        if connections is None:
            connections = self._waiting[identity] = OrderedDict()
        elif self._size >= CAPACITY:
            return None
        elif self.length >= self._limit:
            rounds = 1 + len(connections.get(connection, ()))
            if rounds * len(connections) * len(self._waiting) >= self._limit:  # above a fair share
                self._reject_arrival(connection)
                return None
        loop = self._loop
        if not self.length and loop.time() - self._served_at > self._long_wait:
            self._limit = inf  # the overload has ended
        waiter = _Waiter(loop.time(), REQUEST_BYTES + size, loop.create_future())
        connections.setdefault(connection, []).append(waiter)
        self.length += 1
        self._size += waiter.size
        return waiter.may_start

    def _reject_arrival(self, connection: object) -> None:
        if not self._just_rejected:
            self._loop.call_later(RETRY_AFTER, self._just_rejected.clear)
        self._just_rejected.add(connection)
        self._turned_away += 1
        if self._impatient_until is None:  # a few callers that retry at once must not raise it
            self._limit = max(self._limit - 1, SHORT_QUEUE)

    def heard_from(self, connection: object) -> bool:
        """Record a connection's input or end. Return whether it has just been rejected."""
        if connection not in self._just_rejected:
            return False
        self._just_rejected.remove(connection)
        self._turned_away -= 1  # other input passes that of retries, so starts need not yield
        if self._impatient_until is None:
            self._limit += STARTS_PER_TURN
        return True

    def abandoned(self, caller: object, waited: float) -> None:
        """Record that a caller has left after its request had waited for so many seconds."""
        if waited > self._long_wait and caller not in self._departed:
            self._departed.append(caller)
        if len(self._departed) >= STARTS_PER_TURN:
            self._departed.clear()
            self._limit = max(min(self._limit, self.length // 4), SHORT_QUEUE)
            self._impatient_until = self._loop.time() + IMPATIENT_FOR

    def _begin_turn(self) -> None:
        if not self._waiting:
            self._arrivals = 0
            return
        loop = self._loop
        now = self._served_at = loop.time()
        if self._impatient_until is not None and now >= self._impatient_until:
            self._impatient_until = None
        if self._serve(now) > self._long_wait and self.length > LONG_QUEUE and self._limit == inf:
            self._limit = SHORT_QUEUE
        del self._departed[:FEW]
        loop.call_soon(self._begin_turn)  # `admit` fails until then, so no request overtakes these

    def _serve(self, now: float) -> float:
        """Start and reject the requests of one turn. Return the longest of their waits."""
        # Rejections must keep up with arrivals, or else the input would wait, with its keepalives.
        starts = max(STARTS_PER_TURN - max(self._turned_away, 0) // 8, STARTS_PER_TURN // 8)
        starts = 1 if self._is_behind() else starts
        self._turned_away, rejected, longest = 0, 0, 0.0
        excess = min(self.length - self._limit, LONG_QUEUE // 4)
        while self._waiting and starts:
            waiter = self._pop()
            if waiter.may_start.cancelled():
                continue
            waited = now - waiter.since
            self.waits.add(waited)
            longest = waited if waited > longest else longest
            is_excess = rejected < excess and waited > 2 * self._long_wait
            if is_excess or (waited > self._max_wait and rejected < FEW):
                rejected += 1
                waiter.may_start.set_result(False)
            else:
                starts -= 1
                waiter.may_start.set_result(True)
        return longest

    def _pop(self) -> _Waiter:
        """Remove the next request, and move its connection and its identity to the end."""
        identity = next(iter(self._waiting))
        connections = self._waiting[identity]
        connection, waiters = connections.popitem(last=False)
        waiter = waiters.pop(0)
        if waiters:
            connections[connection] = waiters
        if connections:
            self._waiting.move_to_end(identity)
        else:
            del self._waiting[identity]
        self.length -= 1
        self._size -= waiter.size
        return waiter
