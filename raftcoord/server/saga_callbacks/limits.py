"""Limits on concurrent requests, which follow each participant's health.

A request takes one slot of each of these groups, in this order, and waits while one is full:

| group       | requests with the same                       | slots                             |
|-------------|----------------------------------------------|-----------------------------------|
| endpoint    | URL without its query, participant and phase | from 16 to half of the node's     |
| participant | origin and participant                       | from 64 to half of the node's     |
| receiver    | origin                                       | three quarters of the node's      |
| node        |                                              | `callbacks.concurrency`           |

A hanging participant thus leaves slots to the others, even if they share its host or URL, or if it
has ids in its paths. Several of them can still fill a group, so each group is a `SharedLimit`,
with a reserve for the transactions of other identities. A free slot goes to the waiting identity
that has the fewest.

The first two limits adapt like TCP's congestion window: they double per round trip while requests
wait (RFC 5681 §3.1), and decay while they are not used (RFC 7661). An idle group is deleted.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from functools import lru_cache, partial
from math import inf
from typing import Generic, NamedTuple, TypeVar

from raftcoord.server.flow.shared_limit import RESERVE_OF_FILES, SharedLimit
from raftcoord.server.flow.turn_queue import TurnQueue
from raftcoord.server.saga_callbacks.urls import CACHED_URLS, endpoint, receiver

MIN_PER_ENDPOINT = 16
MIN_PER_PARTICIPANT = 64
MAX_CONCURRENT = 2_048
"""Default for the node. It bounds memory: a request and its response can have 128 KiB each."""
PENALTY = 10
"""Slots that a sign of overload costs. A limit still grows if fewer than 1 in 11 requests fail."""
STARTS_PER_TURN = 32
"""Requests started per event-loop iteration, so that a backlog cannot delay Raft's heartbeats."""

T = TypeVar("T")


class Health(NamedTuple):
    """A participant's health as seen by one request. Durations are in seconds.

    Attributes:
        overloaded: there was no response, or one that signals overload.
        timeout: the request's time limit.
    """

    overloaded: bool
    latency: float
    timeout: float


class _GroupSpec(NamedTuple):
    name: Hashable
    lowest: int
    highest: int
    max_reserve: float = inf


@dataclass(slots=True, eq=False)
class Ticket(Generic[T]):
    """A request's claim to its slots.

    Attributes:
        identity: the identity that began its transaction; "" if there is none.
        held: the groups in which it has a slot, each with its number of used slots at that time.
    """

    request: T
    identity: str
    specs: tuple[_GroupSpec, ...]
    held: tuple[tuple["_Group[T]", int], ...] = ()

    @property
    def is_waiting(self) -> bool:
        return len(self.held) < len(self.specs)


class _Group(SharedLimit, Generic[T]):
    """Slots with one limit, and the requests that wait for them.

    Attributes:
        waiting: each identity's requests, first in, first out.
        base_latency: seconds that a response takes without a high concurrency.
        responded_at, overloaded_at: event-loop times of the latest response and sign of overload.
    """

    base_latency = 0.0
    responded_at = overloaded_at = float("-inf")

    def __init__(self, spec: _GroupSpec) -> None:
        super().__init__(spec.lowest, spec.max_reserve)
        self.spec = spec
        self.waiting: dict[str, deque[Ticket[T]]] = {}

    def next_admitted(self) -> Ticket[T] | None:
        """Remove and return the request that gets the next slot; None if none can get one."""
        identity = min(self.waiting, key=self.held_by, default=None)
        if identity is None or not self.admits(identity):
            return None
        queue = self.waiting.pop(identity)
        if len(queue) > 1:
            self.waiting[identity] = queue  # at the end, so that equal identities take turns
        return queue.popleft()

    def adapt(self, health: Health, concurrency: int, now: float) -> None:
        """Adjust the limit after a request that began as one of `concurrency`."""
        lowest, highest = self.spec.lowest, self.spec.highest
        if health.overloaded:
            self.overloaded_at = now
            self.limit = max(self.limit - PENALTY, lowest)
            return
        self.responded_at = now
        if concurrency <= lowest:
            self.base_latency = health.latency
        if self.waiting:
            self.limit = min(self.limit + self._growth(health), highest)
        elif self.limit > 2 * self.used:
            self.limit = max(self.limit - 1, lowest)

    def _growth(self, health: Health) -> float:
        """Return the slots that a response gains.

        A service with a fixed number of workers queues further requests, so its latency rises with
        the limit. Doubling would lengthen that queue until a whole round of requests times out.
        """
        if health.latency <= max(1.5 * self.base_latency, health.timeout / 4):
            return 1
        return 1 / 8 if health.latency <= health.timeout / 2 else 0


class RequestSlots(Generic[T]):
    """Slots of one leader.

    Args:
        start: called with a ticket once it has its slots. Call `release` when its request ends.
        total: slots of the node.
        per_url: fixed slots of a URL without its query, which replace those of its endpoints; 0
            for adaptive ones. They protect the participant, and so have no reserve.
    """

    def __init__(
        self, start: Callable[[Ticket[T]], None], total: int = MAX_CONCURRENT, per_url: int = 0
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._start = start
        self._per_url = per_url
        half = max(total // 2, per_url, 1)
        self._endpoint = (per_url, per_url, 0) if per_url else (min(MIN_PER_ENDPOINT, half), half)
        self._participant = (min(max(MIN_PER_PARTICIPANT, 4 * per_url), half), half)
        self._receiver = max(total * 3 // 4, half)
        self._node = _GroupSpec(None, total, total, RESERVE_OF_FILES)
        self._cached_specs = lru_cache(CACHED_URLS)(self._specs)
        self._groups: dict[Hashable, _Group[T]] = {}
        self._starts = TurnQueue(STARTS_PER_TURN)

    def acquire(
        self, request: T, url: str, participant: str, *, voting: bool, identity: str = ""
    ) -> Ticket[T]:
        """Start a request now, or queue it."""
        ticket = Ticket(request, identity, self._cached_specs(url, participant, voting=voting))
        self._advance(ticket)
        return ticket

    def release(self, ticket: Ticket[T], health: Health | None) -> None:
        """Pass the slots of a request on. `health` is None if nothing was sent."""
        if health is not None:
            now = self._loop.time()
            for group, concurrency in ticket.held[:2]:
                group.adapt(health, concurrency, now)
        for group, _ in reversed(ticket.held):
            group.release(ticket.identity)
            while (admitted := group.next_admitted()) is not None:
                self._advance(admitted)
            if not group.used:
                del self._groups[group.spec.name]

    def is_healthy(self, ticket: Ticket[T], seconds: float) -> bool:
        """Return whether a request's participant has responded lately, and without overload."""
        group, since = self._groups.get(ticket.specs[1].name), self._loop.time() - seconds
        return group is not None and group.overloaded_at < since <= group.responded_at

    def of_node(self) -> SharedLimit:
        """Return the node's slots as they are now."""
        return self._groups.get(self._node.name) or _Group(self._node)

    def close(self) -> None:
        """Drop the requests that are about to start. Release no slot afterwards."""
        self._starts.clear()

    def _specs(self, url: str, participant: str, *, voting: bool) -> tuple[_GroupSpec, ...]:
        path, origin = endpoint(url), receiver(url)
        return (
            _GroupSpec((path,) if self._per_url else (path, participant, voting), *self._endpoint),
            _GroupSpec((origin, participant), *self._participant),
            _GroupSpec(origin, self._receiver, self._receiver),
            self._node,
        )

    def _advance(self, ticket: Ticket[T]) -> None:
        for spec in ticket.specs[len(ticket.held) :]:
            group = self._groups.get(spec.name)
            if group is None:
                group = self._groups[spec.name] = _Group(spec)
            if not group.take(ticket.identity):
                group.waiting.setdefault(ticket.identity, deque()).append(ticket)
                return
            ticket.held += ((group, group.used),)
        self._starts.run(partial(self._start, ticket))
