"""Linearizable reads that share one read barrier per turn, and stale reads.

A linearizable read is evaluated inside the barrier's callback, so that nothing can run in between.
Source: Raft paper §8; `consensus.raft.reads`.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Protocol, TypeVar

from raftcoord.errors import NoLeader, Overloaded, RaftcoordError, RevisionNotReached
from raftcoord.server.gateway.outcomes import too_many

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


class _Batch:
    """Reads of one turn.

    Attributes:
        began: arrival time of the first read.
        reads: each query, and the future for its value and revision.
        checks: callbacks registered with `ReadBatcher.after_barrier`.
        timer: fails the reads after `READ_TIMEOUT`.
    """

    __slots__ = ("began", "checks", "reads", "timer")

    def __init__(self, began: float) -> None:
        self.began = began
        self.reads: list[tuple[Callable[[], Any], asyncio.Future[Any]]] = []
        self.checks: list[Callable[[int | None], None]] = []
        self.timer: asyncio.TimerHandle | None = None

    def evaluate(self, revision: int) -> None:
        """Run the queries of the reads that still wait."""
        for query, future in self._take():
            try:
                future.set_result((query(), revision))
            except RaftcoordError as error:
                error.revision = revision
                future.set_exception(error)
            except Exception as bug:  # noqa: BLE001  # the reader's handler reports it
                future.set_exception(bug)

    def time_out(self) -> None:
        """Fail the reads that still wait."""
        for _, future in self._take():
            future.set_exception(NoLeader("no leader confirmed the read in time", retry_after=1))

    def _take(self) -> list[tuple[Callable[[], Any], asyncio.Future[Any]]]:
        if self.timer is not None:
            self.timer.cancel()
        reads, self.reads = self.reads, []
        return [read for read in reads if not read[1].done()]


class ReadBatcher:
    """All pending reads of this node.

    Args:
        limit: maximum number of waiting reads.

    Attributes:
        rejected: number of reads that found the limit reached.
    """

    def __init__(self, reader: Reader, limit: int) -> None:
        self._reader = reader
        self.limit = limit
        self.rejected = 0
        self._loop = asyncio.get_running_loop()
        self._batch: _Batch | None = None
        self._parked: list[_Batch] = []
        self._retry: asyncio.TimerHandle | None = None
        self._in_flight = self._waiting = 0
        self._fresh_at: float | None = None
        self._reaching: dict[int, dict[asyncio.Future[None], bool]] = {}

    async def linearizable(self, query: Callable[[], _T], *, priority: bool) -> tuple[_T, int]:
        """Evaluate a query after a read barrier; return its value and the revision.

        Args:
            priority: the read is outside the limit, and does not count towards it.

        Raises:
            NoLeader: no barrier succeeded in time.
            Overloaded: too many reads are pending.
        """
        if self._in_flight >= self.limit and not priority:
            raise self._reject()
        future: asyncio.Future[tuple[_T, int]] = self._loop.create_future()
        batch = self._next_batch()
        if batch.timer is None:
            batch.timer = self._loop.call_later(READ_TIMEOUT, batch.time_out)
        batch.reads.append((query, future))
        self._in_flight += not priority
        try:
            return await future
        finally:
            self._in_flight -= not priority

    def _reject(self) -> Overloaded:
        self.rejected += 1
        return too_many()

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
        if self._waiting >= self.limit:
            raise self._reject()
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
            batch.evaluate(revision)

        self._reader.read_barrier(done)

    def _run_checks(self, checks: list[Callable[[int | None], None]], revision: int | None) -> None:
        for on_done in checks:
            try:
                on_done(revision)
            except Exception:  # noqa: BLE001  # the other callbacks must still run
                _log.exception("a read barrier callback failed")

    def _park(self, batch: _Batch) -> None:
        batch.reads = [read for read in batch.reads if not read[1].done()]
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
