"""One budget of time per turn of the event loop, shared by all requests with long work.

It is not enough for each request to yield regularly: a thousand of them would still fill one turn.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable
from functools import cached_property
from typing import TypeVar

from raftcoord.server.collector import allow_for_backlog, paused
from raftcoord.shared.incremental import Incremental

BUDGET = 0.005
"""Seconds after which a turn starts no further step."""
WOKEN_PER_TURN = 64
LONG_JOBS = 4
"""Computations that may be under way beyond their first slice. Each can hold 100 MB."""

_T = TypeVar("_T")


class Pacer:
    """Scheduler of long work.

    Args:
        now: monotonic clock in seconds, which must advance within a turn. uvloop's does not.
    """

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._until: float | None = None
        self._is_scheduled = False
        self._queue: deque[asyncio.Future[None]] = deque()
        self._returned = 0  # requests at the front of the queue that this turn has woken in vain
        self._long_jobs = asyncio.Semaphore(LONG_JOBS)

    @cached_property
    def urgent(self) -> "Pacer":
        """A second queue with its own budget, so that neither kind of work can starve the other."""
        return Pacer(self._now)

    async def run(self, work: Incremental[_T]) -> _T:
        """Run a computation and return its result. Its first step never waits."""
        result = self._advance(work, -math.inf) or self._advance(work, await self.next_turn())
        if not result:
            async with self._long_jobs:
                while not result:
                    result = self._advance(work, await self.next_turn())
                    # A lookup may be building a large ring, whose new chunks make a pass slow.
                    allow_for_backlog(False)
        return result[0]

    def _advance(self, work: Incremental[_T], until: float) -> list[_T]:
        """Run at least one step, and more until a time. Return the result in a list, if any."""
        try:
            with paused():  # most objects of a step are gone at its end
                next(work)
                while self._now() < until:
                    next(work)
        except StopIteration as end:
            return [end.value]
        return []

    async def next_turn(self) -> float:
        """Wait until a turn has time left, which may be this one. Return when that time ends."""
        loop, is_new = asyncio.get_running_loop(), True
        while (is_new and self._queue) or (self._until is not None and self._now() >= self._until):
            future: asyncio.Future[None] = loop.create_future()
            if is_new:
                self._queue.append(future)
            else:  # it was woken but found the budget spent, so it keeps its place
                self._queue.insert(self._returned, future)
                self._returned += 1
            await future
            is_new = False
        if self._until is None:
            self._until = self._now() + BUDGET
            self._schedule_renewal()
        return self._until

    def wake_later(self, future: asyncio.Future[None]) -> None:
        """Resolve a future in a later turn, after those that wait already."""
        self._queue.append(future)
        self._schedule_renewal()

    def _schedule_renewal(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._renew)

    def _renew(self) -> None:
        """Renew the budget, and wake the first requests in the queue."""
        self._until, self._is_scheduled = None, False
        self._returned = 0
        for _ in range(min(len(self._queue), WOKEN_PER_TURN)):
            future = self._queue.popleft()
            if not future.done():
                future.set_result(None)
        if self._queue:
            self._schedule_renewal()
