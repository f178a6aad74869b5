"""Reference model of lock waiting: first in, first out.

There is one exception. A client waiting for several locks may be overtaken by a holder of one of
them, because the two would otherwise deadlock.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from chaos.simulation.judges.applied_log import Entry
from chaos.simulation.judges.models.deadlines import LEASES, DeadlineModel
from chaos.simulation.judges.models.queues import AcquireOptions, Holder, Queue, Waiter
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    AcquireLock,
    AcquireLocks,
    AllGranted,
    CancelAcquire,
    CancelWait,
    Envelope,
    bounds,
)
from raftcoord.errors import (
    Forbidden,
    LockHeld,
    SessionGone,
    Unauthenticated,
    WaitCancelled,
)
from raftcoord.machine.events import AllLocksGranted, LockGranted, RequestId, WaitEnded

ONE_HOLDER = "one holder"


class WaitQueues:
    """The queues of all locks.

    Args:
        holds: returns whether a holder has a lock at a given cluster time.

    Attributes:
        touched: the locks with queue changes since the caller last cleared it.
    """

    def __init__(
        self, due: DeadlineModel, sessions: SessionModel, holds: Callable[[Holder, str, int], bool]
    ) -> None:
        self.touched: dict[str, None] = {}
        self._due = due
        self._sessions = sessions
        self._holds = holds
        self._queues: dict[str, Queue] = {}
        self._served: dict[Waiter, set[str]] = {}

    def queue(self, name: str) -> Queue:
        """Return a lock's queue, which may be empty."""
        return self._queues.get(name) or Queue()

    def tidy(self, name: str) -> None:
        """Delete the lock's queue if it is empty."""
        if name in self._queues and not len(self._queues[name]):
            del self._queues[name]

    def gone(self, sessions: set[int]) -> str | None:
        """Return a lock for which one of these sessions waits, if any."""
        for name, queue in self._queues.items():
            if any(holder[0] in sessions for holder in queue.holders()):
                return name
        return None

    # Joining and leaving.

    def join(self, entry: Entry, command: AcquireLock | AcquireLocks) -> None:
        """Add the request to its holder's existing waiter, or to a new one at the tail."""
        envelope = entry.envelope
        assert envelope is not None
        together = isinstance(command, AcquireLocks)
        names = command.names if isinstance(command, AcquireLocks) else (command.name,)
        over = {
            request
            for event in entry.events
            if event.kind == "lock.wait-ended"
            for request in event.data.requests
        }
        holder = (command.session, envelope.identity, command.owner)
        queues = [self._queues.setdefault(name, Queue()) for name in names]
        place = queues[0].own(holder, over)
        if place is None:
            place = Waiter(holder, AcquireOptions.of(command), names, together=together)
            for queue in queues:
                queue.append(place)
        request = request_of(envelope)
        place.asked.append(request)
        self._due.set(_key(place, request), entry.now + min(command.wait, bounds.WAIT))
        self._touch(place)

    def end(self, entry: Entry, name: str, data: WaitEnded) -> None:
        """Remove requests that stopped waiting, and check the cause."""
        for request in data.requests:
            place = self.queue(name).place(request)
            if place is None:
                text = f"entry {entry.number} ends the wait of {request} for {name}"
                raise Violation(ONE_HOLDER, f"{text}: it did not wait")
            if isinstance(data.error, LockHeld):
                self._due.over(entry, _key(place, request))
            elif not self._may_end(entry, place, request, data.error):
                text = f"entry {entry.number} ends the wait of {request} for {name}: {data.error!r}"
                raise Violation(LEASES, f"{text}, without a cause")
            self._due.drop(_key(place, request))
            place.asked.remove(request)
            if not place.asked:
                self._remove(place)
            self._touch(place)

    def _may_end(self, entry: Entry, place: Waiter, request: RequestId, error: Any) -> bool:
        session = place.holder[0]
        if isinstance(error, SessionGone) and session is not None:
            return not self._sessions.lives(session, entry.clock)
        if isinstance(error, Forbidden | Unauthenticated):
            return True  # checked by the access model
        command = None if entry.envelope is None else entry.envelope.command
        if isinstance(error, WaitCancelled) and isinstance(command, CancelWait):
            return (command.session, command.owner) == (session, place.holder[2])
        if isinstance(error, WaitCancelled) and isinstance(command, CancelAcquire):
            return request == RequestId(command.gateway, command.boot, command.seq)
        return False

    def _remove(self, place: Waiter) -> None:
        for name in place.names:
            self.queue(name).remove(place)

    def _touch(self, place: Waiter) -> None:
        self.touched.update(dict.fromkeys(place.names))

    # Granting.

    def place_of(self, entry: Entry, name: str, data: LockGranted) -> Waiter | None:
        """Return the waiter that receives this grant, or None if the client did not wait."""
        queue = self.queue(name)
        if data.requests:
            return queue.place(data.requests[0])
        client = (data.reply.session, data.reply.owner)
        if client == asks_for_all(entry, name) and isinstance(entry.reply, AllGranted):
            return None
        return next(
            (
                place
                for place in queue.before(None)
                if place.together and (place.holder[0], place.holder[2]) == client
            ),
            None,
        )

    def passes(self, entry: Entry, name: str, holder: Holder, place: Waiter | None = None) -> bool:
        """Return whether the holder may overtake all waiters ahead of `place` (None: the tail).

        An expired waiter may still be queued; a multi-lock grant overtakes it in the other queues.
        """
        return all(
            not self._waits(entry, other)
            or (other.together and self._has_one(entry, holder, other))
            for other in self.queue(name).before(place)
        )

    def _waits(self, entry: Entry, place: Waiter) -> bool:
        session = place.holder[0]
        if session is not None and not self._sessions.lives(session, entry.clock):
            return False
        ends = (self._due.deadline(_key(place, request)) for request in place.asked)
        return any(end is not None and end > entry.clock for end in ends)

    def _has_one(self, entry: Entry, holder: Holder, place: Waiter) -> bool:
        return any(self._holds(holder, name, entry.clock) for name in place.names)

    def serve(self, entry: Entry, name: str, place: Waiter, data: LockGranted) -> None:
        """Check and record a grant to a waiter."""
        if not self.passes(entry, name, place.holder, place):
            text = (
                f"entry {entry.number} grants {name} to {data.reply.owner}, which is not the head"
            )
            raise Violation(ONE_HOLDER, f"{text} of its queue")
        if place.together:
            self._served.setdefault(place, set()).add(name)
            self.queue(name).remove(place)
        else:
            self._answer(entry, place, data.requests)
            self._remove(place)
        self._touch(place)

    def serve_all(self, entry: Entry, data: AllLocksGranted) -> None:
        """Check and record a completed multi-lock grant to a waiter."""
        place = next((place for place in self._served if data.requests[0] in place.asked), None)
        if place is None or self._served.pop(place) != data.reply.tokens.keys():
            names = ", ".join(data.reply.tokens)
            text = f"entry {entry.number} answers {data.reply.owner} with {names}, which is not"
            raise Violation(ONE_HOLDER, f"{text} the set of granted locks")
        self._answer(entry, place, data.requests)

    def check_whole(self, entry: Entry) -> None:
        """Check that no waiter received only some of its locks."""
        for place, names in self._served.items():
            text = f"entry {entry.number} gives {place.holder[2]} {', '.join(sorted(names))} alone"
            raise Violation(ONE_HOLDER, f"{text}, of {', '.join(place.names)}")

    def _answer(self, entry: Entry, place: Waiter, requests: tuple[RequestId, ...]) -> None:
        client, names = place.holder[2], ", ".join(place.names)
        if tuple(place.asked) != requests:
            text = f"entry {entry.number} grants {names} to {requests}, not to all joined requests"
            raise Violation(ONE_HOLDER, text)
        for request in requests:
            ends = self._due.deadline(_key(place, request))
            if ends is None or ends <= entry.clock:
                text = f"entry {entry.number} grants {names} to {client} after its wait expired"
                raise Violation(LEASES, text)
            self._due.drop(_key(place, request))


def asks_for_all(entry: Entry, name: str) -> tuple[int | None, str] | None:
    """Return (session, owner) if the entry is a multi-lock acquire that includes `name`."""
    command = None if entry.envelope is None or not entry.fresh else entry.envelope.command
    if isinstance(command, AcquireLocks) and name in command.names:
        return command.session, command.owner
    return None


def request_of(envelope: Envelope) -> RequestId:
    return RequestId(envelope.gateway, envelope.boot, envelope.seq)


def _key(place: Waiter, request: RequestId) -> tuple[str, str, RequestId]:
    return ("wait", place.names[0], request)
