"""The queue that decides which requests start.

A waiting request costs no time, and slows its caller down. A rejection costs almost half a write,
and its caller may be back at once: 2,000 such callers would leave a sixth of the time for work. So
excess requests wait, and a turn rejects only a few of those that have waited too long. Identities
take turns, and so do the connections of each.

Waiting fails if callers give up first. The oldest request then starts just as its caller leaves,
and a new connection costs three writes. Once a thousand callers have left, it is too late to react.
So the length has a limit, which follows what the callers do; see `_State`.

The limit rejects a request on arrival. After a wait, that costs half as much again, because the
request has left the processor's cache, and the garbage collector may have visited it.

Source: Nagle: On Packet Switches with Infinite Storage (RFC 970), for taking turns and for the
collapse of a queue whose wait exceeds its callers' patience.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable
from enum import Enum, auto
from math import inf
from typing import Final

from msgspec import Struct

from raftcoord.consensus.timing import Timing
from raftcoord.server.collector import allow_for_backlog

STARTS_PER_TURN: Final = 64
"""With 32, the fixed cost of a log entry or a read barrier lowers the throughput by a quarter."""
FEW: Final = STARTS_PER_TURN // 16
"""Overdue requests that a turn rejects, and callers that may leave in it without consequences.
At half a write each, these rejections take 3 % of a turn."""
SHORT_QUEUE: Final = STARTS_PER_TURN
"""The lowest limit, which still fills the next turn."""
LONG_QUEUE: Final = 1_024
"""Length up to which a long wait alone sets no limit."""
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


class _State(Enum):
    """How the queue's length is limited."""

    OPEN = auto()
    """No limit. The queue starts here, and returns when it has been empty for a long wait."""
    SHORT = auto()
    """The queue has become long, in count and in time, so the limit has dropped to `SHORT_QUEUE`.
    A rejection gains nothing if its caller sends again at once, or closes its connection. The limit
    then rises quickly, until all such callers are in the queue. Other rejections lower it again."""
    IMPATIENT = auto()
    """Many callers have given up, so the limit has dropped, and retries do not raise it. This state
    takes the place of `SHORT` until `IMPATIENT_FOR` has passed."""


class _Limit:
    """The limit on the queue's length. Each method handles one event.

    Attributes:
        length: number of waiting requests from which arrivals above their fair share are rejected.
    """

    def __init__(self) -> None:
        self._state, self.length = _State.OPEN, inf
        self._impatient_until = -inf

    def _become(self, state: _State, length: float) -> None:
        assert (state is _State.OPEN) == (length == inf)
        self._state, self.length = state, max(length, SHORT_QUEUE)

    def overload_ended(self) -> None:
        self._become(_State.OPEN, inf)

    def turn_served(self, now: float, is_long: bool) -> None:
        is_impatient = now < self._impatient_until
        if self._state is _State.OPEN and is_long:
            self._become(_State.IMPATIENT if is_impatient else _State.SHORT, SHORT_QUEUE)
        elif self._state is _State.IMPATIENT and not is_impatient:
            self._become(_State.SHORT, self.length)

    def arrival_rejected(self) -> None:
        # Without this, a few callers that retry at once would raise the limit for all.
        if self.length > SHORT_QUEUE and self._state is _State.SHORT:
            self.length -= 1

    def caller_returned(self) -> None:
        if self._state is _State.SHORT:
            self.length += STARTS_PER_TURN

    def callers_left(self, now: float, waiting: int) -> None:
        # The wait at this length has used up their patience. A quarter leaves time for the commit,
        # and for turns that rejections make longer.
        self._become(_State.IMPATIENT, min(self.length, waiting // 4))
        self._impatient_until = now + IMPATIENT_FOR


class StartQueue:
    """The requests without priority that wait at one node.

    Args:
        max_wait: seconds after which a request is overdue.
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
        self._max_wait = max_wait
        # By default 0.25 s, so that the queue reacts well before a caller's timeout of 1 s.
        self._long_wait = max_wait / 8
        # A queue above its limit rejects requests of this age. The margin over a long wait lets
        # retries raise the limit first. With twice that margin, the oldest requests start so late
        # that their callers leave before the commit, and their new connections delay the holders'.
        self._max_excess_wait = 1.5 * self._long_wait
        self._is_behind = is_behind
        self._arrivals = 0  # since a turn began with an empty queue
        self._turned_away = 0  # arrivals that this turn has rejected
        self._size = 0
        self._served_at = -inf  # when a turn last found waiting requests
        self._limit = _Limit()
        self._waiting: OrderedDict[str, OrderedDict[object, list[_Waiter]]] = OrderedDict()
        self._just_rejected: set[object] = set()  # connections
        self._departed: list[object] = []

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
        elif self.length >= (limit := self._limit.length):
            rounds = 1 + len(connections.get(connection, ()))
            if rounds * len(connections) * len(self._waiting) >= limit:  # above a fair share
                self._reject_arrival(connection)
                return None
        loop = self._loop
        if not self.length and loop.time() - self._served_at > self._long_wait:
            self._limit.overload_ended()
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
        self._limit.arrival_rejected()

    def heard_from(self, connection: object) -> bool:
        """Record a connection's input or end. Return whether it has just been rejected."""
        if connection not in self._just_rejected:
            return False
        self._just_rejected.remove(connection)
        self._turned_away -= 1  # other input passes that of retries, so starts need not yield
        self._limit.caller_returned()
        return True

    def abandoned(self, caller: object, waited: float) -> None:
        """Record that a caller has left after its request had waited for so many seconds."""
        if waited > self._long_wait and caller not in self._departed:
            self._departed.append(caller)
        if len(self._departed) >= STARTS_PER_TURN:
            self._departed.clear()
            self._limit.callers_left(self._loop.time(), self.length)

    def _begin_turn(self) -> None:
        if not self._waiting:
            if self._arrivals > STARTS_PER_TURN:
                allow_for_backlog(False)
            self._arrivals = 0
            return
        allow_for_backlog(not self._is_behind())  # slow entries may be building large rings
        loop = self._loop
        now = self._served_at = loop.time()
        is_long = self._serve(now) > self._long_wait and self.length > LONG_QUEUE
        self._limit.turn_served(now, is_long)
        del self._departed[:FEW]
        loop.call_soon(self._begin_turn)  # `admit` fails until then, so no request overtakes these

    def _serve(self, now: float) -> float:
        """Start and reject the requests of one turn. Return the longest of their waits."""
        # Rejections must keep up with arrivals, or else the input would wait, with its keepalives.
        # A turn parses eight times as many requests as it starts, so eight rejections displace one
        # start. An eighth of the starts remains, so that a flood cannot stop all work.
        starts = max(STARTS_PER_TURN - max(self._turned_away, 0) // 8, STARTS_PER_TURN // 8)
        starts = 1 if self._is_behind() else starts
        self._turned_away, rejected, longest = 0, 0, 0.0
        # Rejecting a long queue at once would delay the heartbeats, so that takes four turns.
        excess = min(self.length - self._limit.length, LONG_QUEUE // 4)
        while self._waiting and starts:
            waiter = self._pop()
            if waiter.may_start.cancelled():
                continue
            waited = now - waiter.since
            self.waits.add(waited)
            longest = waited if waited > longest else longest
            is_excess = rejected < excess and waited > self._max_excess_wait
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
