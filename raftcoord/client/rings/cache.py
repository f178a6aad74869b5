"""Local copy of a ring: kept current by a subscription.

The background thread updates it for all threads and event loops that look up keys.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from operator import index
from typing import Any, Final
from urllib.parse import quote

from raftcoord.client.errors import Misused
from raftcoord.client.rings.subscription import Subscription, Update
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import RaftcoordError, UnknownRing
from raftcoord.hashring import ALGORITHMS, HashRing, Table
from raftcoord.hashring.partitions import (
    KEY_ALGORITHM,
    PARTITIONS_HASH,
    PartitionRing,
    partition_of,
)
from raftcoord.shared import arguments
from raftcoord.shared.incremental import finish
from raftcoord.shared.results import MemberState

CATCH_UP_TIMEOUT: Final = 2.0
"""Seconds to wait for the update with a known change before subscribing anew."""

_log = logging.getLogger("raftcoord.client")


class RingSnapshot:
    """One version of a ring. `members` maps ids to `MemberState`, which has the `MemberFields`.

    Args:
        value: the ring's version and settings.
        former: the previous snapshot, if any.
    """

    def __init__(
        self,
        value: Mapping[str, Any],
        members: dict[str, MemberState],
        former: RingSnapshot | None,
    ) -> None:
        self.version: int = value["version"]
        self.members = members
        self._partitions: int | list[str] | None = value.get("partitions")
        self._replicas: int = value["replicas"]
        self._placement: tuple[int, str] = value["virtual_nodes"], value["hash"]
        self._table: Table | None = None
        self._lookups = 0
        # The points of 1,000 members take 0.2 s and 8 MB, so they wait for the first lookup.
        points = None if former is None else former._ring
        self._ring: HashRing | None = None if points is None else self._build_ring(points)

    @property
    def ring(self) -> HashRing:
        """The points of the active members."""
        if self._ring is None:
            self._ring = self._build_ring(None)
        return self._ring

    def _build_ring(self, former: HashRing | None) -> HashRing:
        active = {name: each for name, each in self.members.items() if each["state"] == "active"}
        weights = {name: float(member["weight"]) for name, member in active.items()}
        zones = {name: str(member["zone"]) for name, member in active.items() if "zone" in member}
        if self._partitions is not None:
            dealt = {name: member["partitions"] for name, member in active.items()}
            return finish(PartitionRing.build(weights, zones, dealt))
        if former is not None and (former.virtual_nodes, former.algorithm.id) == self._placement:
            return former.changed(weights, zones)  # reuses most points
        return HashRing(weights, *self._placement, zones)

    def owner(self, key: str) -> str | None:
        """Return the member that owns the key, or None if the ring is empty."""
        table = self._table or self._table_after(1)
        return self.ring.owner(key) if table is None else table.owner(key)

    def owners(self, keys: Iterable[str]) -> dict[str, str | None]:
        """Return the owner of each key."""
        if isinstance(keys, str) or not isinstance(keys, Iterable):
            raise TypeError("keys must be a list; use `get` for a single key")
        batch = tuple(keys)
        table = self._table or self._table_after(len(batch))
        if table is None:
            owner = self.ring.owner
            return {key: owner(key) for key in batch}
        return table.owners(batch)

    def partition(self, key: str) -> int:
        """Return the number of a key's partition. Raises Misused without numbered partitions."""
        if not isinstance(self._partitions, int):
            text = "the ring has no numbered partitions; use ring.get(key) to find a key's owner"
            raise Misused(text, reason="no-partitions")
        return partition_of(key, self._partitions)

    def replicas(self, key: str, count: int | None) -> list[str]:
        """Return `count` members for a key, its owner first. None uses the ring's `replicas`."""
        try:
            wanted = self._replicas if count is None else index(count)
        except TypeError as error:
            text = f"count must be an int, not {type(count).__name__}"
            raise arguments.WrongType(text, field="count", allowed="an int") from error
        return self.ring.lookup(arguments.name("key", key), wanted)

    def _table_after(self, more: int) -> Table | None:
        """Count lookups, and build a lookup table once there were enough to justify it."""
        self._lookups += more
        if self._lookups > self.ring.size:
            self._table = Table(self.ring)
        return self._table


Listener = Callable[[], object]
"""Called after each new snapshot and on close. It must be fast and must not raise."""


class RingCache:
    """The latest known version of a ring.

    Attributes:
        snapshot: None before `load`. A ring that does not exist has version 0 and no members.
        is_closed: whether updates have stopped for good.
    """

    def __init__(self, connection: ClusterConnection, name: str) -> None:
        self.snapshot: RingSnapshot | None = None
        self.is_closed = False
        self._connection = connection
        self.name = name
        self._listeners: list[Listener] = []
        self._target = f"/v1/rings/{quote(name, safe='')}"
        self._subscription = Subscription(connection, name, f"{self._target}/watch", self._apply)
        self._is_wanted = False
        self._updated = asyncio.Event()

    async def load(self) -> None:
        """Wait for the first snapshot, and start following changes.

        Raises as `ClusterConnection.request`, and Misused if the ring's hash is not supported.
        """
        self._is_wanted = True
        await self._subscription.ready()

    async def configure(self, settings: Mapping[str, Any]) -> int:
        """Create the ring or change its settings; see `Ring.configure`."""
        response = await self._connection.request("PUT", self._target, settings)
        await self.catch_up(response.value["version"])
        return int(response.value["version"])

    async def catch_up(self, version: int) -> None:
        """Wait until the snapshot includes a change that this client made.

        Args:
            version: the ring's version after the change.
        """
        if not self._is_wanted or self.is_closed:
            return  # the first lookup will load the ring
        if self._is_current(version):
            return
        try:
            await self.load()
            with suppress(TimeoutError):
                async with asyncio.timeout(CATCH_UP_TIMEOUT):
                    while self._subscription.is_live and not self._includes(version):
                        await self._updated.wait()
            if not self._is_current(version):
                await self._subscription.refresh()
        except RaftcoordError as error:  # the change itself succeeded
            _log.warning("lookups in ring %s may be stale: %s", self.name, error)

    def _is_current(self, version: int) -> bool:
        # Without a connection, the snapshot may have the higher version of an earlier cluster.
        return self._subscription.is_live and self._includes(version)

    def _includes(self, version: int) -> bool:
        return self.snapshot is not None and self.snapshot.version >= version

    async def poll(self, version: int | None = None) -> dict[str, Any]:
        """Read the ring from the cluster. One that does not exist has version 0 and no handoff.

        Args:
            version: an earlier version of the ring; None for the current one.
        """
        target = self._target if version is None else f"{self._target}?version={version}"
        try:
            return dict((await self._connection.request("GET", target)).value)
        except UnknownRing:
            return {"version": 0, "handoff": False}

    def _apply(self, updates: list[Update]) -> None:
        former, latest = self.snapshot, updates[-1]
        check_hash(self.name, latest["hash"])
        members = {} if former is None else dict(former.members)
        for update in updates:
            if update["whole"]:
                members.clear()
            for name in update["left"]:
                del members[name]
            members.update({member["id"]: member for member in update["members"]})
        snapshot = RingSnapshot(latest, {name: members[name] for name in sorted(members)}, former)
        self.snapshot = snapshot
        self._updated.set()
        self._updated.clear()
        if former is None or (former.version, former.members) != (snapshot.version, members):
            for listener in list(self._listeners):
                listener()

    async def check_tasks(self) -> None:
        """Raise Misused unless the ring now has the partitions and the handoff that `run` needs."""
        ring = await self.poll()
        if not ring["handoff"] or "partitions" not in ring:
            text = (
                f"run= needs a ring with partitions and handoff, which {self.name} is not: call"
                " ring.configure(partitions=..., handoff=True) before the first member joins"
            )
            raise Misused(text, reason="no-partitions")

    def add_listener(self, listener: Listener) -> None:
        """Call `listener` in the background thread for each new version."""
        self._listeners.append(listener)

    def remove_listener(self, listener: Listener) -> None:
        """Undo `add_listener`."""
        self._listeners.remove(listener)

    async def close(self) -> None:
        """Stop following the ring."""
        self._subscription.close()
        self.is_closed = True
        for listener in list(self._listeners):
            listener()


def warn_of_inherited_watch(ring: str, watched_in: int | None) -> None:
    """Warn a forked child if the process `watched_in` has registered `on_change` for the ring."""
    if watched_in not in (None, os.getpid()):
        text = "on_change of ring %s runs only in this process's parent; call watch here too"
        _log.warning(text, ring)


def check_hash(ring: str, algorithm: str) -> str:
    """Return the algorithm that places a ring's keys. Raises Misused if this client lacks it."""
    if algorithm == PARTITIONS_HASH:
        return KEY_ALGORITHM.id
    if algorithm not in ALGORITHMS:
        text = f"ring {ring} uses the unknown hash {algorithm}: upgrade this client"
        raise Misused(text, reason="hash", known=list(ALGORITHMS))
    return algorithm
