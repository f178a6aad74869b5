"""Large changes of keys, read and encoded once for all their watchers.

Encoded per watcher, one value of 200 kB takes 250 MiB at 1,000 watchers. Watchers of the same span
are woken at the same version, so the first one's read serves the others. The history only grows at
its end, so that read stays correct.

Slow watchers overlap in time: a weak reference finds the batch that one of them is still sending.
Fast watchers do not, because they take turns, so the latest batches are also kept for a moment.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary

from raftcoord.machine.keys.records import KeyChange

MIN_BYTES: Final = 16 << 10
"""Size from which changes are shared. A copy of less is small beside its connection's buffers."""
KEPT_BYTES: Final = 4 << 20
"""Size of the batches that are kept without a watcher. The latest is kept whatever its size."""
MAX_AGE: Final = 1.0
"""Seconds for which a batch is shared at most. Its encoding can have a key's remaining lifetime."""

_T = TypeVar("_T")


class Batch:
    """The changes of a span in some consecutive versions, and their encodings.

    Attributes:
        seen: the version up to which the changes are complete.
        size: bytes of their keys and entries.
    """

    def __init__(self, changes: list[KeyChange], seen: int) -> None:
        self.changes = changes
        self.seen = seen
        self.size = sum(len(change.key) + len(change.new) + len(change.old) for change in changes)
        self._encodings: dict[Hashable, Any] = {}
        self._encoding = asyncio.Lock()

    async def encoded(self, form: Hashable, encode: Callable[[], Awaitable[_T]]) -> _T:
        """Return the result of the first `encode` of this form. The caller must not change it.

        Args:
            form: everything besides the changes that the encoding depends on.
        """
        async with self._encoding:
            if form not in self._encodings:
                self._encodings[form] = await encode()
            encoding: _T = self._encodings[form]
            return encoding


class SharedChanges:
    """The large batches that this node's watchers have read recently."""

    def __init__(self) -> None:
        self._batches: WeakValueDictionary[Hashable, Batch] = WeakValueDictionary()
        self._kept: list[Batch] = []

    def find(self, read: Hashable) -> Batch | None:
        """Return the batch of a read with these arguments of `History.after`, if there is one."""
        return self._batches.get(read) if self._kept else None

    def offer(self, read: Hashable, batch: Batch) -> None:
        """Share the batch of a read, if it is large."""
        if batch.size < MIN_BYTES:
            return
        if not self._kept:
            asyncio.get_running_loop().call_later(MAX_AGE, self._forget)
        if sum(kept.size for kept in self._kept) + batch.size > KEPT_BYTES:
            self._kept.clear()
        self._kept.append(batch)
        self._batches[read] = batch

    def _forget(self) -> None:
        self._kept.clear()
        self._batches.clear()
