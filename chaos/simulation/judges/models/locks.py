"""Reference model of locks: mutual exclusion, FIFO order and increasing fencing tokens.

The model is built from commands, replies and events, then compared with the state machine's tables.
An ended grant keeps its permits until its lock delay and minimum hold time are over.
"""

from __future__ import annotations

from typing import Any

from chaos.simulation.judges.applied_log import Entry
from chaos.simulation.judges.models.deadlines import AT_ONCE, LEASES, DeadlineModel
from chaos.simulation.judges.models.queues import ALL_PERMITS, AcquireOptions, Holder, Waiter
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.judges.models.waiting import ONE_HOLDER, WaitQueues, asks_for_all, request_of
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    AcquireCancelled,
    AcquireLock,
    AcquireLocks,
    AllGranted,
    CancelAcquire,
    ForceRelease,
    ForceReleased,
    Granted,
    Queued,
    Refreshed,
    RefreshLock,
    Released,
    ReleaseLock,
    ReleaseLocks,
    SimpleLock,
    SimpleUnlock,
)
from raftcoord.errors import Deadlock, LockHeld, NotHolder
from raftcoord.machine.events import LockGranted, LockReleased

TOKENS = "tokens"


class _Grant:
    """One grant.

    Attributes:
        closed: the time until which an ended grant blocks the lock; None while it is held.
        times: reentrancy count; 0 if unknown.
    """

    __slots__ = (
        "closed",
        "expires",
        "options",
        "owner",
        "session",
        "since",
        "times",
        "token",
        "ttl",
    )

    def __init__(self, reply: Granted, options: AcquireOptions, since: int) -> None:
        self.token = reply.token
        self.session = reply.session
        self.owner = reply.owner
        self.options = options
        self.ttl = options.ttl
        self.since = since
        self.expires = self.lease(since)
        self.closed: int | None = None
        self.times = 1

    def lease(self, now: int) -> int | None:
        """Return the expiry of a lease that starts at `now`."""
        ends = [] if self.ttl is None else [now + self.ttl]
        if self.options.at_most is not None:
            ends.append(self.since + self.options.at_most)
        return min(ends, default=None)

    def opens(self, now: int, reason: str) -> int:
        """Return when the permits become free if the grant ends at `now`."""
        if reason in ("cancelled", "forced"):
            return now
        delay = 0 if reason == "released" else self.options.delay
        return max(now + delay, self.since + self.options.at_least)


class LockModel:
    """Model of the grants and queues of all locks."""

    def __init__(self, due: DeadlineModel, sessions: SessionModel) -> None:
        self._due = due
        self._sessions = sessions
        self._grants: dict[str, dict[int, _Grant]] = {}
        self._waiting = WaitQueues(due, sessions, self._has)
        self._newest = 0

    def guards(self, name: str, token: int, clock: int) -> bool:
        """Return whether this grant is valid at the given cluster time."""
        grant = self._grants.get(name, {}).get(token)
        return grant is not None and self._lives(grant, clock)

    def _has(self, holder: Holder, name: str, clock: int) -> bool:
        return any(
            (grant.session, grant.owner) == (holder[0], holder[2]) and self._lives(grant, clock)
            for grant in self._grants.get(name, {}).values()
        )

    def _lives(self, grant: _Grant, clock: int) -> bool:
        if grant.closed is not None or (grant.expires is not None and grant.expires <= clock):
            return False
        return grant.session is None or self._sessions.lives(grant.session, clock)

    def read(self, entry: Entry) -> None:
        command = None if entry.envelope is None or not entry.fresh else entry.envelope.command
        waiting = self._waiting
        if type(command) is ForceRelease and isinstance(entry.reply, ForceReleased):
            self._open(command.name, entry.reply.tokens)
        if isinstance(command, AcquireLock | AcquireLocks) and isinstance(entry.reply, Queued):
            waiting.join(entry, command)
        for event in entry.events:
            if event.kind == "lock.granted":
                self._granted(entry, event.key, event.data)
            elif event.kind == "lock.released":
                self._released(entry, event.key, event.data)
            elif event.kind == "lock.wait-ended":
                waiting.end(entry, event.key, event.data)
            elif event.kind == "lock.all-granted":
                waiting.serve_all(entry, event.data)
            else:
                continue
            waiting.touched[event.key] = None
        if command is not None:
            self._check_reply(entry, command)
        if waiting.touched:
            self._check_touched(entry)
        if self._sessions.ended:
            self._check_ended_sessions(entry)

    def _check_touched(self, entry: Entry) -> None:
        """Check the queues that changed, and the machine's tables if the entry ends here."""
        waiting = self._waiting
        waiting.check_whole(entry)
        if entry.last:
            for name in waiting.touched:
                self._compare(entry, name)
            waiting.touched.clear()

    def _open(self, name: str, tokens: tuple[int, ...]) -> None:
        """Drop ended grants that still block the lock, after a forced release."""
        grants = self._grants.get(name, {})
        for token in tokens:
            if token in grants and grants[token].closed is not None:
                del grants[token]

    # Grants.

    def _granted(self, entry: Entry, name: str, data: LockGranted) -> None:
        reply = data.reply
        if reply.token <= self._newest:
            text = f"entry {entry.number} grants {name} with token {reply.token} after"
            raise Violation(TOKENS, f"{text} {self._newest}")
        self._newest = reply.token
        self._check_permits(entry, name, reply, None)
        place = self._waiting.place_of(entry, name, data)
        if place is None:
            options = self._taken(entry, name, data)
        else:
            self._waiting.serve(entry, name, place, data)
            options = place.options
        self._check_permits(entry, name, reply, options)
        grant = _Grant(reply, options, entry.now)
        self._grants.setdefault(name, {})[reply.token] = grant
        ends = []
        if grant.expires is not None:
            self._due.set(("grant", reply.token), grant.expires)
            ends.append(grant.expires)
        if reply.session is not None:
            if not self._sessions.lives(reply.session, entry.clock):
                text = f"entry {entry.number} grants {name} to session {reply.session}, which is"
                raise Violation(ONE_HOLDER, f"{text} gone")
            ends.append(self._sessions.expires(reply.session))
        left = max(min(ends) - entry.now, 0)
        if reply.expires_in != left:
            text = f"entry {entry.number} grants {name} for {reply.expires_in} ms; expected"
            raise Violation(LEASES, f"{text} {left} ms")

    def _occupying(self, entry: Entry, name: str) -> list[_Grant]:
        """Return the grants that occupy permits of the lock."""
        grants = self._grants.get(name, {})
        for token in [
            one.token for one in grants.values() if (one.closed or ALL_PERMITS) <= entry.clock
        ]:
            del grants[token]
        if not grants:
            self._grants.pop(name, None)
        return list(grants.values())

    def _check_permits(
        self, entry: Entry, name: str, reply: Granted, options: AcquireOptions | None
    ) -> None:
        """Check that enough permits are free; at least one if the options are not yet known."""
        others = self._occupying(entry, name)
        if not others:
            return
        held = others[0]
        permits, limit = (
            (1, held.options.limit) if options is None else (options.permits, options.limit)
        )
        text = f"entry {entry.number} grants {name} to {reply.owner} (token {reply.token}),"
        if limit != held.options.limit:
            raise Violation(ONE_HOLDER, f"{text} but with a different permit limit")
        if sum(other.options.permits for other in others) + permits > limit:
            what = "holds it" if held.closed is None else f"blocks it until {held.closed}"
            raise Violation(ONE_HOLDER, f"{text} {held.owner} {what} (token {held.token})")

    def _taken(self, entry: Entry, name: str, data: LockGranted) -> AcquireOptions:
        """Check a grant to a client that did not wait, and return its options."""
        envelope = entry.envelope
        command = None if envelope is None or not entry.fresh else envelope.command
        client = (data.reply.session, data.reply.owner)
        if envelope is None or not (
            client == asks_for_all(entry, name)
            if isinstance(command, AcquireLocks)
            else isinstance(command, AcquireLock | SimpleLock)
            and data.requests == (request_of(envelope),)
            and (command.key if isinstance(command, SimpleLock) else command.name) == name
        ):
            text = f"entry {entry.number} grants {name} to {data.reply.owner} without a request"
            raise Violation(ONE_HOLDER, text)
        assert isinstance(command, AcquireLock | AcquireLocks | SimpleLock)
        if not self._waiting.passes(entry, name, (client[0], envelope.identity, client[1])):
            text = f"entry {entry.number} grants {name} to {data.reply.owner} ahead of its queue"
            raise Violation(ONE_HOLDER, text)
        return AcquireOptions.of(command)

    def _released(self, entry: Entry, name: str, data: LockReleased) -> None:
        grant = self._grants.get(name, {}).get(data.token)
        if grant is None or grant.closed is not None:
            text = f"entry {entry.number} releases {name} of token {data.token}, which does not"
            raise Violation(ONE_HOLDER, f"{text} hold it")
        key = ("grant", data.token)
        if data.reason == "expired":
            self._due.over(entry, key)
        elif data.reason == "session-gone":
            if grant.session is None or self._sessions.lives(grant.session, entry.clock):
                text = f"entry {entry.number} releases {name}: session {grant.session} is gone"
                raise Violation(LEASES, f"{text}, but it is open")
        elif data.reason == "released" and grant.times > 1:
            text = f"entry {entry.number} ends {name} of token {data.token} with one release"
            raise Violation(ONE_HOLDER, f"{text}, and {grant.owner} has it {grant.times} times")
        elif not self._was_requested(entry, name, data):
            text = f"entry {entry.number} releases {name} of token {data.token} ({data.reason})"
            raise Violation(LEASES, f"{text} without a request")
        self._due.drop(key)
        grant.closed = grant.opens(entry.now, data.reason)
        if grant.closed <= entry.now:
            del self._grants[name][data.token]

    def _was_requested(self, entry: Entry, name: str, data: LockReleased) -> bool:
        command = None if entry.envelope is None or not entry.fresh else entry.envelope.command
        if isinstance(command, ReleaseLock):
            return (command.name, command.token) == (name, data.token)
        if isinstance(command, ReleaseLocks):
            return command.tokens.get(name) == data.token
        if isinstance(command, SimpleUnlock):
            return (command.key, command.value) == (name, data.owner)
        if isinstance(command, CancelAcquire):
            return name in (command.name, *command.others)
        return isinstance(command, ForceRelease) and command.name == name

    def _check_reply(self, entry: Entry, command: Any) -> None:
        """Check the reply against the model."""
        reply = entry.reply
        if isinstance(command, AcquireLock) and isinstance(reply, Granted):
            self._check_own(entry, command, reply)
        if isinstance(command, RefreshLock | ReleaseLock) and isinstance(reply, NotHolder):
            grant = self._grants.get(command.name, {}).get(command.token)
            if grant is not None and self._holds(entry, command, grant):
                text = f"entry {entry.number} says {command.owner} does not hold {command.name}"
                raise Violation(LEASES, f"{text}, but token {grant.token} is valid")
        elif isinstance(command, RefreshLock) and isinstance(reply, Refreshed):
            self._refreshed(entry, command)
        elif isinstance(command, AcquireLock | SimpleLock) and isinstance(reply, LockHeld):
            name = command.key if isinstance(command, SimpleLock) else command.name
            if not self._occupying(entry, name) and not self._waiting.queue(name):
                text = f"entry {entry.number} refuses {name} as held; it is free with no waiters"
                raise Violation(ONE_HOLDER, text)
        elif isinstance(reply, AcquireCancelled):
            for grant in self._grants.get(reply.name, {}).values():
                grant.times = 0  # the cancel may or may not have lowered the count
        elif isinstance(reply, Granted | Released) and reply.count is not None:
            self._counted(entry, reply, reply.count)
        elif isinstance(reply, AllGranted):
            self._check_all(entry, reply)
        elif isinstance(reply, Granted) and not entry.events:
            raise Violation(ONE_HOLDER, f"entry {entry.number} answers a grant that did not happen")
        elif isinstance(reply, Deadlock):
            self._check_cycle(entry, reply.fields["cycle"])

    def _check_own(self, entry: Entry, command: AcquireLock, reply: Granted) -> None:
        """Check that the reply contains the caller's own grant."""
        wanted = (command.name, command.owner, command.session)
        if wanted != (reply.name, reply.owner, reply.session):
            text = f"entry {entry.number} answers the acquire of {command.name} with a grant of"
            raise Violation(ONE_HOLDER, f"{text} {reply.name} to {reply.owner}")

    def _counted(self, entry: Entry, reply: Granted | Released, count: int) -> None:
        """Update the reentrancy count."""
        grant = self._grants.get(reply.name, {}).get(reply.token)
        client = (reply.session, reply.owner) if isinstance(reply, Granted) else None
        if grant is None or client not in (None, (grant.session, grant.owner)):
            text = f"entry {entry.number} says {reply.name} is held {count} times, by a client that"
            raise Violation(ONE_HOLDER, f"{text} does not have it with token {reply.token}")
        grant.times = count

    def _check_all(self, entry: Entry, reply: AllGranted) -> None:
        for name, token in reply.tokens.items():
            grant = self._grants.get(name, {}).get(token)
            if grant is None or (grant.session, grant.owner) != (reply.session, reply.owner):
                text = f"entry {entry.number} gives {reply.owner} several locks, and {name}"
                raise Violation(ONE_HOLDER, f"{text} is not granted with token {token}")

    def _check_cycle(self, entry: Entry, waits: list[dict[str, Any]]) -> None:
        """Check a reported deadlock: each client waits for a lock that the next holds or awaits."""
        for wait, other in zip(waits, [*waits[1:], waits[0]], strict=True):
            client, name = (other["session"], other["owner"]), wait["name"]
            grants = self._occupying(entry, name)
            has = any((grant.session, grant.owner) == client for grant in grants)
            queue = self._waiting.queue(name)
            if not has and client not in [(holder[0], holder[2]) for holder in queue.holders()]:
                text = f"entry {entry.number} refuses a wait for a false deadlock: {client[1]}"
                raise Violation(ONE_HOLDER, f"{text} neither has nor awaits {name}")

    def _holds(self, entry: Entry, command: RefreshLock | ReleaseLock, grant: _Grant) -> bool:
        if (command.session, command.owner) != (grant.session, grant.owner):
            return False
        ends = grant.lease(entry.now) if isinstance(command, RefreshLock) else None
        if ends is not None and ends <= entry.now:  # `max_hold` is reached
            return False
        return self._lives(grant, entry.clock)

    def _refreshed(self, entry: Entry, command: RefreshLock) -> None:
        grant = self._grants.get(command.name, {}).get(command.token)
        if grant is None or not self._holds(entry, command, grant):
            text = f"entry {entry.number} refreshes {command.name} of token {command.token}, which"
            raise Violation(LEASES, f"{text} does not hold it")
        if command.ttl is not None:
            grant.ttl = command.ttl
        grant.expires = grant.lease(entry.now)
        if grant.expires is not None:
            self._due.set(("grant", grant.token), grant.expires)

    # Comparison with the state machine's tables.

    def _compare(self, entry: Entry, name: str) -> None:
        row = entry.machine.locks.table.get(name)
        waiting = len(self._waiting.queue(name))
        taken = self._permits(entry, name)
        mine, theirs = (taken, waiting), (0, 0)
        if row is not None:
            theirs = (ALL_PERMITS if row.token else row.taken, row.waiting)
        if mine != theirs:
            text = (
                f"after entry {entry.number} the machine has {name} at (taken, waiting) {theirs},"
            )
            raise Violation(ONE_HOLDER, f"{text} expected {mine}")
        first = self._waiting.queue(name).head()
        if first is not None and self._fits(entry, first) and len(entry.events) < AT_ONCE:
            due = entry.machine.next_deadline()
            if due is None or due > entry.clock:  # otherwise the next entry will serve it
                text = f"after entry {entry.number} {name} has free permits but an unserved waiter"
                raise Violation(ONE_HOLDER, text)
        self._waiting.tidy(name)

    def _permits(self, entry: Entry, name: str) -> int:
        return sum(grant.options.permits for grant in self._occupying(entry, name))

    def _fits(self, entry: Entry, place: Waiter) -> bool:
        """Return whether the waiter heads all its queues and enough permits are free."""
        return all(
            self._permits(entry, name) + place.options.permits <= place.options.limit
            and self._waiting.queue(name).head() is place
            for name in place.names
        )

    def _check_ended_sessions(self, entry: Entry) -> None:
        ended = self._sessions.ended
        for name, grants in self._grants.items():
            for grant in grants.values():
                if grant.session in ended and grant.closed is None:
                    text = f"after entry {entry.number} session {grant.session} is gone and holds"
                    raise Violation(ONE_HOLDER, f"{text} {name}")
        awaited = self._waiting.gone(ended)
        if awaited is not None:
            text = f"after entry {entry.number} a session that is gone waits for {awaited}"
            raise Violation(ONE_HOLDER, text)
