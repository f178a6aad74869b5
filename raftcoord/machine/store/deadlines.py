"""Deterministic timers, ordered by deadline and then by the order of arming.

`armed` is authoritative: key → (deadline, sequence, key). The heap only finds the earliest entry,
and stale entries are skipped when they reach its top. They could pile up, for example if a lock
with a one-day TTL is acquired and released ten thousand times a second. A heap with more stale than
live entries is therefore migrated to a new one, a few entries per log entry. Rebuilding it at once
would block a node with a million records for half a second.
"""

from collections.abc import Callable, Iterator
from heapq import heapify, heappop, heappush
from typing import Any, NamedTuple

from raftcoord.machine.store.rows import PER_YIELD, clear_incrementally
from raftcoord.machine.store.tables import Store, Survival
from raftcoord.shared.incremental import Incremental

Key = tuple[str, int | str]
Entry = tuple[int, int, Key]

NEVER = 1 << 64
SLACK = 1_024
MOVED_PER_PUSH = 8


class Timer(NamedTuple):
    """Declaration of one kind of deadline; see `Deadlines.on`."""

    expire: Callable[[Any], Incremental[None] | None]
    survives_restore: Survival


class Deadlines:
    """The deadlines of all tables.

    Attributes:
        not_before: lower bound of all deadlines, cluster time in ms. `first` makes it exact.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self.timers: dict[str, Timer] = {}
        self.armed: dict[Key, Entry] = {}
        self.heap: list[Entry] = []
        self.not_before = 0
        self._former: list[Entry] = []
        self._size_after_move = 0
        self._incomplete = False

    def on(
        self,
        kind: str,
        expire: Callable[[Any], Incremental[None] | None],
        *,
        survives_restore: Survival,
    ) -> None:
        """Declare the deadlines with the keys (kind, id).

        Args:
            expire: called with the id when its deadline has passed. It must disarm or move it.
        """
        assert kind not in self.timers, f"there already is a timer {kind}"
        self.timers[kind] = Timer(expire, survives_restore)

    def arm(self, key: Key, deadline: int) -> None:
        """Set or move the deadline of a key, cluster time in ms."""
        store = self._store
        entry = (deadline, store.next("sequence"), key)
        store.set(self.armed, key, entry)
        heappush(self.heap, entry)
        if deadline < self.not_before:  # noqa: PLR1730 - calling `min` is slower
            self.not_before = deadline

    def arm_by(self, key: Key, deadline: int) -> None:
        """Set the deadline of a key, unless it already has one that is no later."""
        entry = self.armed.get(key)
        if entry is None or entry[0] > deadline:
            self.arm(key, deadline)

    def disarm(self, key: Key) -> None:
        """Cancel the deadline of a key."""
        self._store.unset(self.armed, key)

    def is_armed(self, entry: Entry) -> bool:
        """Return whether this heap entry is still current."""
        return self.armed.get(entry[2]) is entry

    def first(self) -> Entry | None:
        """Return the earliest entry.

        Do not call this under a savepoint: a rollback cannot restore the heap entries that it
        drops.
        """
        best = self._first_of(self.heap)
        if self._former:
            other = self._first_of(self._former)
            if best is None or (other is not None and other < best):
                best = other
        self.not_before = NEVER if best is None else best[0]
        return best

    def _first_of(self, heap: list[Entry]) -> Entry | None:
        while heap:
            entry = heap[0]
            if self.armed.get(entry[2]) is entry:
                return entry
            heappop(heap)
        return None

    def compact(self) -> None:
        """Do one step of heap compaction. Call this after each committed entry."""
        if self._incomplete:
            self.rebuild()
        elif self._former:
            pushed = max(len(self.heap) - self._size_after_move, 0)
            self._move(MOVED_PER_PUSH * (pushed + 1))
            self._size_after_move = len(self.heap)
        elif len(self.heap) > 2 * len(self.armed) + SLACK:
            self._former, self.heap, self._size_after_move = self.heap, [], 0

    def _move(self, count: int) -> None:
        # Removing the last leaf preserves the heap property.
        former, armed = self._former, self.armed
        for _ in range(min(count, len(former))):
            entry = former.pop()
            if armed.get(entry[2]) is entry:
                heappush(self.heap, entry)

    def load_incrementally(self, armed: dict[Key, Entry]) -> Iterator[None]:
        """Replace all deadlines, in steps."""
        self.armed, self.heap, self._former = armed, [], []
        self.not_before = 0
        for at, entry in enumerate(armed.values()):
            heappush(self.heap, entry)
            if not at % PER_YIELD:
                yield

    def free_incrementally(self) -> Iterator[None]:
        """Free the memory in steps. The object must not be used afterwards."""
        yield from clear_incrementally(self.armed)
        for heap in (self.heap, self._former):
            while heap:
                del heap[-PER_YIELD:]
                yield

    def rebuild(self) -> None:
        """Rebuild the heap in O(n). Call this only after a commit."""
        self.heap = list(self.armed.values())
        self._former = []
        self._incomplete = False
        self.not_before = 0
        heapify(self.heap)

    def rebuild_soon(self) -> None:
        """Rebuild the heap after the commit, because `first` was called before a rollback."""
        self._incomplete = True
