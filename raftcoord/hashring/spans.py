"""Exact ranges of positions: those that a member owns, and those that a change moves.

A range includes both ends and never wraps: the positions after the last point form a separate
range, owned by the first point. Lengths are therefore integers that add up to the size of the ring.

There is one owner between two adjacent points, so every range that moves ends at a point that was
added or removed. Only those points are examined, and the cost of changing a member is proportional
to its own points.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from raftcoord.hashring.ring import HashRing


class Span(NamedTuple):
    """Positions `first` to `last`, inclusive."""

    first: int
    last: int


class Move(NamedTuple):
    """Range that changes its owner. None means no owner."""

    first: int
    last: int
    before: str | None
    after: str | None


def owned(ring: HashRing, member: str) -> Iterator[Span]:
    """Yield a member's ranges in ascending order. Adjacent ranges are not merged."""
    for span, position in _spans((ring,), ring.points_of(member)):
        if ring.owner_at(position) == member:
            yield span


def moved(before: HashRing, after: HashRing) -> Iterator[Move]:
    """Yield the ranges that change their owner, in ascending order.

    Adjacent ranges are not merged. Both rings must use the same algorithm.
    """
    assert before.algorithm is after.algorithm, "positions of two algorithms have no common order"
    points: set[bytes] = set()
    for member in {**before.members, **after.members}:
        was, now = before.points_of(member), after.points_of(member)
        if was is not now:
            points |= set(was) ^ set(now)
    for span, position in _spans((before, after), points):
        former, owner = before.owner_at(position), after.owner_at(position)
        if former != owner:
            yield Move(*span, former, owner)


def _spans(rings: tuple[HashRing, ...], points: Iterable[bytes]) -> Iterator[tuple[Span, bytes]]:
    """Yield the range that ends at each of these points, then the range after the last point.

    No range contains another point of the rings. Each comes with a position at which to look up its
    owner.
    """
    width = rings[0].algorithm.width
    for position in sorted({point[:width] for point in points}):
        befores = [ring.circle.before(position) for ring in rings]
        former = max((point[:width] for point in befores if point is not None), default=None)
        first = 0 if former is None else int.from_bytes(former) + 1
        yield Span(first, int.from_bytes(position)), position
    lasts = [ring.circle.last for ring in rings]
    last = max((int.from_bytes(point[:width]) for point in lasts if point is not None), default=0)
    end = (1 << 8 * width) - 1
    if any(lasts) and last < end:
        yield Span(last + 1, end), b""
