"""What the cluster says about one member of a ring: its session and the ranges it may serve."""

from __future__ import annotations

from typing import NamedTuple
from urllib.parse import quote

from raftcoord.client.rings.cache import Listener, RingCache
from raftcoord.client.rings.ranges import Range, Ranges
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import UnknownRing


class Assignment(NamedTuple):
    """The ranges that a member may serve in one version of its ring.

    Attributes:
        handoff: whether the ring waits for acknowledgements.
        hash: name of the ring's hash algorithm.
        ranges: sorted; with `handoff`, only those that no earlier owner may still serve.
    """

    version: int
    handoff: bool
    hash: str
    ranges: Ranges


class Entry(NamedTuple):
    """The state of a member's name in one version of its ring.

    Attributes:
        version: 0 if the ring does not exist.
        exists: whether the ring has a member of this name.
        session: the member's session; None if it has none or does not exist.
    """

    version: int
    exists: bool
    session: int | None


class AssignmentReader:
    """Reader of one member's assignments. Its requests raise as `ClusterConnection.request`."""

    def __init__(self, connection: ClusterConnection, cache: RingCache, member: str) -> None:
        self._connection = connection
        self._cache = cache
        self._member = member
        self._target = f"/v1/rings/{quote(cache.name, safe='')}"

    async def start(self, version: int, on_change: Listener) -> None:
        """Call `on_change` from now on whenever the result of `fetch` may have changed.

        Args:
            version: the ring's version after the member joined.
        """
        await self._cache.load()
        await self._cache.catch_up(version)
        self._cache.add_listener(on_change)

    async def stop(self) -> None:
        """Free what `start` has set up. Safe to call without `start`, and twice."""

    async def entry(self) -> Entry:
        """Fetch the current state of the member's name; never a cached one."""
        try:
            ring = (await self._connection.request("GET", self._target)).value
        except UnknownRing:
            return Entry(0, False, None)
        found = [each for each in ring["members"] if each["id"] == self._member]
        return Entry(ring["version"], bool(found), found[0].get("session") if found else None)

    async def fetch(self, session: int) -> Assignment | None:
        """Return the member's assignment, or None if it is no longer in the ring with `session`."""
        snapshot = self._cache.snapshot
        assert snapshot is not None
        # A member can also be missing because the snapshot predates it.
        seen = snapshot.members.get(self._member, {}).get("session") == session
        if not seen and (await self.entry()).session != session:
            return None
        while True:
            found: list[Range] = []
            versions, after = set[int](), ""
            while True:
                target = f"{self._target}/ranges?member={quote(self._member, safe='')}&limit=1000"
                page = (await self._connection.request("GET", target + after)).value
                versions.add(page["version"])
                found += [
                    Range(int(each["first"], 16), int(each["last"], 16), each.get("token"))
                    for each in page["ranges"]
                    if each.get("settled", not snapshot.handoff)
                ]
                if page["next"] is None:
                    break
                after = f"&after={page['next']}"
            if len(versions) == 1:  # otherwise the ring changed between two pages
                algorithm = snapshot.ring.algorithm.id
                return Assignment(versions.pop(), snapshot.handoff, algorithm, tuple(found))
