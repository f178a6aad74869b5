"""Fast owner lookups through a table indexed by the leading bits of a position.

Positions are uniformly distributed, so most slices of the ring contain no point and have a single
owner. Only the other slices need a search.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable
from itertools import repeat

from raftcoord.hashring.algorithms import UNENCODABLE, md5_number
from raftcoord.hashring.ring import HashRing
from raftcoord.shared.arguments import name

PARTS = 16
"""Minimum number of slices per point."""
MOST_BITS = 18
"""Limits the table to 2 MiB."""


class Table:
    """Lookup table that gives the same results as `HashRing.owner`.

    Building it takes about a microsecond per point.

    Args:
        ring: the ring whose owners to look up.
    """

    __slots__ = ("_locate", "_owners", "_parts", "_points", "_shift")

    def __init__(self, ring: HashRing) -> None:
        width = ring.algorithm.width
        bits = min((ring.size * PARTS).bit_length(), MOST_BITS)
        self._locate = _number_of(ring)
        self._shift = shift = 8 * width - bits
        names = {name.encode(): name for name in ring.members}  # one string per member
        self._points: list[int] = []
        self._owners: list[str | None] = []
        parts: list[str | None] = []
        for point in ring.circle:
            number, owner = int.from_bytes(point[:width]), names[point[width:]]
            self._points.append(number)
            self._owners.append(owner)
            part = number >> shift
            parts += repeat(owner, part - len(parts))
            if part == len(parts):
                parts.append(None)
        # Positions after the last point wrap around to the first.
        self._owners.append(self._owners[0] if self._owners else None)
        parts += repeat(self._owners[-1], (1 << bits) - len(parts))
        self._parts = parts

    def owner(self, key: str) -> str | None:
        """Return the owner of a key, or None if the ring has no points."""
        try:
            return self._parts[self._locate(key.encode()) >> self._shift] or self._search(key)
        except UNENCODABLE:
            name("key", key)  # raises an error that names the argument
            raise

    def owners(self, keys: Iterable[str]) -> dict[str, str | None]:
        """Return the owner of each key."""
        keys = tuple(keys)
        parts, locate, shift, search = self._parts, self._locate, self._shift, self._search
        try:
            return {key: parts[locate(key.encode()) >> shift] or search(key) for key in keys}
        except UNENCODABLE:
            for key in keys:
                name("key", key)  # raises an error that names the argument
            raise

    def _search(self, key: str) -> str | None:
        return self._owners[bisect_left(self._points, self._locate(key.encode()))]


def _number_of(ring: HashRing) -> Callable[[bytes], int]:
    """Return a function that computes a key's position as an integer."""
    if ring.algorithm.id == "xxh64":
        from xxhash import xxh64_intdigest  # see `algorithms`

        return xxh64_intdigest
    if ring.algorithm.id == "md5":
        return md5_number
    locate, from_bytes = ring.algorithm.locate, int.from_bytes
    return lambda key: from_bytes(locate(key))
