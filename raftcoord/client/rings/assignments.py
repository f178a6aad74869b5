"""The cluster's view of one member of a ring: its session and the ranges that it may serve."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from raftcoord.client.options import MemberFields
from raftcoord.client.rings.cache import Listener, RingCache, check_hash
from raftcoord.client.rings.ranges import Range, Ranges, subtract
from raftcoord.client.rings.subscription import Subscription, Update
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import UnknownRing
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


class Entry(NamedTuple):
    """The state of a member's name in one version of its ring.

    Attributes:
        version: 0 if the ring does not exist.
        exists: whether the ring has a member of this name.
        session: the member's session; None if it has none or does not exist.
        fields: those of the `MemberFields` that the member has.
    """

    version: int
    exists: bool
    session: int | None
    fields: Mapping[str, Any]

    @classmethod
    def of(cls, version: int, member: Mapping[str, Any] | None) -> Entry:
        """Return the entry for a member as the API lists it; None if the ring lacks it."""
        if member is None:
            return cls(version, False, None, {})
        fields = {name: member[name] for name in MemberFields.__annotations__ if name in member}
        return cls(version, True, member.get("session"), fields)


class AssignmentReader:
    """Reader of one member's assignments. Its requests raise as `ClusterConnection.request`."""

    def __init__(self, connection: ClusterConnection, cache: RingCache, member: str) -> None:
        self._connection = connection
        self._cache = cache
        self._member = member
        self._target = f"/v1/rings/{quote(cache.name, safe='')}"
        target = f"{self._target}/members/{quote(member, safe='')}/watch"
        self._subscription = Subscription(connection, cache.name, target, self._apply)
        self._on_change: Listener = lambda: None
        self._session: int | None = None
        self._assignment = Assignment(0, False, "md5", (), False, {})

    async def start(self, version: int, on_change: Listener) -> None:
        """Call `on_change` from now on whenever the result of `fetch` may have changed.

        Args:
            version: the ring's version after the member joined.
        """
        await self._cache.load()
        await self._cache.catch_up(version)
        self._on_change = on_change

    async def stop(self) -> None:
        """End the subscription. Safe to call without `start`, and twice."""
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

    async def entry(self, version: int | None = None) -> Entry:
        """Fetch the state of the member's name; never a cached one.

        Args:
            version: an earlier version of the ring; None for the current one.
        """
        query: dict[str, object] = {} if version is None else {"version": version}
        query["member"] = self._member
        target = f"{self._target}?{urlencode(query, quote_via=quote)}"
        try:
            ring = (await self._connection.request("GET", target)).value
        except UnknownRing:
            return Entry.of(0, None)
        member = next((each for each in ring["members"] if each["id"] == self._member), None)
        return Entry.of(ring["version"], member)

    def _apply(self, updates: list[Update]) -> None:
        latest, ranges = updates[-1], self._assignment.ranges
        algorithm = check_hash(self._cache.name, latest["hash"])
        for update in updates:
            kept = () if update["whole"] else subtract(ranges, _parsed(update["lost"]))
            ranges = _merged(sorted([*kept, *_parsed(update["gained"])]))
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
    return [Range(int(one["first"], 16), int(one["last"], 16), one.get("token")) for one in ranges]


def _merged(ranges: Iterable[Range]) -> Ranges:
    """Join adjacent ranges that have the same token. They must be sorted."""
    merged: list[Range] = []
    for each in ranges:
        if merged and (merged[-1].last + 1, merged[-1].token) == (each.first, each.token):
            merged[-1] = Range(merged[-1].first, each.last, each.token)
        else:
            merged.append(each)
    return tuple(merged)
