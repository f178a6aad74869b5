"""What becomes due, in one order for everybody: by deadline, then by the order of arming.

`armed` is the truth: key → (deadline, sequence, key). The heap only finds the first of it, and may
hold entries that are armed no more; such a one is passed over when it comes up. So that they do
not pile up (a lock of a day taken and released ten thousand times a second), a heap with more
dead entries than living is moved into a new one, a few entries at every log entry: the cost stays
flat, where building it anew would stop a machine of a million records for half a second.
"""

from collections.abc import Iterator
from heapq import heapify, heappop, heappush

from raftcoord.machine.store.tables import STEP, Store, emptied

Key = tuple[str, int | str]
Entry = tuple[int, int, Key]

SLACK = 1_024
MOVED_PER_PUSH = 8


class Deadlines:
    """The deadlines of all tables."""

    def __init__(self, ledger: Store) -> None:
        self._ledger = ledger
        self.armed: dict[Key, Entry] = {}
        self.heap: list[Entry] = []
        self._former: list[Entry] = []
        self.pushed = 0
        self._incomplete = False

    def arm(self, key: Key, deadline: int) -> None:
        """Set or move the deadline of a key, cluster time in ms."""
        ledger = self._ledger
        entry = (deadline, ledger.next("sequence"), key)
        ledger.set(self.armed, key, entry)
        heappush(self.heap, entry)
        self.pushed += 1

    def disarm(self, key: Key) -> None:
        """The key has no deadline any more."""
        self._ledger.unset(self.armed, key)

    def is_armed(self, entry: Entry) -> bool:
        """Whether this very entry still stands."""
        return self.armed.get(entry[2]) is entry

    def first(self) -> Entry | None:
        """The entry that is due first.

        Not to be called within a unit: an undo could not bring back what is dropped here.
        """
        heap = self.heap
        if heap and not self._former and self.armed.get(heap[0][2]) is heap[0]:
            return heap[0]
        best = self._first_of(heap)
        if self._former:
            other = self._first_of(self._former)
            if best is None or (other is not None and other < best):
                return other
        return best

    def _first_of(self, heap: list[Entry]) -> Entry | None:
        armed = self.armed
        while heap:
            entry = heap[0]
            if armed.get(entry[2]) is entry:
                return entry
            heappop(heap)
        return None

    def tidy(self) -> None:
        """Do a share of the moving that keeps the heap small. After an entry was sealed."""
        pushed, self.pushed = self.pushed, 0
        if self._incomplete:
            self.rebuild()
        elif self._former:
            self._move(MOVED_PER_PUSH * (pushed + 1))
        elif len(self.heap) > 2 * len(self.armed) + SLACK:
            self._former, self.heap = self.heap, []

    def _move(self, count: int) -> None:
        # The last leaf can be taken away and what remains is still a heap.
        former, armed = self._former, self.armed
        for _ in range(min(count, len(former))):
            entry = former.pop()
            if armed.get(entry[2]) is entry:
                heappush(self.heap, entry)

    def take(self, armed: dict[Key, Entry]) -> Iterator[None]:
        """Take these as the whole content, by steps."""
        self.armed, self.heap, self._former = armed, [], []
        for at, entry in enumerate(armed.values()):
            heappush(self.heap, entry)
            if not at % STEP:
                yield

    def empty(self) -> Iterator[None]:
        """Give back the memory, by steps; this is not used any more."""
        yield from emptied(self.armed)
        for heap in (self.heap, self._former):
            while heap:
                del heap[-STEP:]
                yield

    def rebuild(self) -> None:
        """Build the heap anew, after an entry was sealed; O(all)."""
        self.heap = list(self.armed.values())
        self._former = []
        self._incomplete = False
        heapify(self.heap)

    def rebuild_soon(self) -> None:
        """Build the heap anew when the entry is sealed: `first` was called before an undo."""
        self._incomplete = True

    def heap_size(self) -> int:
        """Entries held, the dead ones too."""
        return len(self.heap) + len(self._former)
