"""Intervals of ring positions, and set operations on sorted sequences of them.

A member has about 128 ranges, of which a change of its ring touches one or two. The operations find
those by bisection. The others stay the same objects, and are copied or skipped in slices.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from itertools import takewhile
from operator import attrgetter, is_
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
_last: Final = attrgetter("last")
_COMPARED_AT_ONCE: Final = 128


class RangeSet(Ranges):
    """Sorted ranges of one ring. `key in ranges` tests whether one of them contains the key."""

    __slots__ = ()

    def __contains__(self, key: object) -> bool:
        if not isinstance(key, str):
            return super().__contains__(key)
        return bool(self) and find(self, self[0]._position(key)) is not None


def with_hash(ranges: Iterable[Range], algorithm: str) -> RangeSet:
    """Return sorted ranges as ones that locate keys with the given hash algorithm."""
    kind = _TYPES[algorithm]
    return RangeSet([each if type(each) is kind else kind._make(each) for each in ranges])


def find(ranges: Ranges, point: int) -> Range | None:
    """Return the range that contains a position, or None. `ranges` must be sorted."""
    at = bisect_right(ranges, point, key=_first)
    return ranges[at - 1] if at and point <= ranges[at - 1].last else None


def subtract(ranges: Sequence[Range], others: Sequence[Range]) -> Ranges:
    """Return the parts of `ranges` not in `others` with the same token."""
    mine = list(ranges)
    found: list[Range] = []
    at = there = 0
    while at < len(mine) and there < len(others):
        each, other = mine[at], others[there]
        if each is other:
            ahead = mine[at : at + _COMPARED_AT_ONCE], others[there : there + _COMPARED_AT_ONCE]
            common = sum(takewhile(bool, map(is_, *ahead)))
            at += common
            there += common
        elif each.last < other.first:
            untouched = bisect_left(mine, other.first, lo=at, key=_last)
            found += mine[at:untouched]
            at = untouched
        elif each.first <= other.last and each.token == other.token:
            if each.first < other.first:
                found.append(type(each)(each.first, other.first - 1, each.token))
            if each.last > other.last:
                mine[at] = type(each)(other.last + 1, each.last, each.token)
            else:
                at += 1
        elif each.last <= other.last:  # they overlap, but their tokens differ
            found.append(each)
            at += 1
        else:
            there += 1
    return (*found, *mine[at:])


def intersect(ranges: Sequence[Range], others: Sequence[Range]) -> Ranges:
    """Return the parts that both sequences contain with the same token."""
    return subtract(ranges, subtract(ranges, others))


def unite(ranges: Sequence[Range], others: Iterable[Range]) -> Ranges:
    """Return two disjoint sequences as one. Each of `others` joins the ranges that it continues."""
    united: list[Range] = []
    at = 0
    for other in others:
        before = bisect_left(ranges, other.first, lo=at, key=_first)
        _extend(united, ranges[at:before])
        _extend(united, [other])
        at = before
    _extend(united, ranges[at:])
    return tuple(united)


def _extend(ranges: list[Range], more: Sequence[Range]) -> None:
    """Append ranges. The first joins its predecessor if they are adjacent and share their token."""
    if ranges and more:
        end, start = ranges[-1], more[0]
        if end.last + 1 == start.first and end.token == start.token:
            ranges[-1] = type(end)(end.first, start.last, end.token)
            more = more[1:]
    ranges += more
