"""Reference model that checks a machine by its replies and events alone.

It tracks holders, queues and votes in the simplest way. Every grant, release, end of a wait and
decision must be allowed by the model.

The simulation's lock model cannot replace it. That one assumes a leader that expires deadlines
promptly, and owners that are unique across identities; the logs here have neither. This model also
checks that tokens are consecutive and that reentrant counts change by one.
"""

from dataclasses import dataclass, field, replace
from typing import Any

from raftcoord.commands import (
    AcquireCancelled,
    AcquireLock,
    AcquireLocks,
    AllGranted,
    AllReleased,
    BeginTransaction,
    CancelAcquire,
    CancelWait,
    Envelope,
    ForceRelease,
    ForceReleased,
    Granted,
    KeepAlive,
    KeptAlive,
    OpenSession,
    Queued,
    Refreshed,
    RefreshLock,
    Released,
    ReleaseLock,
    ReleaseLocks,
    Reply,
    SessionOpened,
    SimpleLock,
    VoteTransaction,
)
from raftcoord.errors import LockHeld, RaftcoordError, SessionGone, Stale, WaitCancelled
from raftcoord.machine import Applied

RequestId = tuple[str, int, int]
HolderId = tuple[int | None, str, str]


ALL = 10**9
"""Permits of an exclusive holder in this model."""

UNKNOWN = 0


@dataclass
class Options:
    """Options of an acquire, which `takes` some `of` the lock's permits."""

    takes: int
    of: int
    ttl: int | None
    delay: int = 0
    at_least: int = 0
    at_most: int | None = None


@dataclass
class Grant:
    """A grant. `ends` is the end of its lease, or None if it depends only on its session."""

    token: int
    holder: HolderId
    options: Options
    since: int
    ends: int | None
    closed: int | None = None
    times: int = 1


@dataclass
class Waiter:
    """Position in a queue, with the timeout of each request."""

    holder: HolderId
    options: Options
    ends: dict[RequestId, int]
    names: tuple[str, ...] = ()
    """All locks of a multi-lock request; empty for a single lock."""


@dataclass
class Judge:
    """Expected state, derived from the replies and events so far."""

    clock: int = 0
    time: int = 0
    last_token: int = 0
    sessions: dict[int, int] = field(default_factory=dict)
    ttls: dict[int, int] = field(default_factory=dict)
    grants: dict[str, dict[int, Grant]] = field(default_factory=dict)
    queues: dict[str, list[Waiter]] = field(default_factory=dict)
    decisions: dict[int, str] = field(default_factory=dict)
    participants: dict[int, tuple[str, ...]] = field(default_factory=dict)
    votes: dict[tuple[int, str], str] = field(default_factory=dict)
    answers: dict[RequestId, Reply | RaftcoordError] = field(default_factory=dict)
    gone: set[int] = field(default_factory=set)

    def check(self, applied: Applied, stamp: int, clock: int) -> None:
        """Check the result of an entry, given its time stamp and the machine's new clock."""
        self.time = max(self.clock, stamp)
        late = applied.envelope is not None and applied.envelope.command.priority
        # An AdvanceClock from another term is ignored.
        assert clock in (self.clock, max(self.clock, self.time - 1_000 * late))
        self.clock = clock
        self.gone = set()
        envelope, reply = applied.envelope, applied.reply
        repeated = envelope is not None and self._repeated(envelope, reply)
        self._fresh = not repeated and isinstance(reply, AllGranted)
        self._forced = reply.tokens if isinstance(reply, ForceReleased) else ()
        if envelope is not None and not repeated:
            self._before_events(envelope)
        for kind, key, data in applied.events:
            self._event(kind, key, data, envelope)
        if envelope is not None and not repeated and reply is not None:
            self._reply(envelope, reply)
        if repeated and envelope is not None and not isinstance(reply, Stale):
            assert _same(reply, self.answers[_request(envelope)])
        for name, grant in self._all():
            assert grant.holder[0] not in self.gone or grant.closed, f"{name} outlives its session"

    def check_nothing_overdue(self) -> None:
        """Check that nothing expired is left. Call this only if no deadline is overdue."""
        for _, grant in self._all():
            assert grant.closed or grant.ends is None or grant.ends > self.clock
        for name, waiters in self.queues.items():
            if waiters:
                first = waiters[0]
                assert not all(
                    self._taken(one) + first.options.takes <= first.options.of
                    and self.queues[one][0].holder == first.holder
                    for one in first.names or (name,)
                ), f"{name} is available but has a waiter"
            for waiter in waiters:
                assert all(ends > self.clock for ends in waiter.ends.values())
        assert all(expires > self.clock for expires in self.sessions.values())

    def _all(self) -> list[tuple[str, Grant]]:
        return [(name, grant) for name, grants in self.grants.items() for grant in grants.values()]

    # Requests.

    def _repeated(self, envelope: Envelope, reply: Any) -> bool:
        return isinstance(reply, Stale) or _request(envelope) in self.answers

    def _before_events(self, envelope: Envelope) -> None:
        """Record the parts of the command that its events depend on."""
        command = envelope.command
        if isinstance(command, ForceRelease):
            grants = self.grants.get(command.name, {})
            self._opened = [
                grant.token
                for grant in grants.values()
                if (grant.closed or 0) > self.clock and command.token in (None, grant.token)
            ]
            for token in self._opened:
                del grants[token]
        if isinstance(command, VoteTransaction):
            for name, vote in command.votes.items():
                self.votes.setdefault((command.id, name), vote)
        self._beginning = command if isinstance(command, BeginTransaction) else None

    def _reply(self, envelope: Envelope, reply: Reply | RaftcoordError) -> None:
        command, request = envelope.command, _request(envelope)
        if envelope.seq:
            self.answers[request] = reply
        match command, reply:
            case OpenSession(), SessionOpened():
                self.sessions[reply.id] = self.time + command.ttl
                self.ttls[reply.id] = command.ttl
            case KeepAlive(), KeptAlive():
                for number, left in zip(command.ids, reply.expires_in, strict=True):
                    if isinstance(number, str):
                        assert left is None
                        continue
                    assert (left is not None) == (self.sessions.get(number, 0) > self.clock)
                    if left is not None:
                        self.sessions[number] = max(
                            self.sessions[number], self.time + self.ttls[number]
                        )
            case AcquireLock(), Queued():
                self._queued(command, command.name, (), envelope, request)
            case AcquireLocks(), Queued():
                for name in command.names:
                    one = command.single(name)
                    self._queued(one, name, command.names, envelope, request)
                first = self.queues[command.names[0]]
                ends = next(waiter.ends for waiter in first if request in waiter.ends)
                for name in command.names:
                    for waiter in self.queues[name]:
                        if request in waiter.ends:
                            waiter.ends = ends  # one wait in several queues
            case AcquireLocks(), AllGranted():
                assert reply.tokens.keys() == set(command.names)
            case ReleaseLocks(), AllReleased():
                assert reply.tokens == command.tokens
            case CancelAcquire(), AcquireCancelled() if reply.was == "granted":
                for grant in self.grants.get(command.name, {}).values():
                    grant.times = UNKNOWN  # it may have been a reentrant or a joined request
                cancelled = (command.gateway, command.boot, command.seq)
                if cancelled in self.answers:
                    self.answers[cancelled] = WaitCancelled(
                        f"the acquire of lock {command.name} was cancelled", name=command.name
                    )
            case RefreshLock(), Refreshed():
                grant = self.grants[command.name][command.token]
                assert self._lives(grant)
                grant.options = replace(grant.options, ttl=command.ttl or grant.options.ttl)
                grant.ends = _end(grant.options, grant.since, self.time)
            case ReleaseLock(), Released():
                remaining = self.grants.get(command.name, {}).get(command.token)
                if reply.count:
                    assert remaining is not None
                    assert remaining.times in (reply.count + 1, UNKNOWN)
                    remaining.times = reply.count
                else:
                    assert remaining is None or remaining.closed
            case ForceRelease(), ForceReleased():
                for token in self._opened:
                    assert token in reply.tokens
            case AcquireLock(), Granted() if reply.count:
                grant = self.grants[command.name][reply.token]
                assert self._lives(grant)
                assert grant.holder == _holder(command.session, envelope.identity, command.owner)
                assert command.reentrant
                assert grant.times in (reply.count - 1, UNKNOWN)
                grant.times = reply.count
            case AcquireLock() | SimpleLock(), LockHeld():
                name = command.name if isinstance(command, AcquireLock) else command.key
                assert self._taken(name) or self._awaited(name), f"{name} was refused and is free"
            case VoteTransaction(), RaftcoordError():
                for name in command.votes:
                    if (command.id, name) not in self._counted:
                        self.votes.pop((command.id, name), None)
            case VoteTransaction(), _:
                self._counted.update((command.id, name) for name in command.votes)
            case _:
                pass

    _fresh: bool = False
    _forced: tuple[int, ...] = ()
    _opened: list[int] = field(default_factory=list)
    _counted: set[tuple[int, str]] = field(default_factory=set)

    def _taken(self, name: str) -> int:
        """Return the permits in use.

        An expired grant counts until it is collected, unless it is exclusive and does not keep the
        lock closed.
        """
        taken = 0
        for grant in self.grants.get(name, {}).values():
            over = grant.closed <= self.clock if grant.closed else not self._lives(grant)
            closes = grant.options.delay or grant.since + grant.options.at_least > self.time
            if not over or grant.options.takes != ALL or (closes and not grant.closed):
                taken += grant.options.takes
        return taken

    def _awaited(self, name: str) -> bool:
        return any(self._waits(waiter) for waiter in self.queues.get(name, ()))

    def _lives(self, grant: Grant) -> bool:
        if grant.closed is not None:
            return False
        if grant.ends is not None and grant.ends <= self.clock:
            return False
        return self._session_lives(grant.holder)

    def _waits(self, waiter: Waiter) -> bool:
        alive = any(ends > self.clock for ends in waiter.ends.values())
        return alive and self._session_lives(waiter.holder)

    def _session_lives(self, holder: HolderId) -> bool:
        return holder[0] is None or self.sessions.get(holder[0], 0) > self.clock

    def _queued(
        self,
        command: AcquireLock,
        name: str,
        names: tuple[str, ...],
        envelope: Envelope,
        request: RequestId,
    ) -> None:
        holder = _holder(command.session, envelope.identity, command.owner)
        assert names or self._taken(name) or self._awaited(name)
        for grant in self.grants.get(command.name, {}).values():
            assert not self._lives(grant) or grant.holder != holder
        ends = self.time + command.wait
        waiters = self.queues.setdefault(command.name, [])
        for waiter in waiters:
            if waiter.holder == holder:
                waiter.ends[request] = ends
                return
        waiters.append(Waiter(holder, _options_of(command), {request: ends}, names))

    # Events.

    def _event(self, kind: str, key: str, data: Any, envelope: Envelope | None) -> None:
        match kind:
            case "session.ended":
                number = int(key)
                expires = self.sessions.pop(number)
                assert data.reason == "closed" or expires <= self.clock
                self.gone.add(number)
            case "lock.granted":
                self._granted(key, data, envelope)
            case "lock.all-granted":
                self._all_granted(data)
            case "lock.released":
                self._released(key, data, envelope)
            case "lock.wait-ended":
                self._wait_ended(key, data, envelope)
            case "transaction.begun":
                self._begun(int(key))
            case "transaction.decided":
                self._decided(int(key), data)
            case "alarm":
                raise AssertionError(data.trace)

    def _granted(self, name: str, data: Any, envelope: Envelope | None) -> None:
        reply: Granted = data.reply
        assert reply.token == self.last_token + 1
        self.last_token = reply.token
        requests = {(item.gateway, item.boot, item.seq) for item in data.requests}
        waiters = self.queues.get(name, [])
        command = None if envelope is None else envelope.command
        waited = [
            waiter for waiter in waiters if self._is_for(name, waiter, requests, reply, command)
        ]
        if waited:
            waiter = waited[0]
            holder, options = waiter.holder, waiter.options
            ahead = waiters[: waiters.index(waiter)]
            waiters.remove(waiter)
            assert not requests or requests == waiter.ends.keys()
            assert all(waiter.ends[request] > self.clock for request in requests)
        else:
            assert envelope is not None
            ahead = waiters
            if isinstance(command, SimpleLock):
                holder = _holder(None, envelope.identity, command.value)
                options = _options_of(command)
            else:
                assert isinstance(command, AcquireLock | AcquireLocks)
                holder = _holder(command.session, envelope.identity, command.owner)
                single = isinstance(command, AcquireLock)
                options = _options_of(command if single else command.single(name))
        for other in ahead:
            passes = not self._waits(other) or self._has_one_of(holder, other)
            assert passes, f"{name}: a grant overtook the queue"
        assert self._session_lives(holder), f"{name} was granted to an ended session"
        others = self.grants.setdefault(name, {})
        for token in [
            grant.token for grant in others.values() if (grant.closed or ALL) <= self.clock
        ]:
            del others[token]
        assert (
            sum(grant.options.takes for grant in others.values()) + options.takes <= options.of
        ), name
        assert all(grant.options.of == options.of for grant in others.values()), name
        ends = _end(options, self.time, self.time)
        others[reply.token] = Grant(reply.token, holder, options, self.time, ends)
        for request in requests:
            if request in self.answers:
                self.answers[request] = reply

    def _is_for(
        self, name: str, waiter: Waiter, requests: set[RequestId], reply: Granted, command: Any
    ) -> bool:
        """Return whether the grant goes to this waiter."""
        if requests:
            return bool(requests & waiter.ends.keys())
        grantee = (reply.session, reply.owner)
        takes = self._fresh and isinstance(command, AcquireLocks) and name in command.names
        immediate = takes and (command.session, command.owner) == grantee
        return (
            bool(waiter.names) and (waiter.holder[0], waiter.holder[2]) == grantee and not immediate
        )

    def _has_one_of(self, holder: HolderId, waiter: Waiter) -> bool:
        return any(
            grant.holder == holder and self._lives(grant)
            for name in waiter.names
            for grant in self.grants.get(name, {}).values()
        )

    def _all_granted(self, data: Any) -> None:
        for item in data.requests:
            request = (item.gateway, item.boot, item.seq)
            if request in self.answers:
                self.answers[request] = data.reply

    def _released(self, name: str, data: Any, envelope: Envelope | None) -> None:
        grant = self.grants[name].pop(data.token)
        assert grant.closed is None
        if data.reason == "expired":
            assert not self._lives(grant), f"{name} was taken away before its time"
        elif data.reason == "session-gone":
            assert grant.holder[0] in self.gone or not self._session_lives(grant.holder)
        elif data.reason == "cancelled":
            assert envelope is not None
            assert isinstance(envelope.command, CancelAcquire)
        elif data.reason == "forced":
            assert envelope is not None
            assert isinstance(envelope.command, ForceRelease)
            assert envelope.command.token in (None, data.token)
        else:
            assert envelope is not None
            command = envelope.command
            assert getattr(command, "token", data.token) == data.token
        delay = 0 if data.reason == "released" else grant.options.delay
        closed = max(self.time + delay, grant.since + grant.options.at_least)
        at_once = data.reason in ("cancelled", "forced") or data.token in self._forced
        if not at_once and closed > self.time:
            grant.closed = closed
            self.grants[name][grant.token] = grant

    def _wait_ended(self, name: str, data: Any, envelope: Envelope | None) -> None:
        for item in data.requests:
            request = (item.gateway, item.boot, item.seq)
            waiter = next(waiter for waiter in self.queues[name] if request in waiter.ends)
            ends = waiter.ends.pop(request)
            if isinstance(data.error, WaitCancelled):
                assert envelope is not None
                assert isinstance(envelope.command, CancelAcquire | CancelWait)
            elif isinstance(data.error, SessionGone):
                assert not self._session_lives(waiter.holder)
            else:
                assert ends <= self.clock
            if not waiter.ends:
                for one in waiter.names or (name,):
                    self.queues[one] = [
                        other for other in self.queues[one] if other.ends is not waiter.ends
                    ]
            if request in self.answers:
                self.answers[request] = data.error

    _beginning: BeginTransaction | None = None

    def _begun(self, number: int) -> None:
        command = self._beginning
        if command is None:  # of the simple protocol
            return
        self.participants[number] = command.participants
        self.votes.update({(number, name): vote for name, vote in command.votes.items()})
        self._counted.update((number, name) for name in command.votes)

    def _decided(self, number: int, data: Any) -> None:
        assert number not in self.decisions, f"transaction {number} was decided twice"
        self.decisions[number] = data.decision
        if data.decision == "commit":
            names = self.participants.get(number, ())
            assert all(self.votes.get((number, name)) == "commit" for name in names)


def _same(reply: Reply | RaftcoordError, first: Reply | RaftcoordError) -> bool:
    """Return whether a retry got the first reply. Feature level 1 stores fewer error fields."""
    if isinstance(reply, RaftcoordError) and isinstance(first, RaftcoordError):
        return reply.slug == first.slug and reply.fields.items() <= first.fields.items()
    return reply == first


def _options_of(command: AcquireLock | SimpleLock) -> Options:
    if isinstance(command, SimpleLock):
        return Options(ALL, ALL, command.expire)
    takes, of = command.permits or 1, command.limit
    if of is None:
        takes, of = 1 if command.mode == "shared" else ALL, ALL
    return Options(takes, of, command.ttl, command.delay, command.hold_at_least, command.max_hold)


def _end(options: Options, since: int, now: int) -> int | None:
    """Return the end of a lease that starts now."""
    ends = [] if options.ttl is None else [now + options.ttl]
    if options.at_most is not None:
        ends.append(since + options.at_most)
    return min(ends, default=None)


def _holder(session: int | None, identity: str, owner: str) -> HolderId:
    return session, identity if session is None else "", owner


def _request(envelope: Envelope) -> RequestId:
    return envelope.gateway, envelope.boot, envelope.seq
