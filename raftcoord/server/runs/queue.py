"""The runs of one saga by the time at which they are due, and the claims that wait for them."""

import asyncio
import math
from collections import OrderedDict
from collections.abc import Iterator, Mapping
from itertools import chain

from raftcoord.machine.store.rows import clear_incrementally
from raftcoord.machine.store.sorted_keys import SortedKeys
from raftcoord.server.runs.lanes import NEVER_HELD, BusyWorkers, Due, Lane
from raftcoord.shared.saga_hooks import GATE

Choice = Due | str | None
"""What ends a claim's wait: a due run, the key of a run that is about to begin, or the timeout."""


class RunQueue:
    """The queue of the workers of one saga that have the same functions.

    Args:
        steps: the participants that they have functions for; None for all but the gate.
        identity: the one that has its place in `DueRuns.places`.

    Attributes:
        knows_gate: whether its workers may get a run with the participant `GATE`.
        busy: the runs that it has handed out, until they are finished or unlocked.
        used_at: event-loop time of its last claim.
        is_filled: whether it has the runs from before its creation.
        timer: serves its waiting claims at `fires_at`, by `DueRuns.now`.
        idle_timer: drops it if it is unused.
    """

    idle_timer: asyncio.TimerHandle

    def __init__(self, prefix: str, steps: frozenset[str] | None, identity: str) -> None:
        self.prefix = prefix
        self.steps = steps
        self.knows_gate = steps is not None and GATE in steps
        self.identity = identity
        self.busy = BusyWorkers()
        self.used_at = 0.0
        self.is_filled = False
        self.timer: asyncio.Handle | None = None
        self.fires_at = math.inf
        self._current: dict[int, Due] = {}
        # A heap would keep replaced entries, and many timeouts at once replace all of them.
        self._lanes: list[SortedKeys[Due]] = [SortedKeys() for _ in Lane]
        self._firsts: dict[Lane, Due] = {}
        self._waiting: OrderedDict[int, dict[asyncio.Future[Choice], None]] = OrderedDict()

    def knows(self, step: str) -> bool:
        """Return whether its workers have the functions of a participant."""
        return self.steps is None or step in self.steps

    # Runs.

    def __contains__(self, number: int) -> bool:
        return number in self._current

    def put(self, due: Due) -> None:
        """Add a run, or replace its time and lane."""
        if (former := self._current.get(due.number)) is not None:
            self._leave_lane(former)
        self._current[due.number] = due  # removing it first would make the dict resize
        self._lanes[due.lane].update([due], present=(due,))
        if due < self._firsts.setdefault(due.lane, due):
            self._firsts[due.lane] = due

    def discard(self, number: int) -> None:
        """Remove a run if it is in the queue."""
        if number in self._current:
            self._leave_lane(self._current.pop(number))

    def _leave_lane(self, due: Due) -> None:
        lane = self._lanes[due.lane]
        lane.update([due], present=())
        if self._firsts[due.lane] == due:
            if (following := next(lane.after(None), None)) is None:
                del self._firsts[due.lane]
            else:
                self._firsts[due.lane] = following

    def clear(self) -> Iterator[None]:
        """Remove all runs. Return the steps that free their memory: 28 ms for 100,000 at once."""
        lanes = [lane.free_incrementally() for lane in self._lanes]
        freeing = chain(clear_incrementally(self._current), *lanes)
        self.busy = BusyWorkers()  # no event may report the end of those runs
        self._current = {}
        self._lanes = [SortedKeys() for _ in Lane]
        self._firsts = {}
        self.is_filled = False
        return freeing

    def firsts(self, *, is_full: bool) -> Mapping[Lane, Due]:
        """Return the run that is due first in each lane, without those that are held back."""
        if is_full:
            return {lane: due for lane, due in self._firsts.items() if lane in NEVER_HELD}
        return self._firsts

    def first_time(self, *, is_full: bool = False) -> float:
        """Return the time before which none of the `firsts` is due."""
        firsts = self.firsts(is_full=is_full)
        return min(firsts.values()).time if firsts else math.inf

    # Claims.

    @property
    def has_waiters(self) -> bool:
        """Whether a claim is waiting."""
        return bool(self._waiting)

    def add_waiter(self, session: int, future: asyncio.Future[Choice]) -> None:
        """Let a claim of this session wait."""
        self._waiting.setdefault(session, {})[future] = None

    def remove_waiter(self, session: int, future: asyncio.Future[Choice]) -> None:
        """Remove a claim if it is still waiting."""
        futures = self._waiting.get(session, {})
        futures.pop(future, None)
        if not futures:
            self._waiting.pop(session, None)

    def wake(self, choice: Choice) -> bool:
        """End the wait of one claim. Return False if none is waiting.

        Sessions take turns, so that a burst of runs is spread over all processes.
        """
        while self._waiting:
            session, futures = next(iter(self._waiting.items()))
            self._waiting.move_to_end(session)
            future = next(iter(futures))
            self.remove_waiter(session, future)
            if not future.done():
                future.set_result(choice)
                return True
        return False
