"""Who waits for a lock, in the order of coming.

A place in a queue belongs to a holder; requests of the same holder join it, each with an end of
its own. The places of a lock are linked both ways through their sequence numbers, so that coming,
going and leaving from the middle cost the same in a queue of two and of ten thousand.

Who wants several locks at once has a place in the queue of each. All of them end at the same time,
and one of them says so.
"""

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from raftcoord.commands import Meta
from raftcoord.errors import RaftcoordError
from raftcoord.machine.events import RequestId
from raftcoord.machine.locks.options import LockOptions
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import STEP, Record, Store, Table

FIRST = "\x1f"
"""Callers' names lie behind it; locks before it belong to other resources and are in no list."""


class Holder(Record, frozen=True):
    """(session, owner), or (identity, owner) where `session` is None; else `identity` is ""."""

    session: int | None
    identity: str
    owner: str


class Lock(Record, frozen=True):
    """A lock that is held or waited for; others have no record.

    Args:
        token: of the exclusive grant; 0 where there is none.
        head, tail: sequence numbers of the first and last place; 0 where nobody waits.
        waiting: how many places there are.
        limit: permits there are: `WHOLE`, or those of a semaphore.
        taken: permits that nobody else can have now.
    """

    token: int
    head: int
    tail: int
    waiting: int
    limit: int
    taken: int


class Asked(Record, frozen=True):
    """A request that waits, until `ends` (cluster time)."""

    request: RequestId
    ends: int


class Waiter(Record, frozen=True):
    """A place in the queue of lock `name`; `previous` and `next` are 0 at the ends.

    Args:
        bundle: the number of the bundle of locks that are wanted at once; 0 where it is one.
        silent: another place of the bundle says how the wait ended.
    """

    name: str
    holder: Holder
    ttl: int | None
    meta: Meta | None
    terms: LockOptions
    asked: tuple[Asked, ...]
    previous: int = 0
    next: int = 0
    bundle: int = 0
    silent: bool = False

    def requests(self) -> tuple[RequestId, ...]:
        """Everybody who waits here."""
        return tuple([asked.request for asked in self.asked])

    def with_asked(self, asked: tuple[Asked, ...]) -> "Waiter":
        """The same place, waited at by these."""
        return replace(self, asked=asked)

    def linked(self, previous: int, following: int) -> "Waiter":
        """The same place between others."""
        return replace(self, previous=previous, next=following)


class Queues:
    """The table of places, and two indexes: (lock, holder) → sequence number, and holder → those
    of all his places. refusal: why a waiter must not have the lock; None where he may."""

    def __init__(self, ledger: Store, deadlines: Deadlines, sessions: Sessions) -> None:
        self._ledger = ledger
        self._deadlines = deadlines
        self._sessions = sessions
        self.waiters: Table[int, Waiter] = Table("waiters", int, Waiter)
        self.bundles: Table[int, tuple[str, ...]] = Table("bundles", int, tuple[str, ...])
        self._places: dict[tuple[str, Holder], int] = {}
        self.waits: dict[Holder, dict[int, bool]] = {}
        self.refusal: Callable[[Waiter], RaftcoordError | None] = lambda waiter: None

    def place(self, name: str, holder: Holder) -> tuple[int, Waiter] | None:
        """The holder's place in the queue of a lock, over or not."""
        sequence = self._places.get((name, holder))
        if sequence is None:
            return None
        return sequence, self.waiters.rows[sequence]

    def lives(self, waiter: Waiter) -> bool:
        """Whether somebody still waits there who may hold the lock."""
        session, clock = waiter.holder.session, self._ledger.clock
        if session is not None and self._sessions.live(session) is None:
            return False
        return any(asked.ends > clock for asked in waiter.asked) and self.refusal(waiter) is None

    def names(self, waiter: Waiter) -> tuple[str, ...]:
        """The locks that are waited for together."""
        if not waiter.bundle:
            return (waiter.name,)
        return self.bundles.get(waiter.bundle) or ()

    def append(self, lock: Lock, waiter: Waiter) -> Lock:
        """Put a holder at the end of the queue. Gives the lock's new record, not yet put."""
        ledger, waiters, holder = self._ledger, self.waiters, waiter.holder
        (asked,) = waiter.asked
        sequence = ledger.next("sequence")
        ledger.put(waiters, sequence, waiter.linked(lock.tail, 0))
        if lock.tail:
            last = waiters.rows[lock.tail]
            ledger.put(waiters, lock.tail, last.linked(last.previous, sequence))
        ledger.set(self._places, (waiter.name, holder), sequence)
        if not self.waits.get(holder):
            ledger.set(self.waits, holder, {})
        ledger.set(self.waits[holder], sequence, True)
        if holder.session is not None:
            self._sessions.hold(holder.session, ("wait", sequence))
        self._deadlines.arm(("wait", sequence), asked.ends)
        return replace(lock, head=lock.head or sequence, tail=sequence, waiting=lock.waiting + 1)

    def remove(self, lock: Lock, sequence: int) -> Lock:
        """Take a place out of the queue. Gives the lock's new record, not yet put."""
        ledger, waiters = self._ledger, self.waiters
        waiter = waiters.rows[sequence]
        ledger.delete(waiters, sequence)
        if waiter.bundle and not waiter.silent:
            ledger.delete(self.bundles, waiter.bundle)
        ledger.unset(self._places, (waiter.name, waiter.holder))
        waits = self.waits[waiter.holder]
        ledger.unset(waits, sequence)
        if not any(waits.values()):
            ledger.unset(self.waits, waiter.holder)
        self._deadlines.disarm(("wait", sequence))
        if waiter.holder.session is not None:
            self._sessions.let_go(waiter.holder.session, ("wait", sequence))
        if waiter.previous:
            before = waiters.rows[waiter.previous]
            ledger.put(waiters, waiter.previous, before.linked(before.previous, waiter.next))
        if waiter.next:
            behind = waiters.rows[waiter.next]
            ledger.put(waiters, waiter.next, behind.linked(waiter.previous, behind.next))
        head = waiter.next if lock.head == sequence else lock.head
        tail = waiter.previous if lock.tail == sequence else lock.tail
        return replace(lock, head=head, tail=tail, waiting=lock.waiting - 1)

    def set_asked(self, sequence: int, waiter: Waiter, asked: tuple[Asked, ...]) -> None:
        """Let these requests wait at the place."""
        self._ledger.put(self.waiters, sequence, waiter.with_asked(asked))
        self._deadlines.arm(("wait", sequence), min(item.ends for item in asked))

    def rebuild(self) -> Iterator[None]:
        """Make the index, and what the sessions hold, from the table; by steps."""
        self._places, self.waits = {}, {}
        for at, (sequence, waiter) in enumerate(self.waiters.items()):
            if not at % STEP:
                yield
            self._places[waiter.name, waiter.holder] = sequence
            self.waits.setdefault(waiter.holder, {})[sequence] = True
            if waiter.holder.session is not None:
                holding = ("wait", sequence)
                self._sessions.holdings[waiter.holder.session][holding] = True
