"""Whether a wait would never end, because somebody in front waits for the caller.

Who waits, waits for those who have the lock and for those in front of him who are not let in beside
him. Looked for when somebody queues, since only then a circle can close: a grant makes a holder of
who was in front anyway. None is looked for through semaphores: another permit may come free.

Nor through elections: who leads one and is a candidate in others does not stand still meanwhile.

Who has nothing and waits for nothing keeps nobody waiting, so most need no search.

Those who share wait for the same ones in front, for whom only the first of them looks: else each of
thousands who share a queue would look at all the others.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from raftcoord.commands.refusals import refuse
from raftcoord.errors import Deadlock, LimitReached
from raftcoord.machine.locks.options import WHOLE
from raftcoord.machine.locks.queue import FIRST, Holder, Lock
from raftcoord.machine.locks.scheduler import LockScheduler

EDGES: Final = 10_000
"""Looked at for one wait at most; it takes some ten milliseconds."""
PASSED_OVER: Final = 50_000
"""Places and holders that keep nobody waiting, looked at for one wait at most."""
TOLD: Final = 64
"""Waits of a circle that a refusal names at most: the machine keeps the answer."""

_Step = tuple[Holder, str]
"""Who waits, and for which lock."""


class Deadlocks:
    """Looks for circles in who waits for whom."""

    def __init__(self, turns: LockScheduler) -> None:
        self._turns = turns

    def check(self, holder: Holder, names: Iterable[str], permits: int) -> None:
        """Raise Deadlock where the holder would wait for himself at the end of these queues.

        Raises:
            LimitReached: there is too much to look at.
        """
        turns = self._turns
        if turns.grants.held.get(holder) or turns.queues.waits.get(holder):
            _Search(turns, holder).run(names, permits)


class _Search:
    """One search: for whom somebody waits, and for whom those do.

    came: whom it found, and through which wait. shared: places from which on to the front somebody
    who shares has looked.
    """

    def __init__(self, turns: LockScheduler, holder: Holder) -> None:
        self._turns = turns
        self._queues = turns.queues
        self._grants = turns.grants
        self._holder = holder
        self._came: dict[Holder, _Step] = {}
        self._todo: list[Holder] = []
        self._shared: set[int] = set()
        self._edges = 0
        self._passed_over = 0

    def run(self, names: Iterable[str], permits: int) -> None:
        """As `Deadlocks.check`."""
        for name in names:
            lock = self._turns.table.get(name)
            if lock is not None:
                self._follow(name, lock, self._holder, permits, lock.tail)
        while self._todo:
            waiting = self._todo.pop()
            for sequence, there in list((self._queues.waits.get(waiting) or {}).items()):
                if there:
                    waiter = self._queues.waiters.rows[sequence]
                    lock, permits = self._turns.table.rows[waiter.name], waiter.terms.permits
                    self._follow(waiter.name, lock, waiting, permits, waiter.previous)

    def _follow(self, name: str, lock: Lock, holder: Holder, permits: int, sequence: int) -> None:
        """Note for whom a holder waits at the place behind this one."""
        step = holder, name
        for blocker in self._in_front(name, lock, holder, permits, sequence):
            self._edges += 1
            if self._edges > EDGES:
                raise _too_much(EDGES)
            if blocker == self._holder:
                raise _deadlock(_circle(self._holder, step, self._came))
            if blocker not in self._came:
                self._came[blocker] = step
                self._todo.append(blocker)

    def _in_front(
        self, name: str, lock: Lock, holder: Holder, permits: int, sequence: int
    ) -> Iterator[Holder]:
        if lock.limit != WHOLE or name < FIRST:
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
            if not self._queues.lives(waiter):
                self._pass_over()
                continue
            if self._turns.has_one_of(holder, waiter):  # others may have to wait for this one
                self._shared.difference_update(seen)
                seen.clear()
                self._pass_over()
                continue
            alone = waiter.terms.permits == WHOLE
            if alone or waiter.bundle or permits == WHOLE:
                yield waiter.holder
            else:
                self._pass_over()
            if alone:  # he waits for all in front of him
                return
        for token, grant in self._grants.all_of(name, lock):
            beside = WHOLE not in (permits, grant.terms.permits)
            if not beside and self._grants.live(token) is not None:
                yield grant.holder
            else:
                self._pass_over()

    def _pass_over(self) -> None:
        self._passed_over += 1
        if self._passed_over > PASSED_OVER:
            raise _too_much(PASSED_OVER)


def _too_much(limit: int) -> LimitReached:
    return refuse(LimitReached, field="wait", limit=limit, reason="search")


def _circle(holder: Holder, step: _Step, came: dict[Holder, _Step]) -> list[_Step]:
    """The waits from the holder's own to the one for him."""
    steps = [step]
    while steps[-1][0] != holder:
        steps.append(came[steps[-1][0]])
    return steps[::-1]


def _deadlock(steps: list[_Step]) -> Deadlock:
    cycle = [
        {"session": who.session, "owner": who.owner, "name": name} for who, name in steps[:TOLD]
    ]
    return circle_of(cycle, len(steps) - len(cycle))


def circle_of(cycle: list[dict[str, Any]], others: int) -> Deadlock:
    """The refusal of a wait that would close a circle. others: waits in it that are not told."""
    more = {"others": others} if others else {}
    return refuse(Deadlock, cycle=cycle, **more)
