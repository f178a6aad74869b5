"""Whose turn it is: how a lock goes from who has it to who waits.

The rules:

- Nobody passes the head of the queue: a lock that somebody waits for has no room for others.
- What a grant took and leaves goes to the living waiters in the same entry, from the head on, as
  long as there is room for the next: so those who share are let in together, and who wants the
  lock alone is not passed by them. A lease starts then.
- One entry lets in `GRANTS` at most from a queue, and one where it made `CHANGES` already; the next
  entries go on. Ten thousand who share a lock would stop the machine for a third of a second, and
  a session may leave a thousand such locks.
- An exclusive grant, or a wait, whose end was not collected yet counts as gone; whoever changes
  the lock collects it on the way. Permits of other grants are free when these are collected: a
  semaphore may have a hundred thousand, and is not searched for them.
- Who waits for several locks at once holds none of them meanwhile. He gets all when it is his turn
  in every queue and there is room in every lock. Who holds one of them may pass him on another:
  else each would wait for the other.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from msgspec import Raw
from msgspec.structs import replace

from raftcoord.commands import AllGranted, Granted, Meta
from raftcoord.errors import LockHeld, RaftcoordError
from raftcoord.machine.events import AllLocksGranted, RequestId, WaitEnded
from raftcoord.machine.locks import errors as refusals
from raftcoord.machine.locks.grants import Grant, Grants, HolderView
from raftcoord.machine.locks.options import WHOLE, LockOptions
from raftcoord.machine.locks.queue import Holder, Lock, Queues, Waiter
from raftcoord.machine.requests.dedup import RequestDedup
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Store, Table

GRANTS: Final = 256
CHANGES: Final = 4_096
PASSED: Final = 8
"""Waiters for several locks that somebody who holds one of them passes at most."""
CLOSED: Final = 256
"""Closed grants among which the one that opens first is looked for, the oldest; a semaphore that
limits a rate may have a hundred thousand."""
ELSEWHERE: Final = 64
"""Waits of a new holder that are looked at, whether he may pass somebody there now."""
SHOWN: Final = 16
"""Holders that a refusal names at most."""


class LockTable(Table[str, Lock]):
    """The locks that are held or waited for."""

    __slots__ = ()

    def read(self, data: Raw) -> list[tuple[str, Lock]]:
        """Rows that a snapshot wrote. Those of one holder share their numbers, as `_with` makes
        them: each would have 64 bytes of its own."""
        return [
            (name, Lock(it.token, it.head, it.tail, it.waiting, WHOLE, WHOLE) if it.token else it)
            for name, it in super().read(data)
        ]


class LockScheduler:
    """The table of locks that are held or waited for, with their grants and queues."""

    def __init__(
        self, ledger: Store, deadlines: Deadlines, sessions: Sessions, answers: RequestDedup
    ) -> None:
        self._ledger = ledger
        self._deadlines = deadlines
        self._sessions = sessions
        self._answers = answers
        self.table = LockTable("locks", str, Lock, ordered=True)
        self.grants = Grants(ledger, deadlines, sessions)
        self.queues = Queues(ledger, deadlines, sessions)

    def taken(self, lock: Lock) -> int:
        """The permits that nobody else can have."""
        return 0 if lock.token and self.grants.is_over(lock.token) else lock.taken

    def take(
        self,
        name: str,
        holder: Holder,
        ttl: int | None,
        meta: Meta | None,
        terms: LockOptions,
        limit: int,
        request: RequestId,
        *,
        simple: bool = False,
        together: bool = False,
    ) -> Granted:
        """Give the lock to who did not wait; there is room."""
        lock = self.table.get(name)
        if lock is not None and lock.token:  # all that is left of it is over
            self.free(lock.token, self.grants.why_over(lock.token))
            lock = self.table.get(name)
        while lock is not None and lock.head:  # of those who waited too, or he passes them
            waiter = self.queues.waiters.rows[lock.head]
            if self.queues.lives(waiter):
                break
            lock = self.queues.remove(lock, lock.head)
            self.tell(waiter, waiter.requests(), self.late(waiter, lock))
        if lock is not None:
            lock = self._without_former(name, lock, holder)
        if lock is None or not (lock.taken or lock.head):
            lock = Lock(0, 0, 0, 0, limit, 0)
        reply = self.grants.give(
            name, holder, ttl, meta, terms, (request,), simple=simple, together=together
        )
        self._ledger.put(self.table, name, _with(lock, reply.token, terms))
        return reply

    def _without_former(self, name: str, lock: Lock, holder: Holder) -> Lock:
        """Collect a grant of the holder's beside others that is over: it has a new one now."""
        token = self.grants.token(name, holder)
        if not token:
            return lock
        grant, reason = self.grants.table[token], self.grants.why_over(token)
        until = self.grants.closed_until(grant, reason)
        if until:
            self.grants.close(token, grant, until, reason)
            return lock
        taken = lock.taken - grant.terms.permits
        self.grants.end(token, grant, reason, last=not taken)
        return replace(lock, taken=taken)

    def free(self, token: int, reason: str, grant: Grant | None = None) -> None:
        """End a grant, and let in who waits. grant: where the caller has read it."""
        grant = grant or self.grants.table[token]
        until = self.grants.closed_until(grant, reason)
        if until:
            self.grants.close(token, grant, until, reason)
            return
        lock = self.table.rows[grant.name]
        taken = lock.taken - grant.terms.permits
        self.grants.end(token, grant, reason, last=not taken)
        self.serve(grant.name, Lock(0, lock.head, lock.tail, lock.waiting, lock.limit, taken))

    def serve(self, name: str, lock: Lock) -> None:
        """Let in from the head of the queue whom there is room for, and put the lock's record."""
        served = 0
        while lock.head:
            sequence = lock.head
            waiter = self.queues.waiters.rows[sequence]
            if not self.queues.lives(waiter):
                lock = self.queues.remove(lock, sequence)
                self.tell(waiter, waiter.requests(), self.late(waiter, lock))
                continue
            if waiter.bundle and not self._may_have_all(waiter, lock):
                sequence = self._who_passes(lock)
                if not sequence:
                    break
                waiter = self.queues.waiters.rows[sequence]
            if lock.taken + waiter.terms.permits > lock.limit:
                break
            if served == GRANTS or (served and self._ledger.changed() >= CHANGES):
                self._deadlines.arm(("lock", name), self._ledger.clock)
                break
            served += 1
            lock = self._let_in(lock, sequence, waiter)
        if lock.taken or lock.head:
            self._ledger.put(self.table, name, lock)
        elif name in self.table.rows:
            self._ledger.delete(self.table, name)

    def go_on(self, name: str) -> None:
        """More are to be let in than one entry does."""
        self._deadlines.disarm(("lock", name))
        lock = self.table.get(name)
        if lock is not None:
            self.serve(name, lock)

    def _let_in(self, lock: Lock, sequence: int, waiter: Waiter) -> Lock:
        """End the wait at this place with a grant. Gives the lock's new record, not yet put."""
        if waiter.bundle:
            return self._let_in_to_all(lock, waiter)
        lock = self.queues.remove(lock, sequence)
        lock = self._without_former(waiter.name, lock, waiter.holder)
        return _with(lock, self._grant_to(waiter, lock), waiter.terms)

    def _grant_to(self, waiter: Waiter, lock: Lock) -> int:
        requests = self._heard(waiter, lock)
        reply = self.grants.give(
            waiter.name, waiter.holder, waiter.ttl, waiter.meta, waiter.terms, requests
        )
        self._answers.settle(requests, reply)
        self._pass_elsewhere(waiter.holder)
        return reply.token

    def _pass_elsewhere(self, holder: Holder) -> None:
        """Who has a lock now may pass those who wait for it and others, where he waits himself."""
        for sequence, there in islice((self.queues.waits.get(holder) or {}).items(), ELSEWHERE):
            if there:
                name = self.queues.waiters.rows[sequence].name
                lock = self.table.rows[name]
                if self.queues.waiters.rows[lock.head].bundle and lock.taken < lock.limit:
                    self._deadlines.arm(("lock", name), self._ledger.clock)

    def _heard(self, waiter: Waiter, lock: Lock) -> tuple[RequestId, ...]:
        """The requests at the place that wait still; the others are told that they do not."""
        clock = self._ledger.clock
        late = tuple([asked.request for asked in waiter.asked if asked.ends <= clock])
        if late:
            self._end_wait(waiter.name, late, self.late(waiter, lock))
        return tuple([asked.request for asked in waiter.asked if asked.ends > clock])

    # Several locks at once.

    def _let_in_to_all(self, here: Lock, waiter: Waiter) -> Lock:
        """The same for who waits for several; the other locks' records are put."""
        names, holder, terms = self.queues.names(waiter), waiter.holder, waiter.terms
        requests = self._heard(waiter, here)
        tokens, left = {}, []
        for name in names:
            lock = here if name == waiter.name else self.table.rows[name]
            place = self.queues.place(name, holder)
            assert place is not None
            lock = self.queues.remove(lock, place[0])
            lock = self._without_former(name, lock, holder)
            reply = self.grants.give(
                name, holder, waiter.ttl, waiter.meta, terms, requests, together=True
            )
            lock = _with(lock, reply.token, terms)
            tokens[name] = reply.token
            left.append(reply.expires_in)
            if name == waiter.name:
                here = lock
            else:
                self._ledger.put(self.table, name, lock)
                if lock.head and lock.taken < lock.limit:  # others may share it
                    self._deadlines.arm(("lock", name), self._ledger.clock)
        answer = AllGranted(tokens, holder.owner, holder.session, min(left))
        self._answers.settle(requests, answer)
        self._ledger.emit("lock.all-granted", names[0], AllLocksGranted(requests, answer))
        self._pass_elsewhere(holder)
        return here

    def _may_have_all(self, waiter: Waiter, here: Lock) -> bool:
        """Whether it is this one's turn in every queue, and every lock has room."""
        names = self.queues.names(waiter)
        for name in names:
            lock = here if name == waiter.name else self.table.get(name)
            place = self.queues.place(name, waiter.holder)
            if lock is None or place is None or not self.queues.lives(place[1]):
                return False
            if lock.taken + waiter.terms.permits > lock.limit:
                return False
            if self.barred(lock, waiter.holder, place[0]):
                return False
        return bool(names)

    def _who_passes(self, lock: Lock) -> int:
        """The first place behind the head that it does not keep waiting; 0 where there is none."""
        sequence = lock.head
        for _ in range(PASSED):
            if not self.queues.waiters.rows[sequence].bundle:
                return 0
            sequence = self.queues.waiters.rows[sequence].next
            if not sequence:
                return 0
            waiter = self.queues.waiters.rows[sequence]
            if not self.queues.lives(waiter) or self.barred(lock, waiter.holder, sequence):
                continue
            if not waiter.bundle or self._may_have_all(waiter, lock):
                return sequence
        return 0

    def barred(self, lock: Lock, holder: Holder | None, place: int = 0) -> bool:
        """Whether a living waiter before the place (0: the end) is not to be passed by the holder.

        Looks at one place, unless more waits are over than an entry may collect.
        """
        sequence, passed = lock.head, 0
        while sequence != place:
            waiter = self.queues.waiters.rows[sequence]
            if self.queues.lives(waiter):
                passed += 1
                if passed > PASSED or not self.has_one_of(holder, waiter):
                    return True
            sequence = waiter.next
        return False

    def has_one_of(self, holder: Holder | None, waiter: Waiter) -> bool:
        """Whether the holder has one of the locks that the other one waits for together."""
        if not waiter.bundle or holder is None or not self.grants.held.get(holder):
            return False  # most have nothing, which saves a look at all of them
        for name in self.queues.names(waiter):
            lock = self.table.get(name)
            if lock is not None and self.grants.of(name, lock, holder) is not None:
                return True
        return False

    # Coming and going.

    def enqueue(self, waiter: Waiter) -> int:
        """Put a holder at the end of the queue; how many wait then."""
        lock = self.table.get(waiter.name) or Lock(0, 0, 0, 0, WHOLE, 0)
        lock = self.queues.append(lock, waiter)
        self._ledger.put(self.table, waiter.name, lock)
        return lock.waiting

    def collect(self, name: str, holder: Holder) -> None:
        """End what is over and stands in the way of this holder, who is about to queue."""
        former = self.queues.place(name, holder)
        if former is not None:  # it has lost its place
            waiter = former[1]
            self.leave_all(waiter, waiter.requests(), self.late(waiter, self.table.rows[name]))
        lock = self.table.get(name)
        if lock is not None and lock.token and self.grants.is_over(lock.token):
            self.free(lock.token, self.grants.why_over(lock.token))

    def has_room(self, name: str, holder: Holder, terms: LockOptions) -> bool:
        """Whether it can be taken on these terms now."""
        lock = self.table.get(name)
        if lock is None:
            return True
        return self.taken(lock) + terms.permits <= lock.limit and not self.barred(lock, holder)

    def leave_all(
        self, waiter: Waiter, requests: tuple[RequestId, ...], error: RaftcoordError
    ) -> None:
        """These requests wait no more, in no queue."""
        # Of several locks, the place that speaks for all may have been collected before the others.
        for name in self.queues.names(waiter) or (waiter.name,):
            place = self.queues.place(name, waiter.holder)
            if place is not None:
                self.leave(*place, requests, error)

    def leave(
        self, sequence: int, waiter: Waiter, requests: tuple[RequestId, ...], error: RaftcoordError
    ) -> None:
        """These requests wait no more at the place; without others the place goes too, and there
        may be room for who stood behind it."""
        rest = tuple([asked for asked in waiter.asked if asked.request not in requests])
        self.tell(waiter, requests, error)
        if rest:
            self.queues.set_asked(sequence, waiter, rest)
            return
        lock = self.queues.remove(self.table.rows[waiter.name], sequence)
        if lock.taken >= lock.limit:
            self._ledger.put(self.table, waiter.name, lock)
        else:
            self.serve(waiter.name, lock)

    def tell(self, waiter: Waiter, requests: tuple[RequestId, ...], error: RaftcoordError) -> None:
        """The wait of these requests is over, as far as this place is to say so."""
        if not waiter.silent:
            self._end_wait(waiter.name, requests, error)

    def _end_wait(self, name: str, requests: tuple[RequestId, ...], error: RaftcoordError) -> None:
        self._answers.settle(requests, error)
        self._ledger.emit("lock.wait-ended", name, WaitEnded(requests, error))

    def late(self, waiter: Waiter, lock: Lock) -> RaftcoordError:
        """What a waiter is told whose session, right or wait is over before this was looked for."""
        session = waiter.holder.session
        if session is not None and self._sessions.live(session) is None:
            return refusals.session_gone(session)
        forbidden = self.queues.refusal(waiter)
        if forbidden is not None:
            return forbidden
        return self.held_error(waiter.name, lock, lock.waiting, queued=waiter.previous != 0)

    def holders(self, name: str, lock: Lock, most: int) -> tuple[list[HolderView], int | None]:
        """The first holders, and, where nobody has what is taken, in how many milliseconds the
        first of it opens, as far as `CLOSED` are looked at."""
        found: list[HolderView] = []
        closed: list[int] = []
        for token, grant in self.grants.all_of(name, lock):
            if self.grants.live(token) is not None:
                found.append(self.grants.view(token, grant, lock.limit))
                if len(found) == most:
                    break
            elif grant.closed:
                if found or len(closed) == CLOSED:
                    break
                assert grant.expires is not None
                closed.append(max(grant.expires - self._ledger.time, 0))
        return found, min(closed, default=None) if not found else None

    def still_held(self, sequence: int, waiter: Waiter) -> LockHeld:
        """What who waited long enough is told: what he waits for, the first of several."""
        for name in self.queues.names(waiter):
            place = self.queues.place(name, waiter.holder)
            if place is not None and place[0] != sequence:
                lock = self.table.rows[name]
                if lock.taken + waiter.terms.permits > lock.limit:
                    queued = place[1].previous != 0
                    return self.held_error(name, lock, lock.waiting - 1, queued=queued)
        lock, queued = self.table.rows[waiter.name], waiter.previous != 0
        return self.held_error(waiter.name, lock, lock.waiting - 1, queued=queued)

    def held_error(self, name: str, lock: Lock, others: int, *, queued: bool) -> LockHeld:
        """Why there is no room in the lock."""
        holders, opens_in = self.holders(name, lock, SHOWN)
        return refusals.held(name, holders, others, queued=queued, opens_in=opens_in)

    def rebuild(self) -> Iterator[None]:
        """Make the indexes from the tables; by steps."""
        yield from self.grants.rebuild()
        yield from self.queues.rebuild()


def _with(lock: Lock, token: int, terms: LockOptions) -> Lock:
    """The lock with one more grant."""
    if terms.permits == WHOLE:
        return Lock(token, lock.head, lock.tail, lock.waiting, WHOLE, WHOLE)
    return replace(lock, taken=lock.taken + terms.permits)
