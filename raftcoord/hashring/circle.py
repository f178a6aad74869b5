"""Immutable sorted points, stored in chunks that are shared between versions.

A member with 128 of 131,072 points touches at most 128 chunks of 128 points. Rebuilding the whole
list would block the node for ten milliseconds. Chunks are tuples, because the garbage collector
stops scanning a tuple that holds only bytes.
"""

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain

from raftcoord.shared.incremental import Incremental, batches

CHUNK = 128
SORTED_ABOVE = 8
PER_YIELD = 4_096
"""Points that one step hashes, sorts or copies."""


def sorted_chunks(points: Iterable[bytes], count: int) -> Incremental[list[tuple[bytes, ...]]]:
    """Sort `count` points. They are hashes, so their first byte splits them into equal groups."""
    if count <= PER_YIELD:
        return [tuple(sorted(points))]
    groups: list[list[bytes]] = [[] for _ in range(256)]
    for batch in batches(points, PER_YIELD):
        for point in batch:
            groups[point[0]].append(point)
        yield
    chunks: list[tuple[bytes, ...]] = []
    for group in groups:
        chunks += _even([tuple(sorted(group))])
        group.clear()
        yield
    return chunks


def sorted_incrementally(points: Iterable[bytes], count: int) -> Incremental[tuple[bytes, ...]]:
    """Sort `count` points into one tuple."""
    return tuple(chain.from_iterable((yield from sorted_chunks(points, count))))


class Circle:
    """Circular list of `size` points, which must be passed in ascending order, in any chunks."""

    __slots__ = ("_chunks", "_lasts", "size")

    def __init__(self, chunks: Iterable[tuple[bytes, ...]] = ()) -> None:
        self._chunks = list(_even(chunks))
        self._lasts = [chunk[-1] for chunk in self._chunks]
        self.size = sum(map(len, self._chunks))

    def changed(self, gone: Iterable[bytes], come: Iterable[bytes]) -> Incremental["Circle"]:
        """Return a copy without the existing points in `gone`, and with those in `come`."""
        lasts = self._lasts
        if not lasts:
            return Circle([tuple(sorted(come))])
        changes: dict[int, tuple[list[bytes], list[bytes]]] = defaultdict(lambda: ([], []))
        for point in gone:
            changes[bisect_left(lasts, point)][0].append(point)
        for point in come:
            changes[min(bisect_left(lasts, point), len(lasts) - 1)][1].append(point)
        chunks = self._chunks.copy()
        for number, (at, (removed, added)) in enumerate(changes.items(), 1):
            chunks[at] = _edited(chunks[at], removed, added)
            if number % (PER_YIELD // CHUNK) == 0:
                yield
        return Circle(chunks)

    def first(self, position: bytes) -> bytes:
        """Return the first point at or after a position. The circle must not be empty."""
        at = bisect_left(self._lasts, position)
        if at == len(self._lasts):
            return self._chunks[0][0]
        chunk = self._chunks[at]
        return chunk[bisect_left(chunk, position)]

    @property
    def last(self) -> bytes | None:
        """The highest point, or None if the circle is empty."""
        return self._lasts[-1] if self._lasts else None

    def around(self, position: bytes) -> tuple[bytes, bytes]:
        """Return the last point before a position, and the result of `first`.

        Only the second wraps around. A point that does not exist is empty.
        """
        lasts = self._lasts
        if not lasts:
            return b"", b""
        at = bisect_left(lasts, position)
        if at == len(lasts):
            return lasts[-1], self._chunks[0][0]
        chunk = self._chunks[at]
        inside = bisect_left(chunk, position)
        if inside:
            return chunk[inside - 1], chunk[inside]
        return lasts[at - 1] if at else b"", chunk[0]

    def turn(self, position: bytes) -> Iterator[bytes]:
        """Yield all points clockwise, starting at a position."""
        if not self._chunks:
            return
        at = bisect_left(self._lasts, position) % len(self._lasts)
        chunk = self._chunks[at]
        inside = bisect_left(chunk, position) % len(chunk)
        yield from chunk[inside:]
        for number in range(at + 1, at + len(self._chunks)):
            yield from self._chunks[number % len(self._chunks)]
        yield from chunk[:inside]

    def chunks(self) -> list[tuple[bytes, ...]]:
        """Return all points in ascending order, in tuples of a few hundred at most."""
        return self._chunks.copy()

    def __iter__(self) -> Iterator[bytes]:
        for chunk in self._chunks:
            yield from chunk


def _edited(chunk: tuple[bytes, ...], gone: list[bytes], come: list[bytes]) -> tuple[bytes, ...]:
    points = list(chunk)
    for point in gone:
        del points[bisect_left(points, point)]
    if len(come) > SORTED_ABOVE:
        return tuple(sorted(points + come))
    for point in come:
        insort(points, point)
    return tuple(points)


def _even(chunks: Iterable[tuple[bytes, ...]]) -> Iterator[tuple[bytes, ...]]:
    """Yield the chunks, dropping empty ones and splitting large ones."""
    for chunk in chunks:
        if len(chunk) > 2 * CHUNK:
            for at in range(0, len(chunk), CHUNK):
                yield chunk[at : at + CHUNK]
        elif chunk:
            yield chunk
