"""The ranges that each member of a ring may serve, and their difference between two moments.

Each member watches its ranges, and after a change must learn which it has lost and gained. A ring
can have 1,000 members and 131,072 points, of which one change moves few. Two simpler ways fail:

- Listing each member's ranges again would cost the whole ring for every change.
- Comparing the points of two versions shows who owns a range. In a handoff ring, the owner may not
  serve that range until the former owner has released it, which changes no point.

So a node captures an `Ownership` for each round of messages, and `since` compares it with the
previous one. That one difference serves all members. Without handoff, the owner may serve at once,
and only the points that differ are compared. With handoff, a segment is in one of two states:

- *moving*: its former owner may still be serving it. It is among no member's pieces.
- *settled*: it has no former owner, or that one has acknowledged the loss or lost its session. It
  is a piece of its owner.

`since` compares the settled segments only in the buckets where they can differ:

- *rewritten*: the bucket's row is another object than before.
- *shifted*: the bucket follows one whose end has moved. A segment stores only its last position, so
  this bucket's first segment now begins elsewhere.
- *released*: the bucket had a moving segment, and the record of its former owner has changed. An
  acknowledgement rewrites no bucket, so each `since` notes the former owners that each bucket waits
  for, and the next one uses those notes. Without notes, `since` compares all buckets.

The computations yield to the event loop, so the machine may apply commands in between. They depend
on the machine replacing its records and buckets, and never changing one in place. A capture then
needs to copy only references, which it does before its first yield, and a row that is still the
same object is unchanged.
"""

from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Collection, Iterable
from itertools import compress, product, repeat
from operator import is_not
from typing import NamedTuple, Self

from raftcoord.hashring import HashRing, moved_incrementally, owned_incrementally
from raftcoord.hashring.partitions import partition_ids
from raftcoord.machine.rings.reads import RingReads
from raftcoord.machine.rings.records import Member
from raftcoord.machine.rings.segments import BUCKETS, NO_OWNER, Segments
from raftcoord.shared.incremental import Incremental, batches

BUCKETS_PER_YIELD = 32

Piece = tuple[int, int, int | None]
"""First position, last position and token of a range. Adjacent pieces may have the same token."""
Pieces = dict[str, list[Piece]]
"""Member → its pieces, in ascending order."""
_Settled = tuple[bytes, bytes, int, int]
"""A settled segment: end of the previous one (empty for the first), last, owner and token."""


class Difference(NamedTuple):
    """The pieces that members may no longer serve, and those that they may serve instead.

    A position can be in both, for example if its segment was split.
    """

    lost: Pieces
    gained: Pieces


class Ownership(ABC):
    """The ranges that members may serve at one moment, unaffected by later changes.

    Attributes:
        digits: hexadecimal digits per position.
        dealt: member → its partitions; None if the ring has no partitions.
    """

    def __init__(self, rings: RingReads, name: str) -> None:
        ring = rings.table.rows[name]
        self.version = ring.version
        self.settings = ring.settings
        self.digits = 2 * ring.settings.algorithm.width
        self.members: dict[str, Member] = rings.current_members(name)
        self.dealt = rings.dealt(name)
        self.partition_count = len(partition_ids(rings.layouts.partitions(name) or 0))

    @abstractmethod
    def owed(self, member: str) -> int:
        """Return the version that the cluster waits for a member to acknowledge, or 0."""

    @abstractmethod
    def pieces(self, members: Collection[str]) -> Incremental[Pieces]:
        """Return all pieces that these members may serve."""

    @abstractmethod
    def since(self, before: Self) -> Incremental[Difference]:
        """Return the difference from an earlier moment with the same settings.

        It is valid for the members that have the same incarnation at both moments.
        """


def ownership(rings: RingReads, name: str) -> Incremental[Ownership]:
    """Capture an existing ring in the first step, and return its ownership."""
    if rings.table.rows[name].settings.handoff:
        return _BySegments(rings, name)
    found = _ByPoints(rings, name)
    found.points = yield from rings.points(name)
    return found


class _ByPoints(Ownership):
    """Ownership in a ring without handoff."""

    points: HashRing

    def owed(self, member: str) -> int:
        return 0

    def pieces(self, members: Collection[str]) -> Incremental[Pieces]:
        found: Pieces = defaultdict(list)
        for member in members:
            for span in owned_incrementally(self.points, member):
                if span is None:
                    yield
                else:
                    found[member].append((*span, None))
            yield
        return found

    def since(self, before: Self) -> Incremental[Difference]:
        found = Difference(defaultdict(list), defaultdict(list))
        for move in moved_incrementally(before.points, self.points):
            if move is None:
                yield
                continue
            for pieces, member in (found.lost, move.before), (found.gained, move.after):
                if member is not None:
                    pieces[member].append((move.first, move.last, None))
        return found


class _BySegments(Ownership):
    """Ownership in a handoff ring."""

    def __init__(self, rings: RingReads, name: str) -> None:
        super().__init__(rings, name)
        handoff = rings.handoff
        self._incarnations = {
            born: handoff.incarnations.rows[name, born]
            for sessions in handoff.known[name].values()
            for born in (sessions or {}).values()
            if born is not None
        }
        self._names = {member.born: key for key, member in self.members.items()}
        self._filled = handoff.filled[name]
        keys = product((name,), range(BUCKETS))
        self._buckets: list[Segments] = list(map(handoff.parts.rows.get, keys, repeat(())))
        self._blockers: dict[int, set[int]] | None = None
        """Bucket → the former owners that it waits for; None until `since` has found them."""

    def owed(self, member: str) -> int:
        found = self.members.get(member)
        known = None if found is None else self._incarnations[found.born or NO_OWNER]
        return known.lost if known is not None and known.waited_for else 0

    def pieces(self, members: Collection[str]) -> Incremental[Pieces]:
        found: Pieces = defaultdict(list)
        owners = {self.members[member].born for member in members if member in self.members}
        for batch in batches(self._numbers() if owners else (), BUCKETS_PER_YIELD):
            for number in batch:
                if not owners.isdisjoint([part.owner for part in self._buckets[number]]):
                    settled, _ = self._examine(number)
                    self._add(found, [each for each in settled if each[2] in owners])
            yield
        return found

    def since(self, before: Self) -> Incremental[Difference]:
        found = Difference(defaultdict(list), defaultdict(list))
        blockers = dict(before._blockers or {})
        for batch in batches(sorted(self._changed_buckets(before)), BUCKETS_PER_YIELD):
            for number in batch:
                (was, _), (now, formers) = before._examine(number), self._examine(number)
                before._add(found.lost, was - now)
                self._add(found.gained, now - was)
                if formers:
                    blockers[number] = formers
                else:
                    blockers.pop(number, None)
            yield
        self._blockers = blockers
        return found

    def _changed_buckets(self, before: Self) -> set[int]:
        """Return the buckets whose settled segments may differ."""
        if before._blockers is None:
            return {*before._numbers(), *self._numbers()}
        rewritten = list(compress(range(BUCKETS), map(is_not, before._buckets, self._buckets)))
        # The first segment of a bucket begins where the previous bucket ends.
        shifted = [
            self._next(number) for number in rewritten if before._end(number) != self._end(number)
        ]
        # An acknowledgement or a session's end settles segments without rewriting their buckets.
        releasing = {
            born
            for born, known in before._incarnations.items()
            if self._incarnations.get(born) is not known
        }
        released = [at for at, formers in before._blockers.items() if formers & releasing]
        return {*rewritten, *shifted, *released}

    def _numbers(self) -> Iterable[int]:
        """Return the numbers of the non-empty buckets."""
        return compress(range(BUCKETS), self._buckets)

    def _next(self, number: int) -> int:
        """Return the first non-empty bucket after this one. The last bucket is never empty."""
        later = self._filled >> number + 1
        return number + (later & -later).bit_length()

    def _end(self, number: int) -> bytes:
        """Return the last position in this bucket and all earlier ones; empty if there is none."""
        if number >= 0 and not self._buckets[number]:
            number = (self._filled & (1 << number) - 1).bit_length() - 1
        return self._buckets[number][-1].last if number >= 0 else b""

    def _examine(self, number: int) -> tuple[set[_Settled], set[int]]:
        """Return the settled segments of a bucket, and the former owners of the others."""
        settled, formers, after = set(), set(), self._end(number - 1)
        for part in self._buckets[number]:
            former = self._incarnations.get(part.former) if part.former else None
            if former is None or part.lost <= former.released:
                settled.add((after, part.last, part.owner, part.since))
            else:
                formers.add(part.former)
            after = part.last
        return settled, formers

    def _add(self, pieces: Pieces, settled: Iterable[_Settled]) -> None:
        for after, last, owner, token in sorted(settled):
            if owner != NO_OWNER:
                first = int.from_bytes(after) + 1 if after else 0
                pieces[self._names[owner]].append((first, int.from_bytes(last), token))
