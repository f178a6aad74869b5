"""Sorted keys for paginated listings.

Keys are stored in sorted chunks of bounded size, so an insert, delete or search costs two
bisections and a shift within one chunk. Calling `sorted()` for each listing would block the event
loop for 0.8 s with 1,000,000 names.

Most names are added and removed again between two listings. Changes are therefore buffered until
the order is read or the buffer is full.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Container, Iterable, Iterator
from itertools import accumulate, islice
from typing import Any, Generic, TypeVar

K = TypeVar("K")

CHUNK = 512
RUN = 2_048
"""Keys sorted per step of `fill`."""
SAMPLED = 96
"""Sampling interval, both for keys and for cuts within the sample: about 9,000 keys per piece."""
MAX_BUFFERED = 1_024
"""Size of the buffer of changes. Applying them takes about 2 ms."""


class SortedKeys(Generic[K]):
    """Sorted set of keys."""

    __slots__ = ("_buffered", "_chunks", "_lasts")

    def __init__(self) -> None:
        self._chunks: list[list[Any]] = []
        self._lasts: list[Any] = []
        self._buffered: dict[Any, bool] = {}

    def fill(self, keys: Iterable[K]) -> Iterator[None]:
        """Fill an empty set, in steps of a millisecond or two.

        This is a sample sort: sort each run, choose cuts from a sample of all runs, then sort the
        pieces between two cuts together. `sort` merges sorted pieces in C, which is twice as fast
        as `heapq.merge`, and 9 times as fast if the keys arrive in order.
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

    def free_incrementally(self) -> Iterator[None]:
        """Remove all keys, in steps."""
        self._lasts.clear()
        self._buffered.clear()
        while self._chunks:
            self._chunks.pop()
            yield

    def update(self, keys: list[K], present: Container[K]) -> None:
        """Add the keys that are in `present`, and remove the others."""
        self._buffered.update(zip(keys, map(present.__contains__, keys), strict=True))
        if len(self._buffered) > MAX_BUFFERED:
            self._flush()

    def _flush(self) -> None:
        for key, present in self._buffered.items():
            self._place(key, present)
        self._buffered.clear()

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
        """Yield the keys greater than `key` in ascending order; all keys if it is None."""
        self._flush()
        at = 0 if key is None else bisect_right(self._lasts, key)
        for number in range(at, len(self._chunks)):
            chunk = self._chunks[number]
            start = bisect_right(chunk, key) if number == at and key is not None else 0
            yield from chunk[start:]

    def before(self, key: Any) -> Iterator[K]:
        """Yield the keys less than `key` in descending order."""
        self._flush()
        at = min(bisect_left(self._lasts, key), len(self._chunks) - 1)
        for number in range(at, -1, -1):
            chunk = self._chunks[number]
            yield from reversed(chunk[: bisect_left(chunk, key)])

    def rank(self, key: Any) -> int:
        """Return the number of keys less than `key`. This adds up one length per chunk."""
        self._flush()
        at = bisect_left(self._lasts, key)
        inside = bisect_left(self._chunks[at], key) if at < len(self._chunks) else 0
        return sum(map(len, self._chunks[:at])) + inside

    def at_rank(self, rank: int) -> K:
        """Return the key that has `rank` smaller keys. Raises IndexError if there is none."""
        self._flush()
        starts = list(accumulate(map(len, self._chunks), initial=0))
        at = bisect_right(starts, rank) - 1
        key: K = self._chunks[at][rank - starts[at]]
        return key

    def __len__(self) -> int:
        self._flush()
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
        """Merge a chunk that is under a quarter full into the previous one, if that has space."""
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
