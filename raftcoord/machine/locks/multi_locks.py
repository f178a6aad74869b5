"""Atomic acquire and release of several locks.

All locks are granted in one entry, even after a wait, and each has its own token. `scheduler`
describes how such a request waits.
"""

from raftcoord.commands import (
    AcquireLocks,
    AllGranted,
    AllReleased,
    Envelope,
    LockBounds,
    Queued,
    ReleaseLock,
    ReleaseLocks,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import LockHeld, Malformed, RaftcoordError
from raftcoord.machine.locks import errors
from raftcoord.machine.locks.locks import Locks, check_ttl, request_of
from raftcoord.machine.locks.options import LockOptions, parse_options
from raftcoord.machine.locks.queue import Holder, Waiter, WaitingRequest
from raftcoord.machine.resource import Resource, handles
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.tables import Store
from raftcoord.shared.incremental import Incremental


class MultiLocks(Resource):
    """Handlers of the multi-lock commands."""

    def __init__(self, store: Store, sessions: Sessions, locks: Locks) -> None:
        self._store = store
        self._sessions = sessions
        self._locks = locks

    def refusal(self, command: AcquireLocks, identity: str) -> RaftcoordError | None:
        """Return the error that an acquire without waiting would get; see `Locks.refusal`."""
        try:
            holder = self._locks.holder_of(command.session, identity, command.owner)
            return self._obstacle(command, holder, *parse_options(command.single(command.names[0])))
        except RaftcoordError as error:
            return error

    @handles(AcquireLocks)
    def acquire(
        self, command: AcquireLocks, envelope: Envelope
    ) -> Incremental[AllGranted | Queued]:
        """Acquire all the locks, or queue for all."""
        names, session = command.names, command.session
        if not 0 < len(names) <= LockBounds.LOCKS_AT_ONCE or len(set(names)) < len(names):
            limit = LockBounds.LOCKS_AT_ONCE
            raise refuse(Malformed, field="names", limit=limit, reason="lock-names")
        holder = self._locks.holder_of(session, envelope.identity, command.owner)
        check_ttl(session, command.ttl)
        options, limit = parse_options(command.single(names[0]))
        wait = min(command.wait, LockBounds.WAIT)
        pending = WaitingRequest(request_of(envelope), self._store.time + wait)
        if wait > 0 and (waiters := self._places(names, holder)):
            queued = self._join(command, options, waiters, pending)
            self._locks.scheduler.credentials.add(envelope)
            return queued
        obstacle = self._obstacle(command, holder, options, limit)
        if obstacle is not None:
            if wait <= 0:
                raise obstacle
            self._check_queues(names, session)
            yield from self._locks.deadlocks.check(holder, names, options.permits)
            for name in names:
                self._locks.scheduler.collect(name, holder)
            if not all(self._locks.scheduler.can_grant(name, holder, options) for name in names):
                self._locks.scheduler.credentials.add(envelope)
                return self._enqueue(command, holder, options, pending)
        elif session is not None:
            self._sessions.check_capacity(session, len(names))
        return self._take(command, holder, options, limit, pending)

    @handles(ReleaseLocks)
    def release(self, command: ReleaseLocks, envelope: Envelope) -> Incremental[AllReleased]:
        """Release all the locks, or none if one of them is not held."""
        releases = [
            ReleaseLock(name, command.owner, token, command.session)
            for name, token in command.tokens.items()
        ]
        for release in releases:
            self._locks.require_holder(release, envelope)
            yield
        for release in releases:
            self._locks.release(release, envelope)
            yield
        return AllReleased(command.tokens)

    def _obstacle(
        self, command: AcquireLocks, holder: Holder, options: LockOptions, limit: int
    ) -> LockHeld | None:
        """Return the error for the first busy lock. Raise errors that waiting cannot resolve."""
        first: LockHeld | None = None
        for name in command.names:
            held = self._locks.held_by(name, holder)
            if held is not None:
                raise errors.already_held(name, self._locks.grants.view(*held, limit))
            lock = self._locks.table.get(name)
            if first is not None and lock is not None and lock.limit == limit:
                continue  # it can only be held too, and that error would decode 16 holders
            try:
                self._locks.check_free(name, holder, options, limit)
            except LockHeld as error:
                first = first or error
        return first

    def _places(self, names: tuple[str, ...], holder: Holder) -> list[tuple[int, Waiter]]:
        """Return the holder's live waiters in the queues of these locks."""
        queues = self._locks.queues
        places = [queues.place(name, holder) for name in names]
        return [place for place in places if place is not None and queues.is_live(place[1])]

    def _join(
        self,
        command: AcquireLocks,
        options: LockOptions,
        places: list[tuple[int, Waiter]],
        pending: WaitingRequest,
    ) -> Queued:
        queues, waiter = self._locks.queues, places[0][1]
        lock = self._locks.table.rows[waiter.name]
        if queues.names(waiter) != command.names or waiter.options.permits != options.permits:
            permits = waiter.options.permits
            raise errors.other_mode(waiter.name, command.owner, permits, lock.limit)
        if len(waiter.asked) >= LockBounds.JOINED_REQUESTS:
            raise errors.too_many_joined(waiter.name)
        for sequence, place in places:
            queues.set_requests(sequence, place, (*place.asked, pending))
        return Queued(waiter.name, lock.waiting, pending.ends - self._store.time)

    def _check_queues(self, names: tuple[str, ...], session: int | None) -> None:
        for name in names:
            self._locks.check_queue(name)
        if session is not None:
            self._sessions.check_capacity(session, len(names))

    def _enqueue(
        self, command: AcquireLocks, holder: Holder, options: LockOptions, pending: WaitingRequest
    ) -> Queued:
        names, ttl, meta = command.names, command.ttl, command.meta
        bundle = self._store.next("sequence")
        self._store.put(self._locks.queues.bundles, bundle, names)
        waiting = 0
        for name in names:
            silent = name != names[0]
            waiter = Waiter(
                name, holder, ttl, meta, options, (pending,), bundle=bundle, silent=silent
            )
            waiting = max(waiting, self._locks.scheduler.enqueue(waiter))
        return Queued(names[0], waiting, pending.ends - self._store.time)

    def _take(
        self,
        command: AcquireLocks,
        holder: Holder,
        options: LockOptions,
        limit: int,
        pending: WaitingRequest,
    ) -> AllGranted:
        ttl, meta = command.ttl, command.meta
        replies = [
            self._locks.scheduler.grant_now(
                name=name,
                holder=holder,
                ttl=ttl,
                meta=meta,
                options=options,
                limit=limit,
                request=pending.request,
                together=True,
            )
            for name in command.names
        ]
        tokens = {reply.name: reply.token for reply in replies}
        left = min(reply.expires_in for reply in replies)
        return AllGranted(tokens, holder.owner, holder.session, left)
