"""Bounds on the lifetime of objects that begin and end once: sessions, shared grants, ownerships.

A lifetime has no gaps, so an object is certainly alive

- from the end of the first operation that observed it,
- to the invocation of the last such operation,
- and beyond that while its lease must be running, until the first attempt to end it.

A lease is counted from the invocation that requested it, minus the allowed clock error.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from chaos.checkers.common.clocks import ACCURATE_CLOCKS, Clocks
from chaos.history import FOREVER, Operation


@dataclass(slots=True)
class Lifetime:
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
    parent: Lifetime | None = None
    clocks: Clocks = ACCURATE_CLOCKS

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
            bounds.append(0 if since is None else self.clocks.earliest_expiry(since, shortest))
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
        proofs = list(self.alive) + [request for request, _ in self.leases if request.ok]
        first = min(self.alive, key=lambda item: item.end, default=None)
        return first, max(proofs, key=lambda item: item.begin, default=None)


def lost(lifetime: Lifetime) -> Iterator[Operation]:
    """Yield the operations that found the object absent while it was certainly alive."""
    first, last = lifetime.first(), lifetime.last()
    for item in lifetime.gone:
        if first <= item.begin and item.end <= last:
            yield item
