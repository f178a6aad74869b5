"""Cache of the points of recently used rings.

Points are derived from the tables and are not replicated. When a member changes, the others are not
rehashed: 128,000 points take 0.2 s to compute and 0.0015 s to update. Both are done in steps, which
the callers that need the same ring share.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple
from weakref import WeakValueDictionary

from raftcoord.commands import RingBounds, TransactionBounds, bounds
from raftcoord.hashring import HashRing, position
from raftcoord.hashring.partitions import Dealt, PartitionRing
from raftcoord.machine.rings.history import active_members
from raftcoord.machine.rings.records import Member, Ring
from raftcoord.shared.incremental import Incremental, Shared, as_incremental

POINT_BYTES = 80
"""Memory of a point, without the id of its member."""
RING_BYTES = 1_024
"""Memory of an empty ring."""
FREED_PER_YIELD = 64
"""Chunks of points that one step frees."""
CACHE_BYTES = TransactionBounds.GUARDED_RINGS * (
    RingBounds.RING_POINTS * (POINT_BYTES + bounds.NAME_BYTES) + RING_BYTES
)
"""Capacity of the cache: all rings that a transaction can guard. With short member ids, these
168 MiB hold 15 rings of the largest size."""


position("", "xxh64")  # Fail at start-up without xxhash: the node could not apply the log.


class _Entry(NamedTuple):
    """The points of the ring with this record. `size` is their memory in bytes."""

    ring: Ring
    points: HashRing
    size: int


class _Source(NamedTuple):
    """The data from which the points of the ring with this record are computed."""

    ring: Ring
    weights: dict[str, float]
    zones: dict[str, str]
    dealt: Dealt | None


class PointCache:
    """LRU cache of ring points. `size` is their memory in bytes.

    Args:
        dealt: returns the current partitions of a ring's members, or None if it has none.
    """

    def __init__(self, dealt: Callable[[str], Dealt | None]) -> None:
        self._dealt = dealt
        self._cached: dict[str, _Entry] = {}
        # Weak, so that a computation ends when all its callers have been cancelled.
        self._computing: WeakValueDictionary[str, Shared[_Entry]] = WeakValueDictionary()
        self._last_asked: _Source | None = None
        self._evicted: list[tuple[bytes, ...]] = []
        self.size = 0

    def load(
        self, name: str, ring: Ring, members: Mapping[str, Member | None]
    ) -> Incremental[HashRing]:
        """Return the points of a ring with these members, which may change after this call."""
        cached = self._cached.get(name)
        # Compare records, not versions: a version number is reused after a rollback.
        if cached is not None and cached.ring is ring:
            self._cached[name] = self._cached.pop(name)
            return as_incremental(cached.points)
        if self._last_asked is None or self._last_asked.ring is not ring:
            # Once for concurrent lookups.
            self._last_asked = _Source(ring, *active_members(members), self._dealt(name))
        return self._load(name, self._last_asked)

    def _load(self, name: str, source: _Source) -> Incremental[HashRing]:
        computing = self._computing.get(name)
        entry = self._cached.get(name) if computing is None else (yield from computing.join())
        if entry is None or entry.ring is not source.ring:
            computing = Shared(self._compute(name, source, entry))
            self._computing[name] = computing
            del entry  # so that `free_evicted` holds the last reference to its points
            entry = yield from computing.join()
        yield from self.free_evicted()
        return entry.points

    def _compute(self, name: str, source: _Source, near: _Entry | None) -> Incremental[_Entry]:
        ring, weights, zones, dealt = source
        if dealt is not None:
            points = yield from PartitionRing.build(weights, zones, dealt)
        elif near is not None and _alike(near.ring, ring):
            points = yield from near.points.changed_incrementally(weights, zones)
        else:
            empty = HashRing((), ring.settings.virtual_nodes, ring.settings.hash)
            points = yield from empty.changed_incrementally(weights, zones)
        self._computing.pop(name, None)
        self.keep(name, ring, points)
        return self._cached[name]

    def keep(self, name: str, ring: Ring, points: HashRing) -> None:
        """Cache the points of a ring as the most recently used ones."""
        cached = self._cached.get(name)
        if cached is not None and cached.points is points:
            self._cached[name] = self._cached.pop(name)
            return
        self.drop(name)
        longest_id = max(map(len, map(str.encode, points.members)), default=0)
        size = points.size * (POINT_BYTES + longest_id) + RING_BYTES
        self._cached[name] = _Entry(ring, points, size)
        self.size += size
        while self.size > CACHE_BYTES and len(self._cached) > 1:
            self.drop(next(iter(self._cached)))

    def drop(self, name: str) -> None:
        """Evict a ring. Its memory is released by `free_evicted`."""
        cached = self._cached.pop(name, None)
        if cached is not None:
            self.size -= cached.size
            self._evicted += cached.points.circle.chunks()

    def free_evicted(self) -> Incremental[None]:
        """Release the points of evicted rings. Freeing the largest one at once takes 50 ms."""
        while self._evicted:
            del self._evicted[-FREED_PER_YIELD:]
            yield


def _alike(before: Ring, ring: Ring) -> bool:
    """Return whether a member has the same points in both rings."""
    was, now = before.settings, ring.settings
    return (was.virtual_nodes, was.hash) == (now.virtual_nodes, now.hash)
