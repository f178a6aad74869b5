"""Rings with partitions: the points are fixed, and the cluster deals them out to the members.

- Partition n of N has the positions p with p × N >> 128 = n. Its point is the last of them.
- A named partition's point is the MD5 of its name, so that name, used as a key, belongs to it.

Lookups, ranges and plans then work as in any other ring.
"""

from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Final

from raftcoord.hashring.algorithms import ALGORITHMS, position
from raftcoord.hashring.circle import Circle, sorted_chunks
from raftcoord.hashring.ring import HashRing, count_zones
from raftcoord.shared.incremental import Incremental, batches

PARTITIONS_HASH: Final = "partitions"
"""The `hash` of such a ring. Older clients refuse it, and so cannot compute wrong owners."""
KEY_ALGORITHM: Final = ALGORITHMS["md5"]
"""The algorithm that places the keys of such a ring."""
MEMBERS_PER_YIELD: Final = 128
NAMES_PER_YIELD: Final = 512
_BITS: Final = 8 * KEY_ALGORITHM.width

PartitionId = int | str
Partitions = int | tuple[str, ...]
"""The number of a ring's partitions, or their sorted names."""
Dealt = Mapping[str, Sequence[PartitionId]]
"""Member → its partitions, in ascending order."""


def partition_ids(partitions: Partitions) -> Sequence[PartitionId]:
    """Return the numbers or names of a ring's partitions, in ascending order."""
    return range(partitions) if isinstance(partitions, int) else partitions


def partition_of(key: str, count: int) -> int:
    """Return the number of a key's partition, among `count` numbered ones."""
    return position(key, KEY_ALGORITHM.id) * count >> _BITS


def find_partition(key: str, partitions: Partitions) -> Incremental[PartitionId]:
    """Return the number or name of a key's partition. Of names, there must be at least one."""
    if isinstance(partitions, int):
        return partition_of(key, partitions)
    target = KEY_ALGORITHM.locate(key.encode())

    def clockwise(name: str) -> tuple[bool, bytes]:
        point = point_of(name, len(partitions))
        return point < target, point

    nearest = []
    for names in batches(partitions, NAMES_PER_YIELD):
        nearest.append(min(names, key=clockwise))
        yield
    return min(nearest, key=clockwise)


def partition_at(point: int, count: int) -> int:
    """Return the number of the partition that has a position, among `count` numbered ones."""
    return point * count >> _BITS


def point_of(partition: PartitionId, count: int) -> bytes:
    """Return the last position of a partition, in a ring with `count` of them."""
    if isinstance(partition, str):
        return KEY_ALGORITHM.locate(partition.encode())
    return ((((partition + 1) << _BITS) - 1) // count).to_bytes(KEY_ALGORITHM.width)


class PartitionRing(HashRing):
    """A ring whose points are partitions. Only the cluster can derive its next version."""

    __slots__ = ()

    @classmethod
    def build(
        cls, weights: Mapping[str, float], zones: Mapping[str, str], dealt: Dealt
    ) -> Incremental[HashRing]:
        """Return the ring of the active members with these weights, zones and partitions."""
        ring = cls((), algorithm=KEY_ALGORITHM.id)
        ring.virtual_nodes = 0
        ring._weights = dict(weights)
        ring._zones = dict(zones)
        ring._zone_count = count_zones(ring._weights, ring._zones)
        count = sum(map(len, dealt.values()))
        for number, (member, partitions) in enumerate(dealt.items(), 1):
            if partitions:
                suffix = member.encode()
                points = [point_of(partition, count) + suffix for partition in partitions]
                ring._own[member] = tuple(sorted(points))
            if number % MEMBERS_PER_YIELD == 0:
                yield
        ring.circle = Circle((yield from sorted_chunks(chain(*ring._own.values()), count)))
        return ring

    def changed_incrementally(
        self, members: Mapping[str, float], zones: Mapping[str, str]
    ) -> Incremental[HashRing]:
        raise TypeError("the points of a ring with partitions do not follow from its members")
