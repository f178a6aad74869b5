"""Reference model of one lock's FIFO queue.

A client that waits for several locks at once has one `Waiter`, which is in all their queues.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from raftcoord.commands import AcquireLock, AcquireLocks, SimpleLock
from raftcoord.machine.events import RequestId

ALL_PERMITS = 10**9
"""Permit count that models a plain lock: an exclusive holder takes all, a shared holder one."""

Holder = tuple[int | None, str, str]
"""Session, identity, owner."""


class AcquireOptions(NamedTuple):
    """The permits and durations (ms) that an acquire requests."""

    permits: int
    limit: int
    ttl: int | None
    delay: int
    at_least: int
    at_most: int | None

    @staticmethod
    def of(command: AcquireLock | AcquireLocks | SimpleLock) -> AcquireOptions:
        """Extract the options from a command."""
        if isinstance(command, SimpleLock):
            return AcquireOptions(ALL_PERMITS, ALL_PERMITS, command.expire, 0, 0, None)
        if isinstance(command, AcquireLocks):
            command = command.single(command.names[0])
        permits, limit = command.permits or 1, command.limit
        if limit is None:
            permits, limit = 1 if command.mode == "shared" else ALL_PERMITS, ALL_PERMITS
        times = (command.ttl, command.delay, command.hold_at_least, command.max_hold)
        return AcquireOptions(permits, limit, *times)


class Waiter:
    """One holder's place in the queue.

    Attributes:
        names: the locks it waits for.
        together: whether it needs all of them at once.
        asked: the requests that share this place, in arrival order.
    """

    __slots__ = ("asked", "holder", "names", "options", "together")

    def __init__(
        self, holder: Holder, options: AcquireOptions, names: tuple[str, ...], *, together: bool
    ) -> None:
        self.holder = holder
        self.options = options
        self.names = names
        self.together = together
        self.asked: list[RequestId] = []


class Queue:
    """The waiters of one lock, in arrival order."""

    def __init__(self) -> None:
        self._places: list[Waiter] = []

    def __len__(self) -> int:
        return len(self._places)

    def head(self) -> Waiter | None:
        return self._places[0] if self._places else None

    def holders(self) -> Iterator[Holder]:
        return (place.holder for place in self._places)

    def place(self, request: RequestId) -> Waiter | None:
        """Return the waiter to which the request belongs."""
        for place in self._places:
            if request in place.asked:
                return place
        return None

    def own(self, holder: Holder, over: set[RequestId]) -> Waiter | None:
        """Return the holder's waiter, unless all its requests are in `over`."""
        for place in self._places:
            if place.holder == holder and not over.issuperset(place.asked):
                return place
        return None

    def before(self, place: Waiter | None) -> list[Waiter]:
        """Return the waiters ahead of `place`, or all if it is None."""
        return self._places[: None if place is None else self._places.index(place)]

    def append(self, place: Waiter) -> None:
        self._places.append(place)

    def remove(self, place: Waiter) -> None:
        """Remove the waiter if it is still queued."""
        if place in self._places:
            self._places.remove(place)
