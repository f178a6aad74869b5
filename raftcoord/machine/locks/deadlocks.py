"""Deadlock detection: a search for cycles in the wait-for graph.

A waiter waits for the lock's holders, and for earlier waiters that cannot share the lock with it.
The search runs only when a client joins a queue. A grant cannot close a cycle, because the new
holder was already ahead of the other waiters.

Semaphores are skipped, since another permit may become free. So are elections: the leader of one is
not blocked while it campaigns in others.

A client that neither holds nor awaits a lock blocks no other, so most requests need no search.
Shared waiters have the same blockers, which are scanned once; otherwise thousands of shared waiters
would each scan all the others.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final

from raftcoord.commands.refusals import refuse
from raftcoord.errors import Deadlock, LimitReached
from raftcoord.machine.locks.options import WHOLE
from raftcoord.machine.locks.queue import RESERVED_NAMES_END, Holder, Lock
from raftcoord.machine.locks.scheduler import LockScheduler
from raftcoord.shared.incremental import Incremental

MAX_EDGES: Final = 10_000
"""Edges followed per search, which takes some ten milliseconds."""
MAX_SKIPPED: Final = 50_000
"""Non-blocking waiters and holders examined per search."""
MAX_LISTED: Final = 64
"""Waits listed in a deadlock error. Limited because the state machine stores the reply."""

_Edge = tuple[Holder, str]
"""A waiting holder and the name of the lock."""


class Deadlocks:
    """Deadlock detector."""

    def __init__(self, scheduler: LockScheduler) -> None:
        self._scheduler = scheduler

    def check(self, holder: Holder, names: Iterable[str], permits: int) -> Incremental[None]:
        """Raise Deadlock if appending the holder to these queues would close a cycle.

        Raises:
            LimitReached: the graph is too large to search.
        """
        scheduler = self._scheduler
        if scheduler.grants.held.get(holder) or scheduler.queues.waits.get(holder):
            yield from _Search(scheduler, holder).run(names, permits)


class _Search:
    """One traversal of the wait-for graph.

    Attributes:
        _parents: each holder found → the wait that led to it.
        _shared: waiters from which the queue was already scanned on behalf of a shared waiter.
    """

    def __init__(self, scheduler: LockScheduler, holder: Holder) -> None:
        self._scheduler = scheduler
        self._queues = scheduler.queues
        self._grants = scheduler.grants
        self._holder = holder
        self._parents: dict[Holder, _Edge] = {}
        self._todo: list[Holder] = []
        self._shared: set[int] = set()
        self._edges = 0
        self._skipped = 0

    def run(self, names: Iterable[str], permits: int) -> Incremental[None]:
        """Run the search; see `Deadlocks.check`."""
        for name in names:
            lock = self._scheduler.table.get(name)
            if lock is not None:
                yield from self._follow(name, lock, self._holder, permits, lock.tail)
        while self._todo:
            waiting = self._todo.pop()
            for sequence, present in list((self._queues.waits.get(waiting) or {}).items()):
                if present:
                    waiter = self._queues.waiters.rows[sequence]
                    lock, permits = self._scheduler.table.rows[waiter.name], waiter.options.permits
                    yield from self._follow(waiter.name, lock, waiting, permits, waiter.previous)

    def _follow(
        self, name: str, lock: Lock, holder: Holder, permits: int, sequence: int
    ) -> Incremental[None]:
        """Record the blockers of a holder that waits directly behind waiter `sequence`."""
        edge = holder, name
        for blocker in self._blockers(name, lock, holder, permits, sequence):
            yield
            if blocker is None:
                self._skip()
                continue
            self._edges += 1
            if self._edges > MAX_EDGES:
                raise _search_limit(MAX_EDGES)
            if blocker == self._holder:
                raise _deadlock(_cycle(self._holder, edge, self._parents))
            if blocker not in self._parents:
                self._parents[blocker] = edge
                self._todo.append(blocker)

    def _blockers(
        self, name: str, lock: Lock, holder: Holder, permits: int, sequence: int
    ) -> Iterator[Holder | None]:
        """Yield each holder that blocks this one, and None for each that is skipped."""
        if lock.limit != WHOLE or name < RESERVED_NAMES_END:
            return
        seen: list[int] = []
        while sequence:
            if permits != WHOLE:
                if sequence in self._shared:
                    return
                self._shared.add(sequence)
                seen.append(sequence)
            waiter = self._queues.waiters.rows[sequence]
            sequence = waiter.previous
            if not self._queues.is_live(waiter):
                yield None
                continue
            if self._scheduler.has_one_of(holder, waiter):  # this waiter may still block others
                self._shared.difference_update(seen)
                seen.clear()
                yield None
                continue
            exclusive = waiter.options.permits == WHOLE
            if exclusive or waiter.bundle or permits == WHOLE:
                yield waiter.holder
            else:
                yield None
            if exclusive:  # an exclusive waiter already waits for all that are ahead of it
                return
        # A copy, because the entry may pause. The search ends before it has seen more than these.
        for token in list(islice(self._grants.tokens_of(name, lock), MAX_EDGES + MAX_SKIPPED + 2)):
            grant = self._grants.with_packed_meta(token)
            beside = WHOLE not in (permits, grant.options.permits)
            if not beside and self._grants.live(token, grant) is not None:
                yield grant.holder
            else:
                yield None

    def _skip(self) -> None:
        self._skipped += 1
        if self._skipped > MAX_SKIPPED:
            raise _search_limit(MAX_SKIPPED)


def _search_limit(limit: int) -> LimitReached:
    return refuse(LimitReached, field="wait", limit=limit, reason="search")


def _cycle(holder: Holder, edge: _Edge, parents: dict[Holder, _Edge]) -> list[_Edge]:
    """Return the waits of the cycle, starting with the holder's own."""
    edges = [edge]
    while edges[-1][0] != holder:
        edges.append(parents[edges[-1][0]])
    return edges[::-1]


def _deadlock(edges: list[_Edge]) -> Deadlock:
    cycle = [
        {"session": holder.session, "owner": holder.owner, "name": name}
        for holder, name in edges[:MAX_LISTED]
    ]
    return deadlock_error(cycle, len(edges) - len(cycle))


def deadlock_error(cycle: list[dict[str, Any]], others: int) -> Deadlock:
    """Return the error for a cycle. `others` counts the waits that are not listed."""
    more = {"others": others} if others else {}
    return refuse(Deadlock, cycle=cycle, **more)
