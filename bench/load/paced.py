"""Open-loop load in any dialect: operations arrive at random, at the average rate `Job.rate`.

Latency counts from the arrival, so it includes any wait for a free connection. A thread times the
arrivals: the event loop's timers are rounded to a millisecond, which is as long as a whole write.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from random import Random
from time import perf_counter

from bench.load.callers import HttpCaller
from bench.load.jobs import Job, Tally


class _PooledCaller(HttpCaller):
    """Caller that returns to its pool after each operation."""

    def __init__(
        self, job: Job, number: int, tally: Tally, on_free: Callable[[HttpCaller], None]
    ) -> None:
        super().__init__(job, number, tally)
        self._on_free = on_free

    def begin(self) -> None:
        self._on_free(self)


class PacedCallers:
    """A pool of `Job.callers` connections that serves Poisson arrivals. It acts as one `Caller`."""

    def __init__(self, job: Job, tally: Tally) -> None:
        self._loop = asyncio.get_running_loop()
        self._rate = job.rate
        self._tally = tally
        self._callers = [_PooledCaller(job, at, tally, self._freed) for at in range(job.callers)]
        self._free: deque[HttpCaller] = deque(self._callers)
        self._arrivals: deque[float] = deque()
        self._closed = threading.Event()
        self._clock = threading.Thread(target=self._time_arrivals)
        self.done: asyncio.Future[None] = self._loop.create_future()

    async def connect(self) -> None:
        await asyncio.gather(*(caller.connect() for caller in self._callers))

    def begin(self) -> None:
        self._clock.start()

    def close(self) -> None:
        self._closed.set()
        if self._clock.is_alive():
            self._clock.join()
        for caller in self._callers:
            caller.close()

    def _time_arrivals(self) -> None:
        random, due = Random(1), perf_counter()  # every system gets the same arrivals
        while not self._closed.wait(due - perf_counter()):
            self._loop.call_soon_threadsafe(self.arrive, due)
            due += random.expovariate(self._rate)

    def arrive(self, time: float) -> None:
        """Start or queue an operation that arrived at this time of `perf_counter`."""
        if not self._tally.over:
            self._arrivals.append(time)
        self._dispatch()

    def _freed(self, caller: HttpCaller) -> None:
        self._free.append(caller)
        self._dispatch()

    def _dispatch(self) -> None:
        while self._arrivals and self._free:
            self._free.popleft().start(self._arrivals.popleft())
        if self._tally.over and len(self._free) == len(self._callers) and not self.done.done():
            self.done.set_result(None)
