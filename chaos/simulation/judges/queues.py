"""The queue of one lock by the judges' own books: places of holders, in the order of coming.

Who waits for several locks at once has one place, which stands in the queues of all of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from raftcoord.commands import AcquireLock, AcquireLocks, SimpleLock
from raftcoord.machine.events import RequestId

ALONE = 10**9
"""Permits of a lock that is no semaphore, as the judges count: one for each who shares it."""

Holder = tuple[int | None, str, str]
"""Session, identity, owner."""


class Wish(NamedTuple):
    """How somebody wants a lock: what he takes of it, and his times in ms."""

    permits: int
    limit: int
    ttl: int | None
    delay: int
    at_least: int
    at_most: int | None

    @staticmethod
    def of(command: AcquireLock | AcquireLocks | SimpleLock) -> Wish:
        """What the command says."""
        if isinstance(command, SimpleLock):
            return Wish(ALONE, ALONE, command.expire, 0, 0, None)
        if isinstance(command, AcquireLocks):
            command = command.single(command.names[0])
        permits, limit = command.permits or 1, command.limit
        if limit is None:
            permits, limit = 1 if command.mode == "shared" else ALONE, ALONE
        times = (command.ttl, command.delay, command.hold_at_least, command.max_hold)
        return Wish(permits, limit, *times)


class Place:
    """A holder's place.

    Args:
        names: the locks that are waited for. together: all at once, or none.

    `asked`: the requests that wait there, in the order of coming.
    """

    __slots__ = ("asked", "holder", "names", "together", "wish")

    def __init__(
        self, holder: Holder, wish: Wish, names: tuple[str, ...], *, together: bool
    ) -> None:
        self.holder = holder
        self.wish = wish
        self.names = names
        self.together = together
        self.asked: list[RequestId] = []


class Queue:
    """The places."""

    def __init__(self) -> None:
        self._places: list[Place] = []

    def __len__(self) -> int:
        return len(self._places)

    def head(self) -> Place | None:
        """The first place."""
        return self._places[0] if self._places else None

    def holders(self) -> Iterator[Holder]:
        """Who waits, in order."""
        return (place.holder for place in self._places)

    def place(self, request: RequestId) -> Place | None:
        """Where the request waits."""
        for place in self._places:
            if request in place.asked:
                return place
        return None

    def own(self, holder: Holder, over: set[RequestId]) -> Place | None:
        """The holder's place, where not all that wait there are over."""
        for place in self._places:
            if place.holder == holder and not over.issuperset(place.asked):
                return place
        return None

    def before(self, place: Place | None) -> list[Place]:
        """The places in front of this one; all where it is None."""
        return self._places[: None if place is None else self._places.index(place)]

    def append(self, place: Place) -> None:
        """It stands at the end."""
        self._places.append(place)

    def remove(self, place: Place) -> None:
        """It is gone, where it stood here still."""
        if place in self._places:
            self._places.remove(place)
