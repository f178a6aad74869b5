"""Reference model of waiting for locks: first in, first out.

A client that waits for several locks at once has one `Waiter`, which is in all their queues. A
holder of one of those locks may overtake it, because the two would otherwise deadlock.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from chaos.simulation.judges.base import LEASES, ONE_HOLDER
from chaos.simulation.judges.models.deadlines import DeadlineModel
from chaos.simulation.judges.models.model import Entry, request_of
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.violation import Violation
from raftcoord.commands import AcquireLock, AcquireLocks, CancelAcquire, CancelWait, SimpleLock
from raftcoord.errors import Forbidden, LockHeld, SessionGone, Unauthenticated, WaitCancelled
from raftcoord.machine.events import RequestId, WaitEnded

ALL_PERMITS = 10**9
"""Permit count that models a plain lock: an exclusive holder takes all, a shared holder one."""


class Holder(NamedTuple):
    """A client as locks know it. Its identity counts only if it has no session."""

    session: int | None
    identity: str
    owner: str

    @staticmethod
    def of(entry: Entry, session: int | None, owner: str) -> Holder:
        """Return the sender of the entry's command."""
        return Holder(session, entry.envelope.identity if session is None else "", owner)


class Acquire(NamedTuple):
    """The locks and options of an acquire, in any protocol; durations in ms."""

    names: tuple[str, ...]
    holder: Holder
    ttl: int | None
    permits: int = ALL_PERMITS
    limit: int = ALL_PERMITS
    delay: int = 0
    at_least: int = 0
    at_most: int | None = None
    wait: int = 0
    reentrant: bool = False

    @staticmethod
    def of(entry: Entry) -> Acquire | None:
        """Return the entry's command, or None if it is no acquire."""
        command = entry.command
        if isinstance(command, SimpleLock):
            return Acquire((command.key,), Holder.of(entry, None, command.value), command.expire)
        if isinstance(command, AcquireLocks):
            names, command = command.names, command.single("")
        elif isinstance(command, AcquireLock):
            names = (command.name,)
        else:
            return None
        permits, limit = command.permits or 1, command.limit
        if limit is None:
            permits, limit = 1 if command.mode == "shared" else ALL_PERMITS, ALL_PERMITS
        holder = Holder.of(entry, command.session, command.owner)
        times = (command.delay, command.hold_at_least, command.max_hold, command.wait)
        return Acquire(names, holder, command.ttl, permits, limit, *times, command.reentrant)


@dataclass(eq=False)
class Waiter:
    """One holder's place in the queues, and the requests that share it, in arrival order."""

    acquire: Acquire
    requests: list[RequestId] = field(default_factory=list)


class Queues:
    """The waiters of all locks, as part of `LockModel`.

    Args:
        holds: returns whether a holder has a valid grant of a lock.

    Attributes:
        by_lock: lock → its waiters in arrival order, for the locks that have any.
        by_request: the waiter of each waiting request.
    """

    def __init__(
        self, deadlines: DeadlineModel, sessions: SessionModel, holds: Callable[[Holder, str], bool]
    ) -> None:
        self._deadlines = deadlines
        self._sessions = sessions
        self._holds = holds
        self.by_lock: dict[str, list[Waiter]] = {}
        self.by_request: dict[RequestId, Waiter] = {}

    def live(self, name: str, ahead_of: Waiter | None = None) -> list[Waiter]:
        """Return a lock's waiters, without those that have expired but are not collected yet."""
        queue = self.by_lock.get(name, [])
        return [
            waiter
            for waiter in queue[: None if ahead_of is None else queue.index(ahead_of)]
            if not self._sessions.is_gone(waiter.acquire.holder.session)
            and any(self._deadlines.is_pending(_deadline(one)) for one in waiter.requests)
        ]

    def join(self, acquire: Acquire, request: RequestId, ends: int) -> None:
        """Add a request to its holder's waiter, or to a new one at the tail."""
        own = [one for one in self.live(acquire.names[0]) if one.acquire.holder == acquire.holder]
        waiter = self.by_request[request] = own[0] if own else Waiter(acquire)
        for name in () if own else acquire.names:
            self.by_lock.setdefault(name, []).append(waiter)
        waiter.requests.append(request)
        self._deadlines.set(_deadline(request), ends)

    def check_turn(self, name: str, holder: Holder, waiter: Waiter | None) -> None:
        """Check that a grant overtakes no waiter. `waiter` is None if the holder did not wait."""
        for other in self.live(name, waiter):
            names = other.acquire.names
            if not any(self._holds(holder, one) for one in names if len(names) > 1):
                text = f"{name} is granted to {holder.owner} ahead of {other.acquire.holder.owner}"
                raise Violation(ONE_HOLDER, text)

    def serve(self, requests: tuple[RequestId, ...]) -> None:
        """Remove a waiter that has all its locks, and check the requests that get the grant."""
        waiter = self.by_request[requests[0]]
        text = f"{', '.join(waiter.acquire.names)} is granted to {requests}"
        if tuple(waiter.requests) != requests:
            raise Violation(ONE_HOLDER, f"{text}, not to all joined requests")
        for request in requests:
            if not self._deadlines.is_pending(_deadline(request)):
                raise Violation(LEASES, f"{text} after the wait expired")
            self._remove(request)

    def end(self, entry: Entry, name: str, data: WaitEnded) -> tuple[str, ...]:
        """Remove requests that stopped waiting, and check the cause. Return their locks."""
        names: tuple[str, ...] = ()
        for request in data.requests:
            waiter = self.by_request.get(request)
            if waiter is None or name not in waiter.acquire.names:
                raise Violation(ONE_HOLDER, f"{request} stops waiting for {name}, but did not wait")
            if isinstance(data.error, LockHeld):
                self._deadlines.fire(_deadline(request))
            elif not self._may_end(entry, waiter.acquire.holder, request, data.error):
                text = f"{request} stops waiting for {name} with {data.error!r}, without a cause"
                raise Violation(LEASES, text)
            self._remove(request)
            names += waiter.acquire.names
        return names

    def _may_end(self, entry: Entry, holder: Holder, request: RequestId, error: Exception) -> bool:
        command = entry.command
        if isinstance(error, SessionGone):
            return self._sessions.is_gone(holder.session)
        if isinstance(error, WaitCancelled) and isinstance(command, CancelWait):
            return holder == Holder.of(entry, command.session, command.owner)
        if isinstance(error, WaitCancelled) and isinstance(command, CancelAcquire):
            return request == request_of(command)
        return isinstance(error, Forbidden | Unauthenticated)  # checked by the access model

    def _remove(self, request: RequestId) -> None:
        self._deadlines.drop(_deadline(request))
        waiter = self.by_request.pop(request)
        waiter.requests.remove(request)
        for name in () if waiter.requests else waiter.acquire.names:
            self.by_lock[name].remove(waiter)
            if not self.by_lock[name]:
                del self.by_lock[name]


def _deadline(request: RequestId) -> str:
    return f"the wait of request {request.gateway}/{request.boot}/{request.seq}"
