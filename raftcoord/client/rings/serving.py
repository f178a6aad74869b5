"""The ranges that a member may serve, and the work that is in progress on their keys.

Any thread may open and end a block. No lock is used, because signal handlers and the garbage
collector also call this code. Instead, a thread registers its block and then checks that the ranges
are unchanged, while the background thread changes the ranges and then reads the blocks. So one of
the two always sees the other.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, NamedTuple

from raftcoord.client.errors import Misused, NotOwner
from raftcoord.client.leases import Lease
from raftcoord.client.rings.ranges import Range, Ranges, find
from raftcoord.client.runtime.forks import check_process
from raftcoord.hashring import position

_log = logging.getLogger("raftcoord.client")


class View(NamedTuple):
    """The ranges that a member may serve for as long as its lease lasts."""

    lease: Lease | None = None
    handoff: bool = True
    hash: str = "md5"
    ranges: Ranges = ()

    def find(self, point: int) -> Range | None:
        """Return the range that contains a position, or None if the member may not serve it."""
        if self.lease is None or self.lease.remaining() <= 0:
            return None
        return find(self.ranges, point)


class Work:
    """A `serving` block or a callback, in the thread, task and context that started it.

    Args:
        running: the set to which the work belongs until it ends.
        point: position of the block's key; None for a callback.
    """

    __slots__ = ("_running", "point", "task", "thread")

    def __init__(self, running: set[Work], point: int | None) -> None:
        self._running = running
        self.point = point
        self.thread = threading.get_ident()
        # Without a loop `current_task` raises an exception, which takes several times as long.
        self.task = None if asyncio._get_running_loop() is None else asyncio.current_task()
        _STARTED.set((*(work for work in _STARTED.get() if work in work._running), self))

    def waits_for(self, task: asyncio.Task[Any] | None) -> bool:
        """Return whether the work ends only after the caller; see `ServedRanges.waits_for`."""
        in_thread, in_context = self.thread == threading.get_ident(), self in _STARTED.get()
        if task is None and self.task is not None and in_thread:
            return True  # the caller blocks the work's event loop
        if self.point is None:
            return in_context  # a callback awaits the tasks and threads that it starts
        # FastAPI runs other requests in the thread while a dependency keeps its block open.
        return in_context and (in_thread if task is None else self.task is task)


_STARTED: Final[ContextVar[tuple[Work, ...]]] = ContextVar("raftcoord_work", default=())
"""The work that was started in the current context, or in the one that it was copied from."""


class ServedRanges:
    """The ranges and the open blocks of one member.

    Attributes:
        view: the ranges that `range_of` and new blocks use. The background thread replaces it, or a
            callback for which that thread waits.
        is_closed: whether the member refuses all keys for good. Any thread may set it.
        on_block_end: called in the thread of each block that ends.
    """

    def __init__(self, ring: str, member: str) -> None:
        self.ring = ring
        self.member = member
        self.view = View()
        self.is_closed = False
        self.on_block_end: Callable[[], None] | None = None
        self._process = os.getpid()
        self._work: set[Work] = set()

    def range_of(self, key: str) -> Range | None:
        """Return the key's range if the member may serve it now, or None."""
        view = self.view
        return None if self.is_closed else view.find(position(key, view.hash))

    def begin(self, key: str, blocks: list[Work]) -> Range:
        """Open a block for a key, append it to `blocks`, and return the key's range.

        Raises NotOwner, Misused.
        """
        while True:
            view = self.view
            point = position(key, view.hash)
            found = view.find(point)
            if found is None or self.is_closed or not view.handoff:
                raise self._refusal(key)
            blocks.append(block := Work(self._work, point))
            self._work.add(block)
            if self.view is view:
                return found
            self.end(blocks)

    def begin_at(self, point: int, blocks: list[Work]) -> Range | None:
        """Open a block like `begin`, for a position. Return None if it may not be served."""
        blocks.append(block := Work(self._work, point))
        self._work.add(block)
        view = self.view
        return view.find(point) if view.handoff and not self.is_closed else None

    def end(self, blocks: list[Work]) -> None:
        """End the last of `blocks`. It stays listed until then, in case a signal handler raises."""
        self._work.discard(blocks[-1])
        notify = self.on_block_end
        if notify is not None:
            notify()
        blocks.pop()

    def _refusal(self, key: str) -> Exception:
        check_process(self._process)
        if not self.view.handoff:
            text = (
                f"ring {self.ring} has no handoff, so two members may serve a key at once:"
                " add handoff=True to the options of ring.configure before the first member joins"
            )
            return Misused(text, reason="no-handoff")
        text = f"member {self.member} of ring {self.ring} may not serve {key!r} now"
        return NotOwner(text, ring=self.ring, member=self.member, key=key)

    @contextmanager
    def in_callback(self, then_served: Ranges) -> Iterator[None]:
        """Record that the caller runs a callback, and serve the given ranges if that succeeds."""
        self._work.add(callback := Work(self._work, None))
        try:
            yield
            self.view = self.view._replace(ranges=then_served)
        finally:
            self._work.discard(callback)

    def has_revoked_blocks(self) -> bool:
        """Return whether a block is open for a key outside the current ranges."""
        points = [work.point for work in self._work.copy() if work.point is not None]
        return any(find(self.view.ranges, point) is None for point in points)

    def waits_for(self, task: asyncio.Task[Any] | None = None) -> bool:
        """Return whether a handover would wait for a block or a callback of the caller.

        Args:
            task: the calling task; None for a caller that blocks its whole thread.
        """
        is_own_process = os.getpid() == self._process
        return is_own_process and any(work.waits_for(task) for work in self._work.copy())


class Serving:
    """A block in which a member serves one key, for `with` and `async with`.

    Entering it yields the key's `Range`. Several blocks may be open for one key; they do not
    exclude each other.
    """

    __slots__ = ("_blocks", "_key", "_served")

    def __init__(self, served: ServedRanges, key: str) -> None:
        self._served = served
        self._key = key
        self._blocks: list[Work] = []

    def __enter__(self) -> Range:
        return self._served.begin(self._key, self._blocks)

    def __exit__(self, *error: object) -> None:
        self._served.end(self._blocks)

    async def __aenter__(self) -> Range:
        return self.__enter__()

    async def __aexit__(self, *error: object) -> None:
        self.__exit__()

    def __del__(self) -> None:
        """End a block that no code can end any more: it would stop the handover for good."""
        while self._blocks:
            _log.warning("the serving block of key %r was abandoned without its exit", self._key)
            self.__exit__()
