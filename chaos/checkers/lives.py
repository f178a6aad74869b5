"""Bounds on the lifetime of objects that begin and end once: grants, sessions, memberships.

A lifetime has no gaps, so an object is certainly alive

- from the end of the first operation that observed it,
- to the invocation of the last such operation,
- and beyond that while its lease must be running, until the first attempt to end it.

A lease is counted from the invocation that requested it, minus the allowed clock error.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from chaos.checkers.clocks import TRUE_CLOCKS, Clocks
from chaos.checkers.violation import first_of
from chaos.history import FOREVER, Operation


@dataclass(slots=True)
class Life:
    """Evidence about one object's lifetime.

    Args:
        name: description for messages.
        alive: operations that observed the object.
        gone: operations that found it absent.
        enders: requests that may have ended it, acknowledged or not.
        leases: requests that may have set or renewed the lease, with its seconds.
        parent: the lifetime that bounds this one, such as a grant's session.
        clocks: clock errors of the history.
    """

    name: str
    alive: list[Operation] = field(default_factory=list)
    gone: list[Operation] = field(default_factory=list)
    enders: list[Operation] = field(default_factory=list)
    leases: list[tuple[Operation, float]] = field(default_factory=list)
    parent: Life | None = None
    clocks: Clocks = TRUE_CLOCKS

    def first(self) -> int:
        """Return the time by which the object certainly existed."""
        return min((item.end for item in self.alive), default=FOREVER)

    def leased_until(self) -> int:
        """Return the earliest expiry, or 0 if no lease was acknowledged.

        The shortest lease counts: renewals may differ in length, and one with an unknown outcome
        may have been applied last.
        """
        bounds = [self.parent.last()] if self.parent is not None else []
        if self.leases:
            acknowledged = [request.begin for request, _ in self.leases if request.ok]
            shortest = min(seconds for _, seconds in self.leases)
            since = max(acknowledged, default=None)
            bounds.append(0 if since is None else self.clocks.surely_until(since, shortest))
        return min(bounds, default=0)

    def last(self) -> int:
        """Return the time until which it certainly existed, or 0 if never observed."""
        if not self.alive:
            return 0
        met = max(item.begin for item in self.alive)
        tried = min((item.begin for item in self.enders), default=FOREVER)
        return max(met, min(self.leased_until(), tried))

    def witness(self) -> tuple[Operation | None, Operation | None]:
        """Return the operations that determine `first` and `last`."""
        behind = list(self.alive) + [request for request, _ in self.leases if request.ok]
        return first_of(self.alive), max(behind, key=lambda item: item.begin, default=None)


def lost(life: Life) -> Iterator[Operation]:
    """Yield the operations that found the object absent while it was certainly alive."""
    first, last = life.first(), life.last()
    for item in life.gone:
        if first <= item.begin and item.end <= last:
            yield item


def overlaps(lives: list[Life]) -> Iterator[tuple[Life, Life]]:
    """Yield pairs of lifetimes that certainly overlap."""
    longest: Life | None = None
    until = 0
    for life in sorted(lives, key=Life.first):
        if longest is not None and life.first() < min(until, life.last()):
            yield longest, life
        if life.alive and life.last() > until:
            longest, until = life, life.last()
