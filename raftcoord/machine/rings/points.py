"""Cache of the points of recently used rings.

Points are derived from the tables and are not replicated. When a member changes, the others are not
rehashed: 128,000 points take 0.2 s to compute and 0.0015 s to update.
"""

from collections.abc import Mapping

from raftcoord.commands import bounds
from raftcoord.hashring import HashRing, position
from raftcoord.machine.rings.history import active_members
from raftcoord.machine.rings.records import Member, Ring

CACHE_POINTS = 4 * bounds.RING_POINTS
"""Capacity of the cache in points. A point takes about 50 bytes plus its member's id."""
RING_SIZE = 16
"""Overhead per ring, in points. It bounds the number of empty rings in the cache."""


position("", "xxh64")  # Fail at start-up without xxhash: the node could not apply the log.


class PointCache:
    """LRU cache of ring points. `size` is their total number."""

    def __init__(self) -> None:
        self._cached: dict[str, tuple[Ring, HashRing]] = {}
        self.size = 0

    def of(self, name: str, ring: Ring, members: Mapping[str, Member | None]) -> HashRing:
        """Return the points of a ring with these members."""
        cached = self._cached.get(name)
        # Compare records, not versions: a version number is reused after a rollback.
        if cached is not None and cached[0] is ring:
            self._cached[name] = self._cached.pop(name)
            return cached[1]
        settings = ring.settings
        weights, zones = active_members(members)
        self.drop(name)
        if cached is not None and _alike(cached[0], ring):
            points = cached[1].changed(weights, zones)
        else:
            points = HashRing(weights, settings.virtual_nodes, settings.hash, zones)
        self._cached[name] = ring, points
        self.size += points.size + RING_SIZE
        while self.size > CACHE_POINTS and len(self._cached) > 1:
            self.drop(next(iter(self._cached)))
        return points

    def drop(self, name: str) -> None:
        """Evict a ring."""
        cached = self._cached.pop(name, None)
        if cached is not None:
            self.size -= cached[1].size + RING_SIZE


def _alike(before: Ring, ring: Ring) -> bool:
    """Return whether a member has the same points in both rings."""
    was, now = before.settings, ring.settings
    return (was.virtual_nodes, was.hash) == (now.virtual_nodes, now.hash)
