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

from chaos.checkers.common.cache import per_history
from chaos.checkers.common.clocks import ACCURATE_CLOCKS, Clocks, clocks_of
from chaos.checkers.common.responses import session_of
from chaos.checkers.violation import first_of
from chaos.history import FOREVER, History, Operation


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
        return first_of(self.alive), max(proofs, key=lambda item: item.begin, default=None)


def lost(lifetime: Lifetime) -> Iterator[Operation]:
    """Yield the operations that found the object absent while it was certainly alive."""
    first, last = lifetime.first(), lifetime.last()
    for item in lifetime.gone:
        if first <= item.begin and item.end <= last:
            yield item


def overlaps(lifetimes: list[Lifetime]) -> Iterator[tuple[Lifetime, Lifetime]]:
    """Yield pairs of lifetimes that certainly overlap."""
    longest: Lifetime | None = None
    until = 0
    for lifetime in sorted(lifetimes, key=Lifetime.first):
        if longest is not None and lifetime.first() < min(until, lifetime.last()):
            yield longest, lifetime
        if lifetime.alive and lifetime.last() > until:
            longest, until = lifetime, lifetime.last()


@per_history
def session_lifetimes(history: History) -> dict[int, Lifetime]:
    """Return the lifetime of each session with an acknowledged open.

    Any successful request that names a session proves it alive; `session-gone` proves it ended.
    """
    lifetimes: dict[int, Lifetime] = {}
    lengths: dict[int, float] = {}
    clocks = clocks_of(history)
    for item in history.of("session.open"):
        session = session_of(item)
        if item.ok and session is not None:
            lifetime = lifetimes.setdefault(session, Lifetime(f"session {session}", clocks=clocks))
            lifetime.alive.append(item)
            lengths[session] = float(item.arguments["ttl"])
            lifetime.leases.append((item, lengths[session]))
    for item in history.operations:
        session = session_of(item)
        if session in lifetimes and item.kind != "session.open":
            _record_session_use(lifetimes[session], item, lengths[session])
    return lifetimes


def _record_session_use(lifetime: Lifetime, item: Operation, length: float) -> None:
    if item.ok:
        lifetime.alive.append(item)
    elif item.slug in ("unknown-session", "session-gone"):
        lifetime.gone.append(item)
    if item.kind == "session.keepalive":
        lifetime.leases.append((item, length))
    if item.kind == "session.close":
        if item.ok:
            lifetime.gone.append(item)
        if item.may_have_run:
            lifetime.enders.append(item)


class SessionEnds:
    """Earliest and latest end of each session, and thus of everything it holds."""

    def __init__(self, history: History) -> None:
        self._earliest: dict[int, int] = {}
        self._gone: dict[int, int] = {}
        self._closed: dict[int, int] = {}
        for session, lifetime in session_lifetimes(history).items():
            self._earliest[session] = lifetime.last()
            self._gone[session] = min((item.end for item in lifetime.gone), default=FOREVER)
            closes = (
                item.end for item in lifetime.gone if item.kind == "session.close" and item.ok
            )
            self._closed[session] = min(closes, default=FOREVER)

    def earliest(self, session: int | None) -> int:
        """Return the session's earliest end; `FOREVER` for None."""
        return FOREVER if session is None else self._earliest.get(session, 0)

    def gone(self, session: int | None) -> int:
        """Return the time by which the session had certainly ended."""
        return FOREVER if session is None else self._gone.get(session, FOREVER)

    def closed(self, session: int | None) -> int:
        """Return the time by which it had been closed and its resources released."""
        return FOREVER if session is None else self._closed.get(session, FOREVER)


session_ends = per_history(SessionEnds)
