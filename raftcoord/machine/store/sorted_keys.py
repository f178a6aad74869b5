"""Sorted keys, for lists that are read page by page.

Sorted chunks of bounded size: a key comes, goes and is found in the time of two bisections and
the move within one chunk, however many there are. `sorted()` at every listing took 0.8 s for
1,000,000 names, and the loop would stand still meanwhile.

Most names come and go before anybody asks for a list. So changes are noted first, and carried out
when the order is read, or when there are many.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Generic, TypeVar

K = TypeVar("K")

CHUNK = 512
RUN = 2_048
"""Keys that are sorted in one step while a list is filled."""
SAMPLED = 96
"""One of so many keys is sampled, and one of so many of the sample is a cut: 9,000 keys a piece."""
NOTED = 1_024
"""Changes that are carried out at once, in about 2 ms."""


class SortedKeys(Generic[K]):
    """A sorted list without repetitions."""

    __slots__ = ("_chunks", "_lasts", "_noted")

    def __init__(self, keys: Iterable[K] = ()) -> None:
        ordered: list[Any] = sorted(keys)
        self._chunks = [ordered[at : at + CHUNK] for at in range(0, len(ordered), CHUNK)]
        self._lasts: list[Any] = [chunk[-1] for chunk in self._chunks]
        self._noted: dict[Any, bool] = {}

    def fill(self, keys: Iterable[K]) -> Iterator[None]:
        """Take these as the whole content, by steps of a millisecond or two.

        Sample sort: each run of keys is sorted, a sample of all runs says where to cut them, and
        the pieces between two cuts are sorted together. `sort` merges sorted pieces in C: twice as
        fast as `heapq.merge`, and 9 times where the keys come in order.
        """
        left: Iterator[Any] = iter(keys)
        runs: list[list[Any]] = []
        while run := sorted(islice(left, RUN)):
            runs.append(run)
            yield
        cuts = sorted(key for run in runs for key in run[::SAMPLED])[SAMPLED::SAMPLED]
        starts = [0] * len(runs)
        for cut in [*cuts, None]:
            yield
            piece: list[Any] = []
            for number, run in enumerate(runs):
                start = starts[number]
                end = len(run) if cut is None else bisect_left(run, cut, start)
                piece += run[start:end]
                starts[number] = end
            piece.sort()
            chunks = [piece[at : at + CHUNK] for at in range(0, len(piece), CHUNK)]
            self._chunks += chunks
            self._lasts += [chunk[-1] for chunk in chunks]

    def empty(self) -> Iterator[None]:
        """Take all out, by steps."""
        self._lasts.clear()
        self._noted.clear()
        while self._chunks:
            self._chunks.pop()
            yield

    def settle(self, key: Any, present: bool) -> None:
        """Make the key be there, or not."""
        self._noted[key] = present
        if len(self._noted) > NOTED:
            self._catch_up()

    def _catch_up(self) -> None:
        for key, present in self._noted.items():
            self._place(key, present)
        self._noted.clear()

    def _place(self, key: Any, present: bool) -> None:
        at = bisect_left(self._lasts, key)
        if at == len(self._chunks):
            if present:
                self._append(key)
            return
        chunk = self._chunks[at]
        inside = bisect_left(chunk, key)
        there = chunk[inside] == key
        if present and not there:
            insort(chunk, key)
            self._split(at)
        if there and not present:
            del chunk[inside]
            self._shrink(at)

    def after(self, key: K | None) -> Iterator[K]:
        """The keys greater than `key` (all where it is None), ascending."""
        self._catch_up()
        at = 0 if key is None else bisect_right(self._lasts, key)
        for number in range(at, len(self._chunks)):
            chunk = self._chunks[number]
            start = bisect_right(chunk, key) if number == at and key is not None else 0
            yield from chunk[start:]

    def __len__(self) -> int:
        self._catch_up()
        return sum(map(len, self._chunks))

    def _append(self, key: Any) -> None:
        if self._chunks:
            self._chunks[-1].append(key)
            self._lasts[-1] = key
            self._split(len(self._chunks) - 1)
        else:
            self._chunks.append([key])
            self._lasts.append(key)

    def _split(self, at: int) -> None:
        chunk = self._chunks[at]
        if len(chunk) > 2 * CHUNK:
            self._chunks[at : at + 1] = [chunk[:CHUNK], chunk[CHUNK:]]
            self._lasts[at : at + 1] = [chunk[CHUNK - 1], chunk[-1]]

    def _shrink(self, at: int) -> None:
        """Keep chunks at least a quarter full where a neighbour can take them in."""
        chunk = self._chunks[at]
        if len(chunk) < CHUNK // 4 and at > 0 and len(self._chunks[at - 1]) < CHUNK:
            self._chunks[at - 1].extend(chunk)
            self._lasts[at - 1 : at + 1] = [self._chunks[at - 1][-1]]
            del self._chunks[at]
        elif chunk:
            self._lasts[at] = chunk[-1]
        else:
            del self._chunks[at]
            del self._lasts[at]
