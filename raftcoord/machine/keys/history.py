"""The recent changes of keys, each with the entry before and after it.

Watches replay the changes, and reads at an earlier version undo them. The oldest are dropped as new
ones arrive, so an operator never compacts or defragments. The history is separate from the change
feed, in which values would evict the events of locks.

From feature level 5 on, the oldest changes first become stubs, which keep only key and version. A
watch or read fails only if it needs a discarded entry, so large values under one prefix do not
erase the history of the others.

    dropped | stubs | changes with their entries | end

Changes are numbered consecutively. A position is the number of the first change after some moment.
"""

from bisect import bisect_right
from collections.abc import Iterator
from typing import Any, Final

from raftcoord.commands import (
    HISTORY_LIMIT,
    KEY_STORE,
    RANDOM_VERSIONS,
    BudgetBounds,
    KeyBounds,
    Span,
)
from raftcoord.errors import RevisionForgotten
from raftcoord.machine.budget import HISTORY, Budget
from raftcoord.machine.keys.records import DISCARDED, KeyChange, Packed
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import PackedTable, Store
from raftcoord.shared.incremental import Incremental

TABLE: Final = "key-history"
VERSION: Final = "key-version"
EMPTY_VERSION: Final = 1
"""Version of a store that was never changed. etcd's protocol has no revision 0."""
MAX_AHEAD: Final = 1 << 16
"""Versions by which a watch may start in the future, as etcd allows. Once versions are random, a
higher position is taken for one of another cluster, for which the watch would wait silently."""
DROPPED_AT_ONCE: Final = 16
"""Changes that are dropped together, so that most commits drop none."""
MAX_CHANGES: Final = 16_384
"""Row changes of an entry after which later entries enforce the limit on bytes. One large commit
can displace 100,000 small changes, and pausing an entry with all their deletions takes 0.1 s."""
EXAMINED_AT_ONCE, FOUND_AT_ONCE, BYTES_AT_ONCE = 512, 64, 256 << 10
"""Limits of one call of `History.after`, which may exceed them to complete a version."""
BYTES_PER_CHANGE: Final = 160
"""Bytes of the limit that allow one change. Its Python objects are not counted, and take 120."""
STUBS_DIVISOR: Final = 4
"""Stubs may take a quarter of the limit, so that long keys cannot displace the recent values."""
OVERSIZE_GRACE: Final = 5_000
"""Milliseconds for which the latest version may exceed the limit, so that current watchers and the
response to its commit get its values. The end of a session can delete 256 MiB in one version."""

_LAST: Final = "key-change"
_DROPPED: Final = "key-changes-dropped"
_BYTES: Final = "key-history-bytes"
_OLDEST: Final = "key-oldest-version"
_FIRST: Final = "key-first-version"
_LAST_STUB: Final = "key-last-stub"
_STUB_VERSION: Final = "key-stub-version"
_STUB_BYTES: Final = "key-stub-bytes"
_TRIM: Final = "key-history-trim"
_OLDER, _ALL = 0, 1
"""Ids of the deadline `_TRIM`: it spares the latest version, or trims all versions."""


class History:
    """The last `KeyBounds.KEY_HISTORY` changes, within the budget's limit `history`.

    The changes of the latest version are kept whatever their size: for `OVERSIZE_GRACE`, and below
    level 5 until the next version.
    """

    def __init__(self, store: Store, deadlines: Deadlines, budget: Budget) -> None:
        self._budget = budget
        self._store = store
        self._deadlines = deadlines
        self._counters = store.counters
        self.table: PackedTable[int, KeyChange] = PackedTable(
            store, TABLE, int, KeyChange, survives_restore=False, cost=Cost(row=0)
        )
        deadlines.on(_TRIM, self._resume, survives_restore=False)

    # Reads.

    @property
    def version(self) -> int:
        """Version of the store."""
        return self._counters.get(VERSION, EMPTY_VERSION)

    @property
    def oldest(self) -> int:
        """Oldest version after which all changes are known with their entries."""
        return max(self._counters.get(_OLDEST, 0), self._counters.get(_STUB_VERSION, 0))

    @property
    def size(self) -> int:
        """Bytes of the changes."""
        return self._counters.get(_BYTES, 0)

    @property
    def start(self) -> int:
        """The position before the oldest change or stub."""
        return self._counters.get(_DROPPED, 0) + 1

    @property
    def end(self) -> int:
        """The current position."""
        return self._counters.get(_LAST, 0) + 1

    def position_after(self, version: int) -> int:
        """Return the position after the changes of a version. Raises RevisionForgotten."""
        if version >= self.version:
            return self.end
        # In every cluster, the versions 0 and 1 stand for the empty store.
        known = version if version > EMPTY_VERSION else self._counters.get(_FIRST, version)
        if known < self._counters.get(_OLDEST, 0):
            raise self._forgotten(version)
        numbers = range(self.start, self.end)
        return numbers.start + bisect_right(numbers, version, key=lambda at: self.table[at].version)

    def check_future(self, version: int) -> None:
        """Raise RevisionForgotten if a version is too far ahead to be one of this cluster."""
        if version > self.version + MAX_AHEAD and _FIRST in self._counters:
            text = f"version {version} is not of this cluster, whose keys are at {self.version}"
            raise RevisionForgotten(
                f"{text}; read the keys again", revision=version, oldest=self.oldest
            )

    def check_kept(self, position: int) -> None:
        """Raise RevisionForgotten if a change from a position on was dropped."""
        if position <= self._counters.get(_DROPPED, 0):
            raise self._forgotten(self.oldest - 1)

    def changes(self, position: int, count: int) -> Iterator[KeyChange]:
        """Return up to `count` changes or stubs from a position on. Raises RevisionForgotten."""
        self.check_kept(position)
        return map(self.table.__getitem__, range(position, min(position + count, self.end)))

    def old_entry(self, change: KeyChange) -> Packed:
        """Return `change.old`. Raises RevisionForgotten if it was discarded."""
        if change.old == DISCARDED:
            raise self._forgotten(change.version - 1)
        return change.old

    def after(
        self, version: int, span: Span, *, needs_old: bool = False
    ) -> tuple[list[KeyChange], int]:
        """Return the next few changes in a span, and the version up to which they are complete.

        Args:
            needs_old: the caller also reads the entries before the changes.

        Raises:
            RevisionForgotten: changes after the version were dropped, or needed entries discarded.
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
                if change.new == DISCARDED or (needs_old and change.old == DISCARDED):
                    raise self._forgotten(version - 1)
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
        """Raise the version after a commit, and trim the oldest changes beyond the limits."""
        self._store.set(self._counters, VERSION, version)
        self._deadlines.disarm((_TRIM, _ALL))
        return self._trim(version)

    def level_raised(self, first_version: int | None) -> None:
        """Move a store that was never written to its first version, and apply the level's limit."""
        store, counters = self._store, self._counters
        if store.level >= RANDOM_VERSIONS and first_version and VERSION not in counters:
            store.set(counters, VERSION, first_version)
            store.set(counters, _FIRST, first_version)
            store.set(counters, _OLDEST, first_version - 1)  # as in `inherit`
        self.limit_changed()

    def limit_changed(self) -> None:
        """Let the next entries trim the history, even if no key changes."""
        if self._store.level >= HISTORY_LIMIT and self.size:
            self._deadlines.arm_by((_TRIM, _OLDER), self._store.clock)

    def _resume(self, which: int) -> Incremental[None]:
        self._deadlines.disarm((_TRIM, which))
        return self._trim(self.version if which == _OLDER else None)

    def _trim(self, spared: int | None) -> Incremental[None]:
        """Drop changes or turn them into stubs as the limits demand, except those of a version."""
        store = self._store
        if store.level < HISTORY_LIMIT:
            yield from self._trim_at_level_4(self.version)
            return
        limit = self._budget.limit(HISTORY) or BudgetBounds.MEMORY_LIMIT_MAX
        while True:
            must_drop = (
                self._count > min(KeyBounds.KEY_HISTORY, limit // BYTES_PER_CHANGE)
                or self._counters.get(_STUB_BYTES, 0) > limit // STUBS_DIVISOR
            )
            if not (must_drop and self._drop_some(spared)):
                if self.size <= limit:
                    return
                if not self._discard_some(spared):
                    self._deadlines.arm_by((_TRIM, _ALL), store.time + OVERSIZE_GRACE)
                    return
            if store.change_count() >= MAX_CHANGES:
                self._deadlines.arm_by((_TRIM, _ALL if spared is None else _OLDER), store.clock)
                return
            yield

    def _trim_at_level_4(self, latest: int) -> Incremental[None]:
        while self._count > KeyBounds.KEY_HISTORY and self._drop_some(latest):
            yield
        while self.size > KeyBounds.KEY_HISTORY_BYTES and self._drop_some(latest):
            if self._store.change_count() >= MAX_CHANGES:
                self._deadlines.arm_by((_TRIM, _OLDER), self._store.clock)
                return
            yield

    @property
    def _count(self) -> int:
        return self._counters.get(_LAST, 0) - self._counters.get(_DROPPED, 0)

    def _next_few(self, before: int, spared: int | None) -> list[tuple[int, KeyChange, int]]:
        """Return number, change and size of a few changes after a number, except spared ones."""
        found, total = [], 0
        for number, change in enumerate(self.changes(before + 1, DROPPED_AT_ONCE), before + 1):
            if change.version == spared or total >= BYTES_AT_ONCE:
                break
            size = len(self._packed[number])
            found.append((number, change, size))
            total += size
        return found

    def _drop_some(self, spared: int | None) -> bool:
        """Drop a few of the oldest changes. Return whether there were any."""
        store, counters = self._store, self._counters
        few = self._next_few(counters.get(_DROPPED, 0), spared)
        if not few:
            return False
        for number, _, _ in few:
            store.delete(self.table, number)
        number, change, _ = few[-1]
        store.set(counters, _DROPPED, number)
        store.set(counters, _OLDEST, change.version)
        store.set(counters, _BYTES, self.size - sum(size for _, _, size in few))
        last_stub = counters.get(_LAST_STUB, 0)
        if freed := sum(size for number, _, size in few if number <= last_stub):
            store.set(counters, _STUB_BYTES, counters[_STUB_BYTES] - freed)
        return True

    def _discard_some(self, spared: int | None) -> bool:
        """Turn a few of the oldest whole changes into stubs. Return whether there were any."""
        store, counters = self._store, self._counters
        few = self._next_few(max(counters.get(_DROPPED, 0), counters.get(_LAST_STUB, 0)), spared)
        if not few:
            return False
        kept = 0
        for number, change, _ in few:
            store.put(self.table, number, change.stub())
            kept += len(self._packed[number])
        number, change, _ = few[-1]
        store.set(counters, _LAST_STUB, number)
        store.set(counters, _STUB_VERSION, change.version)
        store.set(counters, _STUB_BYTES, counters.get(_STUB_BYTES, 0) + kept)
        store.set(counters, _BYTES, self.size + kept - sum(size for _, _, size in few))
        return True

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
        counters.pop(_STUB_BYTES, None)

    def skip_to(self, version: int) -> None:
        """Raise the version of a store whose history is empty, unless it is already as high."""
        if version > self.version:
            self._store.set(self._counters, VERSION, version)
            self._store.set(self._counters, _OLDEST, version - 1)  # as in `inherit`
