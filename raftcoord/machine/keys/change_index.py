"""An index of the history by key, so that a read finds the changes of its span without the others.

Each page of a list undoes the changes since the list's version. If it searched the history for
them, a slow list would meet more changes, and so get slower until it outlasted the history. The
node cannot remember a list's progress instead: a page is a request of its own, which may go to any
node, and many lists may run at different versions.

The index divides the changes by number into blocks, and sorts each block by key. A read bisects
each block since its position, which are at most a hundred. Reads build the blocks that they need,
so a write pays nothing, and a node decodes each change once for all pages of all lists.

The index is a cache of one node, and no part of the replicated state. It depends on two facts: a
read sees only the changes of completely applied entries, and a change never gets another key.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterable
from typing import Final

from raftcoord.commands import Span
from raftcoord.machine.keys.history import History

BLOCK_SIZE: Final = 1_024
"""Changes in a block. A read builds one block in a step."""
MAX_UNINDEXED: Final = 64
"""Latest changes that a read searches directly, so that short reads take no memory for an index."""


class _Block:
    """The keys of consecutive changes.

    Args:
        start: number of the first change.
    """

    def __init__(self, start: int) -> None:
        self._start = start
        self._keys: list[bytes] = []
        self._order = array("H")  # indexes into `_keys`, sorted by key and then by index

    @property
    def end(self) -> int:
        """The position after the last change."""
        return self._start + len(self._keys)

    def extend(self, keys: Iterable[bytes]) -> None:
        """Add the keys of the next changes."""
        self._keys += keys
        added = range(len(self._order), len(self._keys))
        self._order = array("H", sorted([*self._order, *added], key=self._keys.__getitem__))

    def find(self, span: Span, position: int) -> list[tuple[bytes, int]]:
        """Return key and number of the changes in a span from a position on."""
        keys = self._keys
        start = self._start
        assert start <= position
        low = bisect_left(self._order, span.start, key=keys.__getitem__)
        high = bisect_left(self._order, span.end, low, key=keys.__getitem__)
        return [(keys[at], start + at) for at in self._order[low:high] if start + at >= position]


class ChangeIndex:
    """The blocks of a history that reads have needed."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._blocks: dict[int, _Block] = {}  # by the number of a change, divided by BLOCK_SIZE

    def find(self, span: Span, position: int) -> tuple[list[tuple[bytes, int]], int]:
        """Return key and number of the next changes in a span, and the position to continue from.

        The changes of one key are in ascending order.

        Raises:
            RevisionForgotten: the history lacks changes after the position. Stubs are enough.
        """
        history = self._history
        history.check_kept(position)
        end = history.end
        if end - position <= MAX_UNINDEXED:
            numbered = enumerate(history.changes(position, MAX_UNINDEXED), position)
            return [(change.key, at) for at, change in numbered if change.key in span], end
        number = position // BLOCK_SIZE
        block = self._blocks.get(number)
        # A partial block cannot grow once the history has dropped the change that follows it.
        if block is None or block.end < history.start:
            block = self._add_block(number)
        if missing := min((number + 1) * BLOCK_SIZE, end) - block.end:
            block.extend(change.key for change in history.changes(block.end, missing))
        return block.find(span, position), block.end

    def _add_block(self, number: int) -> _Block:
        """Add an empty block, and free those whose changes the history has dropped."""
        start = self._history.start
        self._blocks = {at: kept for at, kept in self._blocks.items() if kept.end >= start}
        block = self._blocks[number] = _Block(max(number * BLOCK_SIZE, start))
        return block
