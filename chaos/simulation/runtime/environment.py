"""Environment of a simulated process: virtual clock, simulated disk and seeded randomness."""

import errno
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, NoReturn

from chaos.simulation.runtime.disk import Call, Killed, SimDisk
from chaos.simulation.runtime.hosts import CURRENT
from chaos.simulation.runtime.loop import VirtualLoop
from raftcoord.consensus.environment import FAILED, JobDone

_MAX_UPTIME = 1e5
"""Maximum uptime of a host, in seconds, when a process starts on it."""
_UNIX_START = 1.8e9
"""Unix time at which a simulation begins."""
_STALL_POLL = 0.05
"""Seconds between checks whether a stall of the disk has ended."""


class Exit(BaseException):
    """Raised when a simulated process exits by itself."""


class SimEnvironment:
    """The `Environment` of one simulated process.

    Args:
        rate: speed of the monotonic clock; 1.01 is 1% fast. Each process gets a random origin, so
            readings are not comparable across restarts.
        sync: minimum and maximum duration of a disk job, in seconds.
        stopped: called with the reason when the process exits by itself.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        disk: SimDisk,
        rng: Random,
        *,
        rate: float,
        sync: tuple[float, float],
        stopped: Callable[[str], None],
    ) -> None:
        self.disk = disk
        self.sync = sync
        self.rate = rate
        self.forks_wait = False
        """While this is set, no child process ends."""
        self.hanging: set[Call] = set()
        """A job that makes one of these calls does not end, and so blocks its lane."""
        self.hung_since: dict[str, float] = {}
        """Lane → virtual time since which such a job has blocked it."""
        self._loop = loop
        self._rng = rng
        self._stopped = stopped
        self._since = loop.time()
        self._reading = rng.uniform(0.0, _MAX_UPTIME)
        self._host = CURRENT.get()
        self.run_clock_at(rate)
        self._lanes = defaultdict[str, deque[tuple[Callable[[], Any], JobDone]]](deque)
        self._ended_jobs = Counter[str]()
        self._stalled_until = 0.0

    def monotonic(self) -> float:
        """Return this host's clock reading in seconds."""
        return self._reading + (self._loop.now - self._since) * self.rate

    def unix_time(self) -> float:
        """Return the wall clock, which is the same on all hosts."""
        return _UNIX_START + self._loop.now

    def run_clock_at(self, rate: float) -> None:
        """Set the speed of the monotonic clock. New timers follow it unless `rate` is 0."""
        self._reading, self._since = self.monotonic(), self._loop.time()
        self.rate = rate
        if self._host is not None and rate:
            self._host.pace = 1 / rate

    def jump_clock(self, seconds: float) -> None:
        """Move the monotonic clock forward."""
        self._reading += seconds

    def stall(self, seconds: float) -> None:
        """Start no disk job until `seconds` from now."""
        self._stalled_until = max(self._stalled_until, self._loop.time() + seconds)

    @property
    def is_stalled(self) -> bool:
        """Whether all jobs wait, or those with certain calls."""
        return bool(self.hanging) or self._stalled_until > self._loop.time()

    def end_stall(self) -> None:
        """End the stall early, and let hanging calls return."""
        self._stalled_until = 0.0
        self.hanging.clear()

    def random(self) -> float:
        return self._rng.random()

    def random_bytes(self, count: int) -> bytes:
        return self._rng.randbytes(count)

    def run(self, job: Callable[[], Any], done: JobDone, *, lane: str = "journal") -> None:
        """Run a job atomically after the lane's earlier jobs and a random disk latency.

        A job of the journal ends only after that latency has passed for each of its syncs.
        """
        queue = self._lanes[lane]
        queue.append((job, done))
        if len(queue) == 1:
            self._start_job(lane)

    def progress(self, lane: str) -> int | None:
        """Return the number of the lane's jobs that have ended, or None if it has no job."""
        return self._ended_jobs[lane] if self._lanes[lane] else None

    def _start_job(self, lane: str) -> None:
        """Start the lane's first job, at the speed that the disk has now."""
        if self._stalled_until > self._loop.time():
            when = min(self._loop.time() + _STALL_POLL, self._stalled_until)
            self._loop.call_at(when, self._start_job, lane)
            return
        least, most = self.sync
        latency = least + (most - least) * self._rng.random()
        self._loop.call_at(self._loop.time() + latency, self._run_job, lane, latency)

    def _run_job(self, lane: str, latency: float) -> None:
        job, _ = self._lanes[lane][0]
        result, failure, before = None, None, self.disk.syncs
        calls = self.disk.used_calls = set()
        try:
            result = job()
        except Killed:
            raise
        except Exception as error:  # noqa: BLE001 - passed to `done`
            failure = error
        if isinstance(failure, OSError) and failure.errno == errno.EIO:
            # If the injected error arrived later, the process would exit after the fault has ended.
            # A stall before the job covers a call that fails only after a long time.
            self._end_job(lane, latency, 0, result, failure)
            return
        syncs_left = self.disk.syncs - before - 1 if lane == "journal" else 0
        end = partial(self._end_job, lane, latency, syncs_left, result, failure)
        self._hang(lane, frozenset(calls), end)

    def _hang(self, lane: str, calls: frozenset[Call], end: Callable[[], None]) -> None:
        """Call `end` once none of a job's calls hangs."""
        if self.hanging.isdisjoint(calls):
            self.hung_since.pop(lane, None)
            end()
        else:
            self.hung_since.setdefault(lane, self._loop.time())
            self._loop.call_later(_STALL_POLL, self._hang, lane, calls, end)

    def _end_job(
        self, lane: str, latency: float, syncs_left: int, result: Any, failure: Exception | None
    ) -> None:
        """End a job after its other syncs. Those are faster if the disk has recovered meanwhile."""
        if syncs_left > 0:
            when = self._loop.time() + min(latency, self.sync[1])
            self._loop.call_at(when, self._end_job, lane, latency, syncs_left - 1, result, failure)
            return
        _, done = self._lanes[lane].popleft()
        self._ended_jobs[lane] += 1
        if self._lanes[lane]:
            self._start_job(lane)
        done(result, failure)

    def fork(self, job: Callable[[], None], done: Callable[[int], None]) -> None:
        """Run the job on the current state, as a forked child would, and report its exit later."""
        status = 0
        try:
            job()
        except OSError as error:
            status = error.errno or FAILED

        def end() -> None:
            if self.forks_wait or "sync" in self.hanging:
                self._loop.call_later(_STALL_POLL, end)
            else:
                done(status)

        self._loop.call_at(self._loop.time() + self._rng.uniform(0.001, 0.2), end)

    def stop(self, reason: str, status: int = 70) -> NoReturn:
        """Exit the process."""
        self._stopped(reason)
        raise Exit(reason)
