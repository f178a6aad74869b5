"""This node's watches on keys; `cursors` describes how they wait and read.

Their revisions are the versions of the keys, and their prefixes are keys decoded as Latin-1.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from raftcoord.commands import Span
from raftcoord.errors import RevisionForgotten
from raftcoord.machine import Machine
from raftcoord.machine.keys.records import KeyChange
from raftcoord.server.gateway.watches.cursors import Cursor, Watchers
from raftcoord.server.gateway.watches.shared_changes import Batch, SharedChanges

CONFIRM_INTERVAL: Final = 2.0
"""Seconds between the read barriers that show a watch to be current."""
MATCHED_AT_ONCE: Final = 16_384
"""Changes times prefix lengths up to which watches are woken by prefix; above it, all are woken."""
_NO_BATCH: Final = Batch([], 0)


class KeyWatch(Cursor[KeyChange]):
    """One watcher's position in the history of the keys.

    Attributes:
        needs_old: the watcher also gets the entries before the changes.
        batch: the changes that `follow` has just returned, through which to encode them.
    """

    __slots__ = ("_confirm_at", "_confirmed", "batch", "needs_old", "span")
    _owner: "KeyWatches"

    def __init__(self, owner: "KeyWatches", span: Span, seen: int) -> None:
        super().__init__(owner, span.prefix().decode("latin-1"), seen)
        self.span = span
        self.needs_old = False
        self.batch = _NO_BATCH
        self._confirmed: int | None = None  # the version at a barrier that is not reported yet
        self._confirm_at = 0.0

    async def follow(self, confirm: Callable[[], Awaitable[int]]) -> list[KeyChange]:
        """Return the changes of the next versions, or [] to report that the watcher is current.

        The watcher then has every change that was committed before a recent read barrier. That is
        reported after the backlog, and then every `CONFIRM_INTERVAL`. A node that is cut off fails
        the barrier; its silence would look as if nothing had changed.

        Args:
            confirm: `Gateway.confirm`.

        Raises:
            The errors of `next` and of `confirm`.
        """
        now, machine = asyncio.get_running_loop().time, self._owner.machine
        self.batch = _NO_BATCH  # an idle watcher must not keep its last value in memory
        while self._confirmed is None or self.seen < self._confirmed:
            if self._confirmed is None and now() >= self._confirm_at:
                await confirm()
                self._confirmed = machine.key_store.version
            elif found := await self.next(0 if self._confirmed else self._confirm_at - now()):
                return found
        self._confirmed, self._confirm_at = None, now() + CONFIRM_INTERVAL
        return []

    def _read(self) -> list[KeyChange] | None:
        history, before = self._owner.machine.key_store.history, self.seen
        if before >= history.version:
            history.check_future(before)
            return None
        shared, read = self._owner.shared, (self.span, before, self.needs_old)
        batch = shared.find(read)
        if batch is None:
            batch = Batch(*history.after(before, self.span, needs_old=self.needs_old))
            shared.offer(read, batch)
        found, self.seen, self.batch = batch.changes, batch.seen, batch
        return found


class KeyWatches(Watchers):
    """All watches of keys at this node."""

    def __init__(self, machine: Machine, limit: int, now: Callable[[], float]) -> None:
        super().__init__(machine.key_store.version, limit, now)
        self.machine = machine
        self.shared = SharedChanges()

    def open(self, span: Span, since: int, identity: str) -> KeyWatch:
        """Open a watch for the changes after the version `since`, which may be in the future.

        Raises:
            Overloaded: too many watches are open.
            NotReady: the node is stopping.
        """
        self.check_open()
        self.catch_up()  # entries do not call it while no watch is open
        watch = KeyWatch(self, span, since)
        self._add(watch, identity)
        return watch

    def catch_up(self) -> None:
        """Wake the watches of the keys that have changed since the last call."""
        history = self.machine.key_store.history
        if self._waiting and history.version != self.revision:
            try:
                position = history.position_after(self.revision)
            except RevisionForgotten:
                position = None
            most = MATCHED_AT_ONCE // len(self._lengths)
            if position is None or history.end - position > most:
                self._all_changed(history.version)
                return
            for change in history.changes(position, most):
                self._changed(change.key.decode("latin-1"), change.version - 1)
        self.revision = history.version
