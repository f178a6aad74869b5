"""Immutable sorted points, stored in chunks that are shared between versions.

A member with 128 of 131,072 points touches at most 128 chunks of 128 points. Rebuilding the whole
list would block the node for ten milliseconds. Chunks are tuples, because the garbage collector
stops scanning a tuple that holds only bytes.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator, Sequence

from raftcoord.steps import Steps, batches

CHUNK = 128
SORTED_ABOVE = 8
STEP = 4_096
"""Points that one step hashes, sorts or inserts."""


def sorted_in_steps(points: Iterable[bytes], count: int) -> Steps[tuple[bytes, ...]]:
    """Sort `count` points. They are hashes, so their first byte splits them into equal groups."""
    if count <= STEP:
        return tuple(sorted(points))
    groups: list[list[bytes]] = [[] for _ in range(256)]
    for batch in batches(points, STEP):
        for point in batch:
            groups[point[0]].append(point)
        yield
    ordered: list[bytes] = []
    for group in groups:
        ordered += sorted(group)
        group.clear()
        yield
    return tuple(ordered)


class Circle:
    """Circular list of `size` points, which must be passed in ascending order."""

    __slots__ = ("_chunks", "_lasts", "size")

    def __init__(self, ordered: Sequence[bytes] = ()) -> None:
        self._chunks = [tuple(ordered[at : at + CHUNK]) for at in range(0, len(ordered), CHUNK)]
        self._lasts = [chunk[-1] for chunk in self._chunks]
        self.size = len(ordered)

    def changed(self, gone: Iterable[bytes], come: Iterable[bytes]) -> "Circle":
        """Return a copy without the points in `gone`, which must exist, and with those in
        `come`."""
        lasts = self._lasts
        if not lasts:
            return Circle(sorted(come))
        chunks: list[Sequence[bytes]] = list(self._chunks)
        fresh: dict[int, list[bytes]] = {}
        size = self.size
        for point in gone:
            at = bisect_left(lasts, point)
            if at not in fresh:
                fresh[at] = chunks[at] = list(chunks[at])
            del fresh[at][bisect_left(fresh[at], point)]
            size -= 1
        added: dict[int, list[bytes]] = {}
        for point in come:
            added.setdefault(min(bisect_left(lasts, point), len(lasts) - 1), []).append(point)
            size += 1
        for at, points in added.items():
            chunks[at] = _merged(fresh[at] if at in fresh else list(chunks[at]), points)
        result = Circle()
        result.size = size
        result._chunks = list(_even(chunks))
        result._lasts = [chunk[-1] for chunk in result._chunks]
        return result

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

    def before(self, position: bytes) -> bytes | None:
        """Return the last point before a position, or None. Does not wrap around."""
        return self.around(position)[0] or None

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


def _merged(chunk: list[bytes], points: list[bytes]) -> list[bytes]:
    if len(points) > SORTED_ABOVE:
        chunk += points
        chunk.sort()
    else:
        for point in points:
            insort(chunk, point)
    return chunk


def _even(chunks: list[Sequence[bytes]]) -> Iterator[tuple[bytes, ...]]:
    """Yield the chunks, dropping empty ones and splitting large ones."""
    for chunk in chunks:
        if len(chunk) > 2 * CHUNK:
            for at in range(0, len(chunk), CHUNK):
                yield tuple(chunk[at : at + CHUNK])
        elif chunk:
            yield tuple(chunk)
