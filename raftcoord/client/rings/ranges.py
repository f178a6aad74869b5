"""Intervals of ring positions, and set operations on sorted sequences of them."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Final, NamedTuple

from raftcoord.hashring import position


class Range(NamedTuple):
    """An interval of ring positions that belongs to one member.

    `key in range` tests the key's position under the hash of the range's ring. A range that you
    construct yourself assumes the default hash, `md5`.

    Attributes:
        first: first position, inclusive.
        last: last position, inclusive.
        token: fencing token, greater than that of every earlier owner; None without `handoff`.
    """

    first: int
    last: int
    token: int | None

    def __contains__(self, key: object) -> bool:
        if key is None or isinstance(key, int):
            return tuple.__contains__(self, key)
        return self.first <= self._position(key) <= self.last  # type: ignore[arg-type]

    def _position(self, key: str) -> int:
        return position(key, "md5")


# The hash is part of the type, because programs unpack and compare a range as three fields.
class Xxh64Range(Range):
    """A range of a ring with the hash `xxh64`."""

    __slots__ = ()

    def _position(self, key: str) -> int:
        return position(key, "xxh64")


class KetamaRange(Range):
    """A range of a ring with the hash `ketama`."""

    __slots__ = ()

    def _position(self, key: str) -> int:
        return position(key, "ketama")


_TYPES: Final[Mapping[str, type[Range]]] = {
    "md5": Range,
    "xxh64": Xxh64Range,
    "ketama": KetamaRange,
}
Ranges = tuple[Range, ...]

_first: Final = attrgetter("first")


class RangeSet(Ranges):
    """Sorted ranges of one ring. `key in ranges` tests whether one of them contains the key."""

    __slots__ = ()

    def __contains__(self, key: object) -> bool:
        if not isinstance(key, str):
            return super().__contains__(key)
        return bool(self) and find(self, self[0]._position(key)) is not None


def with_hash(ranges: Iterable[Range], algorithm: str) -> RangeSet:
    """Return copies of sorted ranges that locate keys with the given hash algorithm."""
    return RangeSet(map(_TYPES[algorithm]._make, ranges))


def find(ranges: Ranges, point: int) -> Range | None:
    """Return the range that contains a position, or None. `ranges` must be sorted."""
    at = bisect_right(ranges, point, key=_first)
    return ranges[at - 1] if at and point <= ranges[at - 1].last else None


def subtract(ranges: Iterable[Range], others: Iterable[Range]) -> Ranges:
    """Return the parts of `ranges` not in `others` with the same token."""
    _, mine, theirs = _split_common(ranges, others)
    found, kept = [], _overlaps(mine, theirs)
    piece = next(kept, None)
    for each in mine:
        first = each.first
        while piece is not None and piece.first <= each.last:
            if piece.first > first:
                found.append(Range(first, piece.first - 1, each.token))
            first, piece = piece.last + 1, next(kept, None)
        if first <= each.last:
            found.append(Range(first, each.last, each.token))
    return tuple(found)


def intersect(ranges: Iterable[Range], others: Iterable[Range]) -> Ranges:
    """Return the parts that both sequences contain with the same token."""
    common, mine, theirs = _split_common(ranges, others)
    return tuple(sorted([*common, *_overlaps(mine, theirs)]))


def _split_common(
    ranges: Iterable[Range], others: Iterable[Range]
) -> tuple[set[Range], list[Range], list[Range]]:
    """Return the ranges that are in both, and the sorted rest of each. A change touches few."""
    mine, theirs = set(ranges), set(others)
    return mine & theirs, sorted(mine - theirs), sorted(theirs - mine)


def _overlaps(mine: list[Range], theirs: list[Range]) -> Iterator[Range]:
    """Yield the parts that both sorted lists contain with the same token."""
    i = j = 0
    while i < len(mine) and j < len(theirs):
        one, other = mine[i], theirs[j]
        first, last = max(one.first, other.first), min(one.last, other.last)
        if first <= last and one.token == other.token:
            yield Range(first, last, one.token)
        if one.last < other.last:
            i += 1
        else:
            j += 1
