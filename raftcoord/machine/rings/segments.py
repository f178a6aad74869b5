"""Segments of a handoff ring.

Segments are grouped into buckets by the first 12 bits of their last position. A change rewrites
only the buckets that it touches: one in thirty for a ring with 1,000 members and 131,072 points.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from operator import attrgetter

from msgspec import Struct
from msgspec.structs import replace

from raftcoord.hashring import Span
from raftcoord.shared.incremental import Incremental

BUCKETS = 1 << 12
CROWDED = 512
"""Bucket size above which adjacent segments of one owner are merged under the later token."""
NO_OWNER = 0


class Segment(Struct, frozen=True, array_like=True, order=True, gc=False):
    """Positions after the previous segment, up to and including `last`.

    There is one segment per point. As tuples they would be scanned by every garbage collection,
    blocking the node for half a second.

    Args:
        owner: an incarnation, or `NO_OWNER`.
        former: the incarnation that may still be serving, or `NO_OWNER`.
        lost: the version that took the segment from `former`.
    """

    last: bytes
    owner: int
    since: int
    former: int
    lost: int


Segments = tuple[Segment, ...]
_last = attrgetter("last")


def place(parts: Sequence[Segment], position: bytes) -> int:
    """Return the index at which a position's segment is, or would be inserted."""
    return bisect_left(parts, position, key=_last)


class SegmentEditor:
    """Copy-on-write view of the segments of a ring.

    Args:
        filled: bitmap of the non-empty buckets.
        released: former owner → the last version that it has acknowledged. A bucket is cleaned
            when it is copied.
    """

    def __init__(
        self,
        rows: dict[tuple[str, int], Segments],
        name: str,
        filled: int,
        released: Mapping[int, float],
    ) -> None:
        self._rows = rows
        self._name = name
        self._touched: dict[int, list[Segment]] = {}
        self._released = released
        self.filled = filled
        self._width = len(rows[name, BUCKETS - 1][-1].last)

    def bucket(self, number: int) -> list[Segment]:
        """Return a writable copy of a bucket."""
        touched = self._touched.get(number)
        if touched is None:
            row = self._rows.get((self._name, number)) or ()
            released = self._released  # the condition of `clean`, without a call for each
            touched = [
                self.clean(part) if part.former and part.lost <= released[part.former] else part
                for part in row
            ]
            self._touched[number] = touched
        return touched

    def clean(self, part: Segment) -> Segment:
        """Return the segment without a former owner that has acknowledged or lost its session."""
        if part.former == NO_OWNER or part.lost > self._released[part.former]:
            return part
        return Segment(part.last, part.owner, part.since, NO_OWNER, 0)

    def at(self, position: bytes) -> Segment:
        """Return the segment that contains a position."""
        number = bucket_of(position)
        parts = self._seen(number)
        at = place(parts, position)
        part = parts[at] if at < len(parts) else self._first_from(number + 1)
        assert part is not None, "the last segment ends at the highest position"
        return part

    def cleaned_at(self, position: bytes) -> Segment:
        """Return the segment that contains a position, as `clean` leaves it."""
        return self.clean(self.at(position))

    def owned_by(
        self, born: int, spans: Iterable[Span | None]
    ) -> Iterator[tuple[int, int, int, bool] | None]:
        """Yield (first, last, token, settled) for an incarnation's segments, None between steps.

        Args:
            spans: the result of `owned_incrementally` for its member.
        """
        for start, last in filter(None, spans):
            first = start
            while first <= last:
                part = self.cleaned_at(first.to_bytes(self._width))
                end = min(int.from_bytes(part.last), last)
                if part.owner == born:
                    yield first, end, part.since, part.former == NO_OWNER
                yield None
                first = end + 1

    def within(self, first: int, last: int) -> Iterator[tuple[bytes, bytes, Segment]]:
        """Yield (first, last, segment) for the part of each segment that lies in a range."""
        while first <= last:
            start = first.to_bytes(self._width)
            part = self.cleaned_at(start)
            end = min(part.last, last.to_bytes(self._width))
            yield start, end, part
            first = int.from_bytes(end) + 1

    def _seen(self, number: int) -> list[Segment] | Segments:
        touched = self._touched.get(number)
        return (self._rows.get((self._name, number)) or ()) if touched is None else touched

    def _first_from(self, number: int) -> Segment | None:
        """Return the first segment of this bucket or a later one."""
        if parts := self._seen(number):
            return parts[0]
        rest = self.filled >> number
        return self._seen(number + (rest & -rest).bit_length() - 1)[0] if rest else None

    def change(
        self, first: int, last: int, change: Callable[[Segment], Segment]
    ) -> Incremental[None]:
        """Split the segments at both ends of a range, and apply `change` to those inside."""
        start, end = first.to_bytes(self._width), last.to_bytes(self._width)
        if first > 0:
            self._cut((first - 1).to_bytes(self._width))
        self._cut(end)
        for number in range(bucket_of(start), bucket_of(end) + 1):
            if seen := self._seen(number):
                inside = slice(place(seen, start), bisect_right(seen, end, key=_last))
                if inside.start < inside.stop:
                    parts = self.bucket(number)
                    parts[inside] = map(change, parts[inside])
                    yield

    def _cut(self, position: bytes) -> None:
        """Split a segment so that one ends at this position."""
        part = self.at(position)
        if part.last != position:
            number = bucket_of(position)
            parts = self.bucket(number)
            parts.insert(place(parts, position), replace(self.clean(part), last=position))
            self.filled |= 1 << number

    def merged_buckets(self) -> Iterator[tuple[int, Segments]]:
        """Yield the modified buckets, with equal neighbours merged."""
        for number in sorted(self._touched, reverse=True):
            following = self._first_from(number + 1)
            kept: list[Segment] = []
            for part in reversed(self._touched[number]):
                # Most neighbours have different owners, so compare those without a call.
                if not (following and part.owner == following.owner and _alike(part, following)):
                    kept.append(part)
                    following = part
            kept.reverse()
            self._touched[number] = kept if len(kept) <= CROWDED else _thinned(kept)
            if not kept:
                self.filled &= ~(1 << number)
            yield number, tuple(self._touched[number])


def _alike(part: Segment, other: Segment) -> bool:
    """Return whether two segments differ only in their position."""
    return (
        part.owner == other.owner
        and part.since == other.since
        and part.former == other.former
        and part.lost == other.lost
    )


def _thinned(parts: list[Segment]) -> list[Segment]:
    """Merge adjacent settled segments of one owner under the later token."""
    kept = parts[:1]
    for part in parts[1:]:
        before = kept[-1]
        if before.owner == part.owner and before.former == part.former == NO_OWNER:
            kept[-1] = replace(part, since=max(before.since, part.since))
        else:
            kept.append(part)
    return kept


def bucket_of(position: bytes) -> int:
    return position[0] << 4 | position[1] >> 4
