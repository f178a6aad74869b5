"""The cluster's view of one member of a ring: its session and the ranges that it may serve."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote

from raftcoord.client.rings.cache import Listener, RingCache, check_hash
from raftcoord.client.rings.ranges import Range, Ranges, subtract, unite, with_hash
from raftcoord.client.rings.subscription import Subscription, Update
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.hashring.partitions import PartitionId, point_of


class Assignment(NamedTuple):
    """The ranges that a member may serve in one version of its ring.

    Attributes:
        version: may lag behind the ring while later changes do not concern the member.
        handoff: whether the ring waits for acknowledgements.
        hash: name of the ring's hash algorithm.
        ranges: sorted; with `handoff`, only those that no earlier owner may still serve.
        awaited: whether the cluster waits for the member to acknowledge `version`. It can do so
            for ranges that the member gained and lost between two assignments.
        partitions: those that the cluster has dealt to the member, with their positions. The member
            may serve a partition once its position is in `ranges`.
    """

    version: int
    handoff: bool
    hash: str
    ranges: Ranges
    awaited: bool
    partitions: Mapping[PartitionId, int]


class AssignmentReader:
    """Reader of one member's assignments. Its requests raise as `ClusterConnection.request`.

    Args:
        on_change: called whenever the result of `fetch` may have changed.
    """

    def __init__(
        self, connection: ClusterConnection, cache: RingCache, member: str, on_change: Listener
    ) -> None:
        self._cache = cache
        target = f"/v1/rings/{quote(cache.name, safe='')}/members/{quote(member, safe='')}/watch"
        self._subscription = Subscription(connection, cache.name, target, self._apply)
        self._on_change = on_change
        self._session: int | None = None
        self._assignment = Assignment(0, False, "md5", (), False, {})

    def stop(self) -> None:
        """End the subscription, which begins with the first `fetch` or `refresh`."""
        self._subscription.close()

    async def refresh(self) -> None:
        """Make the next `fetch` at least as new as this call."""
        await self._subscription.refresh()

    async def fetch(self, session: int) -> Assignment | None:
        """Return the member's assignment, or None if it is no longer in the ring with `session`.

        This normally sends no request.
        """
        await self._subscription.ready()
        if self._session != session:  # the last update may predate the member's session
            await self.refresh()
        if self._session != session:
            return None
        assignment = self._assignment
        # The member's callbacks may look up the new owners of the ranges that it loses.
        await self._cache.catch_up(assignment.version)
        return assignment

    def _apply(self, updates: list[Update]) -> None:
        latest, ranges = updates[-1], self._assignment.ranges
        algorithm = check_hash(self._cache.name, latest["hash"])
        for update in updates:
            kept = () if update["whole"] else subtract(ranges, _parsed(update["lost"]))
            ranges = unite(kept, with_hash(_parsed(update["gained"]), algorithm))
        self._session = latest["session"]
        self._assignment = Assignment(
            version=latest["version"],
            handoff=latest["handoff"],
            hash=algorithm,
            ranges=ranges,
            awaited=latest["awaited"],
            partitions={
                partition: int.from_bytes(point_of(partition, latest["partition_count"]))
                for partition in latest.get("partitions", ())
            },
        )
        self._on_change()


def _parsed(ranges: Iterable[dict[str, Any]]) -> list[Range]:
    return sorted(
        Range(int(one["first"], 16), int(one["last"], 16), one.get("token")) for one in ranges
    )
