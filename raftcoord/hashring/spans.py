"""Exact ranges of positions: those that a member owns, and those that a change moves.

A range includes both ends and never wraps: the positions after the last point form a separate
range, owned by the first point. Lengths are therefore integers that add up to the size of the ring.

There is one owner between two adjacent points, so every range that moves ends at a point that was
added or removed. Only those points are examined, and the cost of changing a member is proportional
to its own points.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from raftcoord.hashring.circle import sorted_incrementally
from raftcoord.hashring.ring import HashRing

PER_YIELD = 256
"""Points that one step examines, which takes about a millisecond."""


class Span(NamedTuple):
    """A range of positions on a ring. It never wraps around.

    Attributes:
        first: the lowest position in the range.
        last: the highest position in the range, inclusive.
    """

    first: int
    last: int


class Move(NamedTuple):
    """A range of positions whose owner changes.

    Attributes:
        first: the lowest position in the range.
        last: the highest position in the range, inclusive.
        before: id of the member that owned the range; None if it had no owner.
        after: id of the member that owns it after the change; None if it has no owner.
    """

    first: int
    last: int
    before: str | None
    after: str | None


def owned(ring: HashRing, member: str) -> Iterator[Span]:
    """Yield a member's ranges in ascending order. Adjacent ranges are not merged."""
    return filter(None, owned_incrementally(ring, member))


def owned_incrementally(ring: HashRing, member: str) -> Iterator[Span | None]:
    """Do the same as `owned`, and also yield None after each step."""
    for move in _ranges(ring, ring, ring.points_of(member)):
        if move is None:
            yield None
        elif move.after == member:
            yield Span(move.first, move.last)


def moved(before: HashRing, after: HashRing) -> Iterator[Move]:
    """Yield the ranges that change their owner, in ascending order.

    Adjacent ranges are not merged. Both rings must use the same algorithm.
    """
    return filter(None, moved_incrementally(before, after))


def moved_incrementally(before: HashRing, after: HashRing) -> Iterator[Move | None]:
    """Do the same as `moved`, and also yield None after each step."""
    assert before.algorithm is after.algorithm, "positions of two algorithms have no common order"
    points = yield from before.differences(after)
    ordered = yield from sorted_incrementally(points, len(points))
    points.clear()
    for move in _ranges(before, after, ordered):
        if move is None or move.before != move.after:
            yield move


def _ranges(before: HashRing, after: HashRing, points: Iterable[bytes]) -> Iterator[Move | None]:
    """Yield the range that ends at each of these sorted points, then the one after the last point.

    No range contains another point of the rings. Each comes with its owner in both rings. None
    marks the end of a step.
    """
    width, previous = after.algorithm.width, None
    for number, point in enumerate(points, 1):
        position = point[:width]
        if position != previous:
            previous = position
            earlier_before, was = before.circle.around(position)
            earlier_after, now = after.circle.around(position)
            earlier = max(earlier_before, earlier_after)
            first = int.from_bytes(earlier[:width]) + 1 if earlier else 0
            former = was[width:].decode() if was else None
            owner = now[width:].decode() if now else None
            yield Move(first, int.from_bytes(position), former, owner)
        if not number % PER_YIELD:
            yield None
    highest = max(before.circle.last or b"", after.circle.last or b"")
    last, end = int.from_bytes(highest[:width]), (1 << 8 * width) - 1
    if highest and last < end:
        yield Move(last + 1, end, before.owner_at(b""), after.owner_at(b""))
