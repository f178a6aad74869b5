"""The documented rules of a ring with partitions, sharing no code with the product.

The rules say which results are allowed, and do not compute one: ties leave the cluster a choice.
The checker of histories and the simulation's reference model both apply them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from hashlib import md5
from typing import NamedTuple

PartitionId = int | str
UNOWNED = "partition without one owner"
UNEVEN = "partitions uneven"
MOVED = "partition moved needlessly"


class Share(NamedTuple):
    """A member's weight, which is 0 while it drains, its session and its partitions."""

    weight: float
    session: int | None
    partitions: Sequence[PartitionId]


class Dealing(NamedTuple):
    """One version of a ring. `partitions` is their number, or their sorted names."""

    version: int
    partitions: int | tuple[str, ...]
    members: Mapping[str, Share]

    @property
    def ids(self) -> Sequence[PartitionId]:
        """The numbers or names of the partitions."""
        return range(self.partitions) if isinstance(self.partitions, int) else self.partitions

    @property
    def weights(self) -> dict[str, float]:
        """Active member → its weight."""
        return {member: share.weight for member, share in self.members.items() if share.weight}

    @property
    def owners(self) -> dict[PartitionId, str]:
        """Partition → its owner, for the partitions that have one."""
        return {each: member for member, share in self.members.items() for each in share.partitions}

    def owner_of(self, key: str) -> str | None:
        """Return the owner of a key's partition."""
        point = position(key)
        if isinstance(self.partitions, int):
            return self.owners.get(number_of(key, self.partitions))
        if not self.partitions:
            return None
        following = min(self.partitions, key=lambda name: (position(name) < point, position(name)))
        return self.owners.get(following)


def position(key: str) -> bytes:
    """Return the position of a key, or the point of a named partition."""
    return md5(key.encode(), usedforsecurity=False).digest()


def number_of(key: str, count: int) -> int:
    """Return the number of a key's partition, among `count` numbered ones."""
    return int.from_bytes(position(key)) * count >> 128


def active_weight(weight: float, state: str) -> float:
    """Return the `Share.weight` of a member."""
    return weight if state == "active" else 0.0


def as_partitions(given: int | Sequence[str]) -> int | tuple[str, ...]:
    """Return the `Dealing.partitions` of a request or response."""
    return given if isinstance(given, int) else tuple(sorted(given))


def broken_rules(dealing: Dealing, before: Dealing | None) -> Iterator[tuple[str, str]]:
    """Yield the name and a description of each rule that a version breaks.

    Args:
        before: an earlier version, if one is known. Only the previous one limits the moves, because
            a member that joins and leaves again may pass a partition between two others.
    """
    yield from ((UNOWNED, text) for text in _unowned(dealing))
    yield from ((UNEVEN, text) for text in _uneven(dealing))
    if before is not None and before.version == dealing.version - 1:
        yield from ((MOVED, text) for text in _needless_moves(before, dealing))


def _unowned(dealing: Dealing) -> Iterator[str]:
    """Check that each partition has one active owner, unless no member is active."""
    listed = Counter(each for share in dealing.members.values() for each in share.partitions)
    expected = Counter(dealing.ids if dealing.weights else ())
    for partition in (listed - expected) + (expected - listed):
        yield f"partition {partition!r} has {listed[partition]} owners, not {expected[partition]}"
    for member, share in dealing.members.items():
        if share.partitions and not share.weight:
            yield f"{member} is draining, but has partition {share.partitions[0]!r}"


def _uneven(dealing: Dealing) -> Iterator[str]:
    """Check Webster's method: with some divisor, each weight rounds to its member's count.

    A count n allows the divisors from weight / (n + ½) to weight / (n − ½). These intervals have a
    common point only if members of equal weight differ by at most one partition.
    """
    weights = dealing.weights
    if not weights:
        return
    counts = {member: len(dealing.members[member].partitions) for member in weights}
    fullest = max(weights, key=lambda member: (counts[member] - 0.5) / weights[member])
    emptiest = min(weights, key=lambda member: (counts[member] + 0.5) / weights[member])
    if (counts[fullest] - 0.5) / weights[fullest] > (counts[emptiest] + 0.5) / weights[emptiest]:
        yield (
            f"{fullest} has {counts[fullest]} partitions with weight {weights[fullest]:g}, and"
            f" {emptiest} has {counts[emptiest]} with weight {weights[emptiest]:g}"
        )


def _needless_moves(before: Dealing, after: Dealing) -> Iterator[str]:
    """Check that partitions move only to or from the changed member, and in one direction.

    The removal of a name leaves a gap, which one partition of any other member may fill.
    """
    changed = {member for member, _ in before.weights.items() ^ after.weights.items()}
    former, owners = before.owners, after.owners
    moved = [each for each in owners if each in former and former[each] != owners[each]]
    unrelated = [each for each in moved if changed.isdisjoint((former[each], owners[each]))]
    if len(unrelated) > len({*before.ids} - {*after.ids}):
        first = unrelated[0]
        yield f"partition {first!r} moves from {former[first]} to {owners[first]}, both unchanged"
    for member in sorted({former[each] for each in moved} & {owners[each] for each in moved}):
        yield f"{member} both loses and gains partitions"
