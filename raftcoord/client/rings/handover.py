"""The local side of a handover: the order of a member's blocks and callbacks.

A gained range is served only after `on_assigned` has returned. A lost range is refused at once;
then its open blocks end, and then `on_revoked` runs, so that the callback sees all their effects.
"""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import AbstractContextManager, suppress
from itertools import count
from typing import Any, Final

from raftcoord.client.leases import Lease
from raftcoord.client.rings.assignments import Assignment
from raftcoord.client.rings.cache import RingCache
from raftcoord.client.rings.ranges import Ranges, intersect, subtract, with_hash
from raftcoord.client.rings.serving import ServedRanges, View
from raftcoord.client.rings.tasks import PartitionTask, PartitionTasks

CHECK_INTERVAL: Final = 1.0
"""Seconds between checks that a block or a callback can still end."""
WARN_AFTER: Final = 10
"""Number of checks after which a block or a callback is reported as slow."""
_log = logging.getLogger("raftcoord.client")
RangeCallback = Callable[[Ranges], object]
Scope = AbstractContextManager[None]


class Callbacks(ABC):
    """A member's callbacks, and the thread or event loop that runs them.

    Args:
        options: `on_assigned`, `on_revoked`, `on_lost` and `run`; each may be None.
    """

    def __init__(self, options: Mapping[str, Any]) -> None:
        self.on_assigned: RangeCallback | None = options["on_assigned"]
        self.on_revoked: RangeCallback | None = options["on_revoked"]
        self.on_lost: Callable[[], object] | None = options["on_lost"]
        self.run: Callable[[Any], Any] | None = options["run"]

    @abstractmethod
    def start(self, call: RangeCallback, ranges: Ranges, scope: Scope) -> Future[None]:
        """Run a callback inside `with scope`, and return a future for its end."""

    @abstractmethod
    def start_task(self, task: PartitionTask) -> Callable[[], None]:
        """Start calling `run` without blocking, and return a function that asks it to end."""

    @abstractmethod
    def report_loss(self) -> None:
        """Tell the program that the member was removed or replaced, without blocking."""

    async def prepare_ring(self, cache: RingCache) -> None:
        """Make sure that the ring suits the member, before each join. Raises RaftcoordError.

        After a restore, joining would create a classic ring, and block its `configure`.
        """
        if self.run is not None:
            await cache.check_tasks()

    async def finish_revoked(self, patience: float) -> bool:
        """Wait for work that has outlasted `on_revoked`. Return whether all of it has ended.

        Args:
            patience: most seconds to wait.
        """
        return True

    def can_run(self) -> bool:
        """Return False if no callback will ever run again."""
        return True

    def close(self) -> None:  # noqa: B027  # an event loop needs no cleanup
        """Free the resources that ran the callbacks."""


class Handover:
    """The ranges that a member's program may be working on. Used in the background thread.

    Attributes:
        held: ranges that were passed to `on_assigned`, and for which `on_revoked` has not returned.
        turn: held during each wait for the program. Such a wait must not be cancelled.
        tasks: the calls of `run`, which follow the served ranges.
    """

    def __init__(self, served: ServedRanges, callbacks: Callbacks) -> None:
        self.held: Ranges = ()
        self.turn = asyncio.Lock()
        self.tasks = PartitionTasks(served, None if callbacks.run is None else callbacks.start_task)
        self._served = served
        self._callbacks = callbacks

    async def assign(self, lease: Lease, assignment: Assignment) -> bool:
        """Serve an assignment that includes all held ranges. Return False if the callback fails."""
        served = self._served
        async with self.turn:
            if served.is_closed or lease.end_reason is not None:
                return True
            # A failed callback may have taken over some of the ranges, so they count as held.
            self.held = with_hash(assignment.ranges, assignment.hash)
            served.view = View(lease, assignment.handoff, assignment.hash, served.view.ranges)
            gained = subtract(self.held, served.view.ranges)
            on_assigned = self._callbacks.on_assigned
            has_succeeded = await self._call("on_assigned", on_assigned, gained, self.held)
            self.tasks.update()
            return has_succeeded

    async def revoke(self, *, kept: Ranges = ()) -> bool:
        """Stop serving all ranges except `kept`. Return False if the program may still use them."""
        served = self._served
        async with self.turn:
            lost = subtract(self.held, kept)
            if not lost:
                return True
            ranges = with_hash(intersect(served.view.ranges, kept), served.view.hash)
            served.view = served.view._replace(ranges=ranges)
            self.tasks.update()
            if not await self._wait_for_blocks():
                return False
            if not await self._call("on_revoked", self._callbacks.on_revoked, lost, ranges):
                return False
            self.held = subtract(self.held, lost)
            return True

    async def _wait_for_blocks(self) -> bool:
        """Wait for the blocks of revoked ranges. Return False if they can never end."""
        loop, served = asyncio.get_running_loop(), self._served
        ended = loop.create_future()

        def check() -> None:
            if not ended.done() and not served.has_revoked_blocks():
                ended.set_result(None)

        def check_soon() -> None:
            with suppress(RuntimeError):  # the client's loop is closed
                loop.call_soon_threadsafe(check)

        served.on_block_end = check_soon
        try:
            check()
            return await self._wait(ended, "a serving block")
        finally:
            served.on_block_end = None

    async def _call(
        self, option: str, call: RangeCallback | None, ranges: Ranges, then_served: Ranges
    ) -> bool:
        """Run a callback unless there are no ranges. Return False if it fails or cannot run.

        Args:
            then_served: ranges that the member serves as soon as the callback has returned.
        """
        served = self._served
        if call is None or not ranges:
            served.view = served.view._replace(ranges=then_served)
            return True
        if not self._callbacks.can_run():
            _log.warning("%s of member %s cannot run: its loop has ended", option, served.member)
            return False
        try:
            ranges, scope = with_hash(ranges, served.view.hash), served.in_callback(then_served)
            running = asyncio.wrap_future(self._callbacks.start(call, ranges, scope))
            if not await self._wait(running, option):
                return False
            if running.cancelled():
                raise RuntimeError("its task was cancelled")
            running.result()
        except Exception:  # noqa: BLE001  # user code may raise anything
            _log.exception("%s of member %s failed", option, served.member)
            return False
        return True

    async def _wait(self, future: asyncio.Future[None], subject: str) -> bool:
        """Wait for code of the program. Return False if that code can never end."""
        checks = count()
        while not future.done() and self._callbacks.can_run():
            if next(checks) == WARN_AFTER:
                text = "member %s of ring %s has waited %g s for %s, and hands no keys over"
                served = self._served
                _log.warning(text, served.member, served.ring, WARN_AFTER * CHECK_INTERVAL, subject)
            await asyncio.wait([future], timeout=CHECK_INTERVAL)
        return future.done()
