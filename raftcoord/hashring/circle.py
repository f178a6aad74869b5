"""Immutable sorted points, stored in chunks that are shared between versions.

A member with 128 of 131,072 points touches at most 128 chunks of 128 points. Rebuilding the whole
list would block the node for ten milliseconds.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator

CHUNK = 128
SORTED_ABOVE = 8


class Circle:
    """Circular sorted list of `size` points."""

    __slots__ = ("_chunks", "_lasts", "size")

    def __init__(self, points: Iterable[bytes] = ()) -> None:
        ordered = sorted(points)
        self._chunks = [ordered[at : at + CHUNK] for at in range(0, len(ordered), CHUNK)]
        self._lasts = [chunk[-1] for chunk in self._chunks]
        self.size = len(ordered)

    def changed(self, gone: Iterable[bytes], come: Iterable[bytes]) -> "Circle":
        """Return a copy without the points in `gone`, which must exist, and with those in
        `come`."""
        lasts, chunks = self._lasts, self._chunks.copy()
        if not chunks:
            return Circle(come)
        fresh: dict[int, list[bytes]] = {}
        size = self.size
        for point in gone:
            at = bisect_left(lasts, point)
            if at not in fresh:
                fresh[at] = chunks[at] = chunks[at].copy()
            del fresh[at][bisect_left(fresh[at], point)]
            size -= 1
        added: dict[int, list[bytes]] = {}
        for point in come:
            added.setdefault(min(bisect_left(lasts, point), len(lasts) - 1), []).append(point)
            size += 1
        for at, points in added.items():
            chunks[at] = _merged(fresh[at] if at in fresh else chunks[at].copy(), points)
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

    def before(self, position: bytes) -> bytes | None:
        """Return the last point before a position, or None. Does not wrap around."""
        at = bisect_left(self._lasts, position)
        if at < len(self._lasts):
            inside = bisect_left(self._chunks[at], position)
            if inside:
                return self._chunks[at][inside - 1]
        return self._lasts[at - 1] if at else None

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


def _even(chunks: list[list[bytes]]) -> Iterator[list[bytes]]:
    """Yield the chunks, dropping empty ones and splitting large ones."""
    for chunk in chunks:
        if len(chunk) > 2 * CHUNK:
            for at in range(0, len(chunk), CHUNK):
                yield chunk[at : at + CHUNK]
        elif chunk:
            yield chunk
