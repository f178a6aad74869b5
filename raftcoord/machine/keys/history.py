"""The recent changes of keys, each with the entry before and after it.

Watches replay the changes, and reads at an earlier version undo them. The oldest are dropped as new
ones arrive, so an operator never compacts or defragments. The history is separate from the change
feed, in which values would evict the events of locks.

Changes are numbered consecutively. A position is the number of the first change after some moment.
"""

from bisect import bisect_right
from collections.abc import Iterator
from typing import Any, Final

from raftcoord.commands import KEY_STORE, KeyBounds, Span
from raftcoord.errors import RevisionForgotten
from raftcoord.incremental import Incremental
from raftcoord.machine.keys.records import KeyChange
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import PackedTable, Store

VERSION: Final = "key-version"
EMPTY_VERSION: Final = 1
"""Version of a store that was never changed. etcd's protocol has no revision 0."""
DROPPED_AT_ONCE: Final = 16
"""Changes that are dropped together, so that most commits drop none."""
MAX_CHANGES: Final = 16_384
"""Row changes of an entry after which later entries enforce the limit on bytes. One large commit
can displace 100,000 small changes, and pausing an entry with all their deletions takes 0.1 s."""
EXAMINED_AT_ONCE, FOUND_AT_ONCE, BYTES_AT_ONCE = 512, 64, 256 << 10
"""Limits of one call of `History.after`, which may exceed them to complete a version."""

_LAST: Final = "key-change"
_DROPPED: Final = "key-changes-dropped"
_BYTES: Final = "key-history-bytes"
_OLDEST: Final = "key-oldest-version"
_TRIM: Final = "key-history-trim"


class History:
    """The last `KeyBounds.KEY_HISTORY` changes, limited to `KeyBounds.KEY_HISTORY_BYTES`.

    The changes of the latest version are kept whatever their size.
    """

    def __init__(self, store: Store, deadlines: Deadlines) -> None:
        self._store = store
        self._deadlines = deadlines
        self._counters = store.counters
        self.table: PackedTable[int, KeyChange] = PackedTable(
            store, "key-history", int, KeyChange, survives_restore=False, cost=Cost(row=0)
        )
        deadlines.on(_TRIM, self._resume, survives_restore=False)

    # Reads.

    @property
    def version(self) -> int:
        """Version of the store."""
        return self._counters.get(VERSION, EMPTY_VERSION)

    @property
    def oldest(self) -> int:
        """Oldest version after which all changes are known."""
        return self._counters.get(_OLDEST, 0)

    @property
    def size(self) -> int:
        """Bytes of the changes."""
        return self._counters.get(_BYTES, 0)

    @property
    def end(self) -> int:
        """The current position."""
        return self._counters.get(_LAST, 0) + 1

    def position_after(self, version: int) -> int:
        """Return the position after the changes of a version. Raises RevisionForgotten."""
        if version >= self.version:
            return self.end
        if version < self.oldest:
            raise self._forgotten(version)
        numbers = range(self._counters.get(_DROPPED, 0) + 1, self.end)
        return numbers.start + bisect_right(numbers, version, key=lambda at: self.table[at].version)

    def changes(self, position: int, count: int) -> Iterator[KeyChange]:
        """Return up to `count` changes from a position on. Raises RevisionForgotten."""
        if position <= self._counters.get(_DROPPED, 0):
            raise self._forgotten(self.oldest - 1)
        return map(self.table.__getitem__, range(position, min(position + count, self.end)))

    def after(self, version: int, span: Span) -> tuple[list[KeyChange], int]:
        """Return the next few changes in a span, and the version up to which they are complete.

        Raises:
            RevisionForgotten: changes after the version were dropped.
        """
        found: list[KeyChange] = []
        size = 0
        for examined, change in enumerate(self.changes(self.position_after(version), self.end)):
            if change.version != version and (
                examined >= EXAMINED_AT_ONCE or len(found) >= FOUND_AT_ONCE or size >= BYTES_AT_ONCE
            ):
                return found, version
            version = change.version
            if change.key in span:
                found.append(change)
                size += len(change.new) + len(change.old)
        return found, max(version, self.version)

    def _forgotten(self, version: int) -> RevisionForgotten:
        return RevisionForgotten(
            f"version {version} of the keys is no longer kept; the oldest is {self.oldest}; read"
            " the keys again",
            revision=version,
            oldest=self.oldest,
        )

    # Changes.

    def add(self, change: KeyChange) -> None:
        """Record a change. Its version is one above that of the store, until `seal`."""
        store, counters = self._store, self._counters
        number = store.next(_LAST)
        store.put(self.table, number, change)
        store.set(counters, _BYTES, counters.get(_BYTES, 0) + len(self._packed[number]))

    def seal(self, version: int) -> Incremental[None]:
        """Raise the version after a commit, and drop the oldest changes beyond the limits."""
        self._store.set(self._counters, VERSION, version)
        return self._trim(version)

    def _resume(self, which: int) -> Incremental[None]:
        self._deadlines.disarm((_TRIM, which))
        return self._trim(self.version)

    def _trim(self, latest: int) -> Incremental[None]:
        store, counters = self._store, self._counters
        while self._has_too_many() and self._drop_some(latest):
            yield
        while counters[_BYTES] > KeyBounds.KEY_HISTORY_BYTES and self._drop_some(latest):
            if store.change_count() >= MAX_CHANGES:
                self._deadlines.arm_by((_TRIM, 0), store.clock)
                return
            yield

    def _has_too_many(self) -> bool:
        return self._counters[_LAST] - self._counters.get(_DROPPED, 0) > KeyBounds.KEY_HISTORY

    def _drop_some(self, latest: int) -> bool:
        """Drop a few changes below the latest version. Return whether there were any."""
        store, counters = self._store, self._counters
        dropped = before = counters.get(_DROPPED, 0)
        freed = oldest = 0
        for change in self.changes(before + 1, DROPPED_AT_ONCE):
            if change.version == latest or freed >= BYTES_AT_ONCE:
                break
            dropped, oldest = dropped + 1, change.version
            freed += len(self._packed[dropped])
            store.delete(self.table, dropped)
        if freed:
            store.set(counters, _DROPPED, dropped)
            store.set(counters, _OLDEST, oldest)
            store.set(counters, _BYTES, counters[_BYTES] - freed)
        return dropped > before

    @property
    def _packed(self) -> dict[int, Any]:
        return self.table.rows

    def inherit(self, leap: int) -> None:
        """Start an empty history for a restored cluster, and raise the version by `leap`."""
        counters = self._counters
        if self._store.level < KEY_STORE:
            return
        counters[VERSION] = self.version + leap
        # etcd's clients watch from the current version inclusively, which changed nothing.
        counters[_OLDEST] = self.version - 1
        counters[_DROPPED], counters[_BYTES] = self.end - 1, 0
