"""Linearizable reads that share one read barrier per turn, and stale reads.

A linearizable read is evaluated inside the barrier's callback, so that nothing can run in between.
Source: Raft paper §8; `consensus.raft.reads`.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Protocol, TypeVar

from raftcoord.errors import NoLeader, Overloaded, RaftcoordError, RevisionNotReached
from raftcoord.server.gateway.concurrency_limit import (
    RETRY_AFTER,
    TARGET_LATENCY,
    ConcurrencyLimiter,
)

_log = logging.getLogger("raftcoord.reading")

READ_TIMEOUT = 5.0
RETRY_PAUSE = 0.05
_T = TypeVar("_T")


class Reader(Protocol):
    """The part of `consensus.node.Node` that is needed for reads."""

    @property
    def applied(self) -> int:
        """Revision of the local state."""

    @property
    def has_leader(self) -> bool:
        """Whether a leader is known."""

    def wake(self) -> None:
        """Schedule a turn before the event loop goes back to sleep."""

    def read_barrier(self, done: Callable[[int | None], None]) -> None:
        """Call `done` once a linearizable read is safe, or with None if the barrier fails."""


class _Read:
    """A query that waits for the barrier."""

    __slots__ = ("future", "query")

    def __init__(self, query: Callable[[], Any], future: asyncio.Future[Any]) -> None:
        self.query = query
        self.future = future

    def evaluate(self, revision: int) -> None:
        if self.future.done():
            return
        try:
            self.future.set_result((self.query(), revision))
        except RaftcoordError as error:
            error.revision = revision
            self.future.set_exception(error)
        except Exception as bug:  # noqa: BLE001  # the reader's handler reports it
            self.future.set_exception(bug)


class _Batch:
    """Reads of one turn.

    Attributes:
        began: arrival time of the first read.
        checks: callbacks registered with `ReadBatcher.after_barrier`.
    """

    __slots__ = ("began", "checks", "reads")

    def __init__(self, began: float) -> None:
        self.began = began
        self.reads: list[_Read] = []
        self.checks: list[Callable[[int | None], None]] = []


OnReadsDone = Callable[[list[Any], int | RaftcoordError | None], None]


class _Group:
    """Reads of one turn that share a callback. See `ReadBatcher.join`."""

    __slots__ = ("on_group_done", "reads", "timer")

    def __init__(
        self, on_group_done: OnReadsDone, timer: asyncio.TimerHandle | None = None
    ) -> None:
        self.on_group_done = on_group_done
        self.reads: list[Any] = []
        self.timer = timer


class ReadBatcher:
    """All pending reads of this node.

    Args:
        limit: maximum number of waiting reads.
        target_latency: see `ConcurrencyLimiter`.
    """

    def __init__(self, reader: Reader, limit: int, target_latency: float = TARGET_LATENCY) -> None:
        self._reader = reader
        self._limit = limit
        self.limiter = ConcurrencyLimiter(limit, target_latency)
        self._loop = asyncio.get_running_loop()
        self._batch: _Batch | None = None
        self._group: _Group | None = None
        self._parked: list[_Batch] = []
        self._retry: asyncio.TimerHandle | None = None
        self._in_flight = self._total = self._waiting = 0
        self._fresh_at: float | None = None
        self._reaching: dict[int, dict[asyncio.Future[None], bool]] = {}

    async def linearizable(self, query: Callable[[], _T]) -> tuple[_T, int]:
        """Evaluate a query after a read barrier; return its value and the revision.

        Raises:
            NoLeader: no barrier succeeded in time.
            Overloaded: too many reads are pending.
        """
        limiter, load, now = self.limiter, self._in_flight, self._loop.time()
        if limiter.is_full(load):
            raise _too_many()
        future: asyncio.Future[tuple[_T, int]] = self._loop.create_future()
        if now >= limiter.sample_at:
            limiter.sample(future, load + 1, self._total - load, now)
        timer = self._loop.call_later(READ_TIMEOUT, _time_out, future)
        self._next_batch().reads.append(_Read(query, future))
        self._in_flight += 1
        self._total += 1
        try:
            return await future
        finally:
            self._in_flight -= 1
            timer.cancel()
            if future is limiter.sampled:
                limiter.end(self._total - self._in_flight, self._loop.time())

    def join(self, read: Any, on_group_done: OnReadsDone) -> None:
        """Add a read to this turn's group.

        Args:
            read: any object that identifies the read to the caller.
            on_group_done: called once with the group's reads and one of: the revision, in which
                case it must evaluate them immediately; an error after a timeout; or None if the
                barrier failed, in which case it must retry with `linearizable`.

        Raises:
            Overloaded: too many reads are pending.
        """
        if self.limiter.is_full(self._in_flight):
            raise _too_many()
        group = self._group
        if group is None:
            group = self._group = _Group(on_group_done)
            group.timer = self._loop.call_later(READ_TIMEOUT, self._end, group, _no_leader())
            self.after_barrier(lambda revision: self._end(group, revision))
            now = self._loop.time()
            if now >= self.limiter.sample_at:
                self.limiter.sample(group, self._in_flight + 1, self._total - self._in_flight, now)
        group.reads.append(read)
        self._in_flight += 1
        self._total += 1

    def _end(self, group: _Group, outcome: int | RaftcoordError | None) -> None:
        reads, group.reads = group.reads, []
        if not reads:
            return  # already timed out
        if group.timer is not None:
            group.timer.cancel()
        self._in_flight -= len(reads)
        if group is self.limiter.sampled:
            self.limiter.end(self._total - self._in_flight, self._loop.time())
        group.on_group_done(reads, outcome)

    def _check_capacity(self) -> None:
        if self._waiting >= self._limit:
            raise _too_many()

    def after_barrier(self, on_done: Callable[[int | None], None]) -> None:
        """Call `on_done` with the revision after the next barrier, or with None if it fails.

        The caller must limit the number of waiting callbacks.
        """
        self._next_batch().checks.append(on_done)

    def stale(self, query: Callable[[], _T]) -> tuple[_T, int]:
        """Evaluate a query on the local state now; return its value and the revision."""
        revision = self._reader.applied
        try:
            return query(), revision
        except RaftcoordError as error:
            error.revision = revision
            raise

    def age(self) -> float | None:
        """Return an upper bound in seconds on the local state's staleness, or None if unknown.

        May start a background barrier, which tightens the bound for the next call.
        """
        now = self._loop.time()
        if self._fresh_at is None or now - self._fresh_at > 1.0:
            self._next_batch()
        return None if self._fresh_at is None else now - self._fresh_at

    async def wait_for_revision(self, revision: int, seconds: float) -> None:
        """Wait until the local state has reached `revision`.

        Raises:
            RevisionNotReached: `seconds` passed first.
            Overloaded: too many reads are waiting.
        """
        if self._reader.applied >= revision:
            return
        self._check_capacity()
        future: asyncio.Future[None] = self._loop.create_future()
        waiting = self._reaching.setdefault(revision, {})
        waiting[future] = True
        self._waiting += 1
        try:
            async with asyncio.timeout(seconds):
                await future
        except TimeoutError:
            raise RevisionNotReached(
                f"this node is at revision {self._reader.applied}, not yet at {revision}",
                revision=self._reader.applied,
                wanted=revision,
            ) from None
        finally:
            self._waiting -= 1
            waiting.pop(future, None)
            if not waiting:
                self._reaching.pop(revision, None)

    def awaits_revision(self) -> bool:
        """Return whether a request is waiting in `wait_for_revision`."""
        return bool(self._reaching)

    def reached(self, revision: int) -> None:
        """Wake the requests that wait for this revision or an earlier one."""
        if not self._reaching:
            return
        for wanted in [wanted for wanted in self._reaching if wanted <= revision]:
            for future in self._reaching.pop(wanted):
                if not future.done():
                    future.set_result(None)

    def leader_known(self) -> None:
        """Retry failed barriers now that a leader is known."""
        if self._parked:
            self._retry_parked()

    def _next_batch(self) -> _Batch:
        if self._batch is None:
            self._batch = _Batch(self._loop.time())
            self._reader.wake()
        return self._batch

    def send(self) -> None:
        """Request one barrier for the reads that arrived since the last turn."""
        if self._batch is not None:
            self._send_batch()

    def _send_batch(self) -> None:
        batch, self._batch = self._batch, None
        self._group = None
        if batch is not None:
            self._request_barrier(batch)

    def _request_barrier(self, batch: _Batch) -> None:
        def done(index: int | None) -> None:
            checks, batch.checks = batch.checks, []
            if index is None:
                self._run_checks(checks, None)
                self._park(batch)
                return
            self._fresh_at = batch.began
            revision = self._reader.applied
            self._run_checks(checks, revision)
            for read in batch.reads:
                read.evaluate(revision)

        self._reader.read_barrier(done)

    def _run_checks(self, checks: list[Callable[[int | None], None]], revision: int | None) -> None:
        for on_done in checks:
            try:
                on_done(revision)
            except Exception:  # noqa: BLE001  # the other callbacks must still run
                _log.exception("a read barrier callback failed")

    def _park(self, batch: _Batch) -> None:
        self.limiter.discard_sample()
        batch.reads = [read for read in batch.reads if not read.future.done()]
        if batch.reads:
            self._parked.append(batch)
            self._schedule_retry()

    def _schedule_retry(self) -> None:
        if self._retry is None:
            self._retry = self._loop.call_later(RETRY_PAUSE, self._retry_parked)

    def _retry_parked(self) -> None:
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None
        parked, self._parked = self._parked, []
        for batch in parked:
            if self._reader.has_leader:
                self._request_barrier(batch)
            else:
                self._park(batch)


def _too_many() -> Overloaded:
    return Overloaded("too many reads are pending at this node; try again", retry_after=RETRY_AFTER)


def _time_out(future: asyncio.Future[Any]) -> None:
    if not future.done():
        future.set_exception(_no_leader())


def _no_leader() -> NoLeader:
    return NoLeader("no leader confirmed the read in time", retry_after=1)
