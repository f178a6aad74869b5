"""Environment of a simulated process: virtual clock, simulated disk and seeded randomness."""

from collections.abc import Callable
from random import Random
from typing import Any, NoReturn

from chaos.simulation.runtime.disk import Killed, SimDisk
from chaos.simulation.runtime.hosts import CURRENT
from chaos.simulation.runtime.loop import VirtualLoop
from raftcoord.consensus.environment import FAILED, JobDone

_MAX_UPTIME = 1e5
"""Maximum uptime of a host, in seconds, when a process starts on it."""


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
        self._loop = loop
        self._rng = rng
        self._stopped = stopped
        self._since = loop.time()
        self._reading = rng.uniform(0.0, _MAX_UPTIME)
        self._host = CURRENT.get()
        self.run_clock_at(rate)
        self._free_at: dict[str, float] = {}
        self._stalled_until = 0.0

    def monotonic(self) -> float:
        """Return this host's clock reading in seconds."""
        return self._reading + (self._loop.now - self._since) * self.rate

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
        """Delay all new disk jobs until `seconds` from now."""
        self._stalled_until = max(self._stalled_until, self._loop.time() + seconds)

    @property
    def is_stalled(self) -> bool:
        return self._stalled_until > self._loop.time()

    def end_stall(self) -> None:
        """End the stall for new disk jobs."""
        self._stalled_until = 0.0

    def random(self) -> float:
        return self._rng.random()

    def random_bytes(self, count: int) -> bytes:
        return self._rng.randbytes(count)

    def run(self, job: Callable[[], Any], done: JobDone, *, lane: str = "journal") -> None:
        """Run a job atomically after the lane's earlier jobs and a random disk latency."""
        start = max(self._loop.time(), self._free_at.get(lane, 0.0), self._stalled_until)
        least, most = self.sync
        when = self._free_at[lane] = start + least + (most - least) * self._rng.random()

        def work() -> None:
            result, failure = None, None
            try:
                result = job()
            except Killed:
                raise
            except Exception as error:  # noqa: BLE001 - passed to `done`
                failure = error
            done(result, failure)

        self._loop.call_at(when, work)

    def fork(self, job: Callable[[], None], done: Callable[[int], None]) -> None:
        """Run the job on the current state, as a forked child would, and report its exit later."""
        status = 0
        try:
            job()
        except OSError as error:
            status = error.errno or FAILED
        self._loop.call_at(self._loop.time() + self._rng.uniform(0.001, 0.2), done, status)

    def stop(self, reason: str, status: int = 70) -> NoReturn:
        """Exit the process."""
        self._stopped(reason)
        raise Exit(reason)
