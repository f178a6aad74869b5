"""Reference model of locks: mutual exclusion, leases, reentrancy and consecutive fencing tokens.

The model is built from commands, replies and events, then compared with the state machine's tables.
An ended grant keeps its permits until its lock delay and minimum hold time are over. So does
a grant that a restore has closed, until the time that the initial state gives.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from chaos.simulation.judges.base import LEASES, ONE_HOLDER, TOKENS
from chaos.simulation.judges.models.deadlines import DeadlineModel
from chaos.simulation.judges.models.model import Entry, Model, request_of
from chaos.simulation.judges.models.queues import ALL_PERMITS, Acquire, Holder, Queues, Waiter
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    AcquireCancelled,
    AcquireLocks,
    AllGranted,
    AllReleased,
    CancelAcquire,
    ClusterFounded,
    ForceRelease,
    ForceReleased,
    FoundCluster,
    Granted,
    LockBounds,
    Queued,
    Refreshed,
    RefreshLock,
    Released,
    ReleaseLock,
    ReleaseLocks,
    SimpleUnlock,
)
from raftcoord.errors import Deadlock, LockHeld, NotHolder
from raftcoord.machine.events import LockGranted, LockReleased, RequestId
from raftcoord.machine.locks.options import WHOLE
from raftcoord.machine.machine import Machine


@dataclass
class _Grant:
    """One grant; times are cluster times in ms.

    Attributes:
        expires: end of its own lease; None if it depends only on its session.
        closed: the time until which an ended grant blocks the lock; None while it is held.
        count: reentrancy count; None if a cancel may have lowered it.
    """

    token: int
    acquire: Acquire
    since: int
    expires: int | None = None
    closed: int | None = None
    count: int | None = 1

    def lease(self, now: int) -> int | None:
        """Return the expiry of a lease that starts at `now`."""
        ends = [] if self.acquire.ttl is None else [now + self.acquire.ttl]
        if self.acquire.at_most is not None:
            ends.append(self.since + self.acquire.at_most)
        return min(ends, default=None)

    def opens(self, now: int, reason: str) -> int:
        """Return when the permits become free if the grant ends at `now`."""
        # `now` can precede `since`: a leader that has loaded a snapshot continues from its clock.
        if reason in ("cancelled", "forced") or not (self.acquire.delay or self.acquire.at_least):
            return now
        delay = 0 if reason == "released" else self.acquire.delay
        return max(now + delay, self.since + self.acquire.at_least)

    def recount(self, count: int, change: int) -> None:
        """Adopt the reentrancy count of a reply, which must differ by `change`."""
        if count < 1 or self.count not in (None, count - change):
            text = f"the count of token {self.token} goes from {self.count} to {count}"
            raise Violation(ONE_HOLDER, f"{text}, and it is still held")
        self.count = count


class LockModel(Model):
    """The grants and queues of all locks."""

    def __init__(self, deadlines: DeadlineModel, sessions: SessionModel) -> None:
        self._deadlines = deadlines
        self._sessions = sessions
        self._grants: dict[str, dict[int, _Grant]] = {}
        self._queues = Queues(deadlines, sessions, self._holds)
        self._touched: dict[str, None] = {}
        self._token = 0

    def start_from(self, machine: Machine) -> None:
        self._token = machine._store.counters["token"]
        for token, row in machine.locks.grants.table.items():
            if not row.closed:
                raise Violation(ONE_HOLDER, f"token {token} of {row.name} is held after a restore")
            sizes = row.options.permits, machine.locks.table[row.name].limit
            permits, limit = (ALL_PERMITS if size == WHOLE else size for size in sizes)
            acquire = Acquire((row.name,), Holder(None, "", ""), None, permits, limit)
            grant = _Grant(token, acquire, row.since, closed=row.expires)
            self._grants.setdefault(row.name, {})[token] = grant

    def valid(self, name: str, token: int) -> _Grant | None:
        """Return the grant with this token, unless it has ended or expired."""
        grant = self._grants.get(name, {}).get(token)
        if grant is None or grant.closed is not None:
            return None
        is_over = grant.expires is not None and grant.expires <= self._deadlines.clock
        is_over = is_over or self._sessions.is_gone(grant.acquire.holder.session)
        return None if is_over else grant

    def held_by(self, holder: Holder) -> list[tuple[str, int]]:
        """Return the name and token of each valid grant of a holder."""
        grants = ((name, token) for name, tokens in self._grants.items() for token in tokens)
        return [grant for grant in grants if self._owned(holder, *grant)]

    def is_in_use(self, name: str) -> bool:
        """Return whether a lock has a waiter, or permits that are not free."""
        return bool(self._occupying(name) or self._queues.by_lock.get(name))

    def _holds(self, holder: Holder, name: str) -> bool:
        """Return whether the holder has a valid grant of the lock."""
        return any(self._owned(holder, name, token) for token in self._grants.get(name, ()))

    def _owned(self, holder: Holder, name: str, token: int) -> _Grant | None:
        grant = self.valid(name, token)
        return grant if grant is not None and grant.acquire.holder == holder else None

    def _occupying(self, name: str) -> list[_Grant]:
        """Return the grants that occupy permits of the lock."""
        grants, clock = self._grants.get(name, {}).values(), self._deadlines.clock
        return [grant for grant in grants if grant.closed is None or grant.closed > clock]

    def _taken(self, name: str) -> int:
        return sum(grant.acquire.permits for grant in self._occupying(name))

    def read(self, entry: Entry) -> None:
        command, reply, acquire = entry.command, entry.reply, Acquire.of(entry)
        if isinstance(command, ForceRelease) and isinstance(reply, ForceReleased):
            self._reopen(command, reply)
        elif isinstance(command, FoundCluster) and isinstance(reply, ClusterFounded):
            self._token = max(self._token, command.first_token - 1)
        for event in entry.events:
            if event.kind == "lock.granted":
                self._grant(entry, acquire, event.key, event.data)
            elif event.kind == "lock.released":
                self._release(entry, event.key, event.data)
            elif event.kind == "lock.wait-ended":
                self._touch(*self._queues.end(entry, event.key, event.data))
            elif event.kind == "lock.all-granted":
                self._serve(event.data.requests, event.data.reply)
        if acquire is not None:
            self._check_acquire(entry, acquire)
        elif command is not None:
            self._check_reply(entry)
        if entry.last and not entry.backlog:
            self._compare(entry)
        if self._sessions.just_ended:
            self._check_ended(self._sessions.just_ended)

    def _touch(self, *names: str) -> None:
        self._touched.update(dict.fromkeys(names))

    # Events.

    def _grant(self, entry: Entry, acquire: Acquire | None, name: str, data: LockGranted) -> None:
        """Check and record a grant to a waiter, or to the entry's own `acquire`."""
        reply = data.reply
        text = f"{name} is granted to {reply.owner} with token {reply.token}"
        if reply.token != self._token + 1:
            raise Violation(TOKENS, f"{text} after {self._token}")
        self._token = reply.token
        waiter = self._waiter_of(entry, data)
        own = () if isinstance(entry.command, AcquireLocks) else (request_of(entry.envelope),)
        if waiter is not None:
            acquire = waiter.acquire
        elif data.requests != own:
            acquire = None
        if acquire is None or name not in acquire.names or not _is_for(acquire.holder, reply):
            raise Violation(ONE_HOLDER, f"{text} without a request")
        if others := self._occupying(name):
            if acquire.limit != others[0].acquire.limit:
                raise Violation(ONE_HOLDER, f"{text}, but with a different permit limit")
            if self._taken(name) + acquire.permits > acquire.limit:
                raise Violation(ONE_HOLDER, f"{text}, but token {others[0].token} occupies it")
        self._queues.check_turn(name, acquire.holder, waiter)
        if self._sessions.is_gone(reply.session):
            raise Violation(ONE_HOLDER, f"{text}, but its session is gone")
        grant = _Grant(reply.token, acquire, entry.now)
        self._grants.setdefault(name, {})[reply.token] = grant
        self._touch(name)
        self._renew(entry, grant)
        if waiter is not None and data.requests:
            self._serve(data.requests, reply)
        ends = (grant.expires, self._sessions.expires.get(reply.session or 0))
        left = max(min(end for end in ends if end is not None) - entry.now, 0)
        if reply.expires_in != left:
            raise Violation(LEASES, f"{text} for {reply.expires_in} ms; expected {left} ms")

    def _waiter_of(self, entry: Entry, data: LockGranted) -> Waiter | None:
        """Return the waiter that gets a grant. For several locks, a later event names it."""
        requests, grant = data.requests, (data.reply.name, data.reply.token)
        for event in () if requests else entry.events:
            if event.kind == "lock.all-granted" and grant in event.data.reply.tokens.items():
                requests = event.data.requests
        return self._queues.by_request.get(requests[0]) if requests else None

    def _serve(self, requests: tuple[RequestId, ...], reply: Granted | AllGranted) -> None:
        """Complete the requests of a waiter that has been granted its locks."""
        waiter = self._queues.by_request.get(requests[0])
        self._check_tokens(None if waiter is None else waiter.acquire, reply)
        self._queues.serve(requests)

    def _renew(self, entry: Entry, grant: _Grant) -> None:
        grant.expires = grant.lease(entry.now)
        if grant.expires is not None:
            self._deadlines.set(f"grant {grant.token}", grant.expires)

    def _release(self, entry: Entry, name: str, data: LockReleased) -> None:
        grant, reason = self._grants.get(name, {}).get(data.token), data.reason
        text = f"token {data.token} of {name} ends ({reason})"
        if grant is None or grant.closed is not None:
            raise Violation(ONE_HOLDER, f"{text}, but is not held")
        if reason == "expired":
            self._deadlines.fire(f"grant {data.token}")
        elif reason == "session-gone":
            if not self._sessions.is_gone(grant.acquire.holder.session):
                raise Violation(LEASES, f"{text}, but its session is open")
        elif reason == "released" and grant.count not in (None, 1):
            raise Violation(ONE_HOLDER, f"{text}, but is held {grant.count} times")
        elif not _is_requested(entry, name, grant, reason):
            raise Violation(LEASES, f"{text} without a request")
        self._deadlines.drop(f"grant {data.token}")
        if isinstance(entry.reply, ForceReleased) and data.token in entry.reply.tokens:
            reason = "forced"  # also if it expired in the same entry
        grant.closed = grant.opens(entry.now, reason)
        if grant.closed <= entry.now:
            del self._grants[name][data.token]
        self._touch(name)

    def _reopen(self, command: ForceRelease, reply: ForceReleased) -> None:
        """Drop the ended grants that still block the lock, as a forced release must."""
        for grant in self._occupying(command.name):
            if grant.closed is not None and command.token in (None, grant.token):
                if grant.token not in reply.tokens:
                    raise Violation(ONE_HOLDER, f"a forced release leaves token {grant.token}")
                del self._grants[command.name][grant.token]

    # Replies.

    def _check_acquire(self, entry: Entry, acquire: Acquire) -> None:
        reply, holder = entry.reply, acquire.holder
        text = f"the acquire of {', '.join(acquire.names)} by {holder.owner}"
        if isinstance(reply, Granted | AllGranted):
            self._check_tokens(acquire, reply)
            if isinstance(reply, Granted) and reply.count is not None and acquire.reentrant:
                self._grants[reply.name][reply.token].recount(reply.count, +1)
            elif not any(event.kind == "lock.granted" for event in entry.events):
                raise Violation(ONE_HOLDER, f"{text} gets a grant that did not happen")
        elif isinstance(reply, Deadlock):
            self._check_cycle(reply.fields["cycle"])
        elif isinstance(reply, LockHeld | Queued) and not self._is_busy(entry, acquire.names):
            raise Violation(ONE_HOLDER, f"{text} gets {reply!r}, but the lock is free")
        if isinstance(reply, Queued):
            if any(self._holds(holder, name) for name in acquire.names):
                raise Violation(ONE_HOLDER, f"{text} waits for its own grant")
            ends = entry.now + min(acquire.wait, LockBounds.WAIT)
            self._queues.join(acquire, request_of(entry.envelope), ends)
            self._touch(*acquire.names)

    def _check_tokens(self, acquire: Acquire | None, reply: Granted | AllGranted) -> None:
        """Check that a reply has the caller's own grants, of exactly the locks that it wants."""
        tokens = {reply.name: reply.token} if isinstance(reply, Granted) else reply.tokens
        if (
            acquire is None
            or tokens.keys() != set(acquire.names)
            or not _is_for(acquire.holder, reply)
            or not all(self._owned(acquire.holder, *grant) for grant in tokens.items())
        ):
            raise Violation(ONE_HOLDER, f"{reply} does not match the caller's own grants")

    def _is_busy(self, entry: Entry, names: tuple[str, ...]) -> bool:
        """Return whether one of the locks has a waiter or permits in use.

        An expired grant counts until it is collected, unless it is exclusive and does not keep the
        lock closed.
        """
        for name in names:
            for grant in self._grants.get(name, {}).values():
                if grant.closed is None:
                    closes = grant.opens(entry.now, "expired") > entry.now
                    blocks = closes or self.valid(name, grant.token) is not None
                else:
                    blocks = grant.closed > entry.clock
                if blocks or (entry.backlog and grant.acquire.permits != ALL_PERMITS):
                    return True
        return any(map(self._queues.live, names))

    def _check_cycle(self, waits: list[dict[str, Any]]) -> None:
        """Check a reported deadlock: each client waits for a lock that the next holds or awaits."""
        for wait, other in zip(waits, [*waits[1:], waits[0]], strict=True):
            name, client = wait["name"], (other["session"], other["owner"])
            ahead: list[_Grant | Waiter] = [*self._occupying(name), *self._queues.live(name)]
            holders = [one.acquire.holder for one in ahead]
            if client not in [(holder.session, holder.owner) for holder in holders]:
                text = f"the deadlock is false: {other['owner']} neither has nor awaits {name}"
                raise Violation(ONE_HOLDER, text)

    def _check_reply(self, entry: Entry) -> None:
        """Check the reply to a command that is no acquire."""
        command, reply = entry.command, entry.reply
        if isinstance(reply, Granted | AllGranted):
            self._check_tokens(None, reply)
        elif isinstance(reply, Released):
            if isinstance(command, ReleaseLock) and (
                reply.name != command.name or reply.token != command.token
            ):
                raise Violation(ONE_HOLDER, f"{reply} does not match {command}")
            if grant := self.valid(reply.name, reply.token):
                grant.recount(reply.count or 0, -1)
            elif reply.count:
                raise Violation(ONE_HOLDER, f"{reply} counts a grant that has ended")
        elif isinstance(command, ReleaseLocks) and isinstance(reply, AllReleased):
            self._check_all_released(command, reply)
        elif isinstance(command, CancelAcquire) and isinstance(reply, AcquireCancelled):
            for name in (command.name, *command.others) if reply.was == "granted" else ():
                for cancelled in self._occupying(name):
                    cancelled.count = None
        elif isinstance(command, RefreshLock | ReleaseLock):
            self._check_holder(entry, command)

    def _check_all_released(self, command: ReleaseLocks, reply: AllReleased) -> None:
        if reply.tokens != command.tokens:
            raise Violation(ONE_HOLDER, f"{reply} does not match {command}")
        for name, token in reply.tokens.items():
            if (grant := self.valid(name, token)) and grant.count is not None:
                grant.recount(grant.count - 1, -1)

    def _check_holder(self, entry: Entry, command: RefreshLock | ReleaseLock) -> None:
        """Check that exactly the valid holder is accepted, and renew its lease on a refresh."""
        if not isinstance(entry.reply, NotHolder | Refreshed):
            return
        holder = Holder.of(entry, command.session, command.owner)
        grant = self._owned(holder, command.name, command.token)
        if grant is not None and isinstance(command, RefreshLock):
            ends = grant.lease(entry.now)
            if ends is not None and ends <= entry.now:  # `max_hold` is reached
                grant = None
        if (grant is None) != isinstance(entry.reply, NotHolder):
            state = "not valid" if grant is None else "valid"
            raise Violation(LEASES, f"token {command.token} is {state}, but gets {entry.reply!r}")
        if grant is not None and isinstance(command, RefreshLock):
            grant.acquire = grant.acquire._replace(ttl=command.ttl or grant.acquire.ttl)
            self._renew(entry, grant)

    # The state after an entry.

    def _compare(self, entry: Entry) -> None:
        """Compare the changed locks with the machine's table, and look for unserved waiters."""
        queues = self._queues.by_lock
        for name in self._touched:
            row = entry.machine.locks.table.get(name)
            mine, theirs = (self._taken(name), len(queues.get(name, ()))), (0, 0)
            if row is not None:
                theirs = (ALL_PERMITS if row.token else row.taken, row.waiting)
            if mine != theirs:
                text = f"the machine has {name} at (taken, waiting) {theirs}, expected {mine}"
                raise Violation(ONE_HOLDER, text)
            if not mine[0]:
                self._grants.pop(name, None)
        self._touched.clear()
        for name, queue in queues.items():
            if self._fits(queue[0]):
                due = entry.machine.next_deadline()
                if due is None or due > entry.clock:  # otherwise the next entry will serve it
                    raise Violation(ONE_HOLDER, f"{name} has free permits but an unserved waiter")

    def _fits(self, waiter: Waiter) -> bool:
        """Return whether the waiter heads all its queues and enough permits are free."""
        return all(
            self._taken(name) + waiter.acquire.permits <= waiter.acquire.limit
            and self._queues.by_lock[name][0] is waiter
            for name in waiter.acquire.names
        )

    def _check_ended(self, sessions: set[int]) -> None:
        """Check that ended sessions hold and await nothing."""
        for name, grants in self._grants.items():
            for grant in grants.values():
                if grant.closed is None and grant.acquire.holder.session in sessions:
                    raise Violation(ONE_HOLDER, f"a session that is gone holds {name}")
        for name, queue in self._queues.by_lock.items():
            if any(waiter.acquire.holder.session in sessions for waiter in queue):
                raise Violation(ONE_HOLDER, f"a session that is gone waits for {name}")


def _is_for(holder: Holder, reply: Granted | AllGranted) -> bool:
    return (holder.session, holder.owner) == (reply.session, reply.owner)


def _is_requested(entry: Entry, name: str, grant: _Grant, reason: str) -> bool:
    """Return whether the entry's command may end the grant for this reason."""
    command, token = entry.command, grant.token
    if isinstance(command, CancelAcquire):
        return reason == "cancelled" and name in (command.name, *command.others)
    if isinstance(command, ForceRelease):
        return reason == "forced" and command.name == name and command.token in (None, token)
    if reason != "released":
        return False
    if isinstance(command, SimpleUnlock):
        return (command.key, command.value) == (name, grant.acquire.holder.owner)
    if isinstance(command, ReleaseLock):
        return (command.name, command.token) == (name, token)
    return isinstance(command, ReleaseLocks) and command.tokens.get(name) == token
