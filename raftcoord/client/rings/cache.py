"""Local copy of a ring: fetched once, then kept current by a watch.

The background thread updates it for all threads and event loops that look up keys.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Iterable, Mapping
from operator import index
from typing import Any, Final
from urllib.parse import quote

from raftcoord import arguments
from raftcoord.client.errors import Misused
from raftcoord.client.options import check_fields
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.watches import RESYNC, WatchStream
from raftcoord.errors import RaftcoordError, RevisionForgotten, UnknownRing
from raftcoord.hashring import ALGORITHMS, HashRing, Table

RETRY_DELAY: Final = 1.0
"""Seconds before a failed watch or fetch is retried."""
_EMPTY_RING: Final[Mapping[str, Any]] = {
    "version": 0,
    "replicas": 1,
    "members": [],
    "hash": "md5",
    "virtual_nodes": 1,
    "handoff": False,
}
_log = logging.getLogger("raftcoord.client")


class RingSnapshot:
    """One version of a ring. `members` maps ids to weight, state, zone, address, meta and so on."""

    def __init__(
        self, value: Mapping[str, Any], members: dict[str, dict[str, Any]], ring: HashRing
    ) -> None:
        self.version: int = value["version"]
        self.handoff: bool = value["handoff"]
        self.members = members
        self.ring = ring
        self._replicas: int = value["replicas"]
        self._table: Table | None = None
        self._lookups = 0

    def owner(self, key: str) -> str | None:
        """Return the member that owns the key, or None if the ring is empty."""
        if self._table is None and not self._table_pays_off(1):
            return self.ring.owner(key)
        return self._lookup_table.owner(key)

    def owners(self, keys: Iterable[str]) -> dict[str, str | None]:
        """Return the owner of each key."""
        if isinstance(keys, str) or not isinstance(keys, Iterable):
            raise TypeError("keys must be a list; use `get` for a single key")
        batch = tuple(keys)
        if self._table is None and not self._table_pays_off(len(batch)):
            owner = self.ring.owner
            return {key: owner(key) for key in batch}
        return self._lookup_table.owners(batch)

    def replicas(self, key: str, count: int | None) -> list[str]:
        """Return `count` members for a key, its owner first. None uses the ring's `replicas`."""
        try:
            wanted = self._replicas if count is None else index(count)
        except TypeError as error:
            text = f"count must be an int, not {type(count).__name__}"
            raise arguments.WrongType(text, field="count", allowed="an int") from error
        return self.ring.lookup(arguments.name("key", key), wanted)

    def _table_pays_off(self, more: int) -> bool:
        """Count lookups, and return whether there were enough to justify a lookup table."""
        self._lookups += more
        return self._lookups > self.ring.size

    @property
    def _lookup_table(self) -> Table:
        if self._table is None:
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
        self._listeners: dict[Listener, None] = {}
        self._lock = threading.Lock()
        self._loading: asyncio.Task[None] | None = None
        self._following: asyncio.Task[None] | None = None
        self._fetching = asyncio.Lock()  # so that no response replaces a later one

    async def load(self) -> None:
        """Wait for the first snapshot, and start following changes.

        Raises as `ClusterConnection.request`, and Misused if the ring's hash is not supported.
        """
        if self._loading is None:
            self._loading = asyncio.get_running_loop().create_task(self._start())
            # Mark an exception as retrieved: all waiters may have been cancelled.
            self._loading.add_done_callback(lambda done: done.cancelled() or done.exception())
        try:
            await asyncio.shield(self._loading)
        except RaftcoordError:
            self._loading = None
            raise

    async def configure(self, settings: Mapping[str, Any]) -> int:
        """Create the ring or change its settings; see `Ring.configure`."""
        given = {option: value for option, value in settings.items() if value is not None}
        check_fields(given)
        response = await self._connection.request(
            "PUT", f"/v1/rings/{quote(self.name, safe='')}", given
        )
        await self.catch_up(response.value["version"])
        return int(response.value["version"])

    async def catch_up(self, version: int) -> None:
        """Wait until the snapshot includes a change that this client made.

        Args:
            version: the ring's version after the change.
        """
        if self._loading is None:
            return  # nothing is known yet, so the first lookup will load the ring
        try:
            await self.load()
            await self._fetch(version)
        except RaftcoordError as error:  # the change itself succeeded
            _log.warning("lookups in ring %s may be stale: %s", self.name, error)

    async def _start(self) -> None:
        stream = self._new_watch()
        try:
            await stream.ready()
            await self._fetch()
        except BaseException:
            await stream.close()
            raise
        self._following = asyncio.get_running_loop().create_task(self._follow(stream))

    def _new_watch(self) -> WatchStream:
        return WatchStream(self._connection, f"rings/{self.name}", None)

    async def _follow(self, stream: WatchStream) -> None:
        is_stale = False
        try:
            while True:
                try:
                    if is_stale:
                        await stream.ready()
                        await self._fetch()
                        is_stale = False
                    change = await stream.next()
                    if change is None:
                        return
                    is_stale = change.kind == RESYNC or change.path == f"rings/{self.name}"
                except RevisionForgotten:
                    await stream.close()
                    stream, is_stale = self._new_watch(), True
                except RaftcoordError as error:
                    # Lookups keep using the last snapshot.
                    _log.warning("ring %s cannot be updated, retrying: %s", self.name, error)
                    await asyncio.sleep(RETRY_DELAY)
        finally:
            await stream.close()

    async def _fetch(self, version: int | None = None) -> None:
        """Refresh the snapshot unless it has this version: many members may join at once."""
        async with self._fetching:
            if version is None or self.snapshot is None or self.snapshot.version < version:
                await self._replace()

    async def _replace(self) -> None:
        try:
            value = (
                await self._connection.request("GET", f"/v1/rings/{quote(self.name, safe='')}")
            ).value
        except UnknownRing:
            value = _EMPTY_RING
        if value["hash"] not in ALGORITHMS:
            text = f"ring {self.name} uses the unknown hash {value['hash']}: upgrade this client"
            raise Misused(text, reason="hash", known=list(ALGORITHMS))
        members = {member["id"]: member for member in value["members"]}
        snapshot = RingSnapshot(value, members, self._build_ring(value, members))
        with self._lock:
            self.snapshot, listeners = snapshot, list(self._listeners)
        for listener in listeners:
            listener()

    def _build_ring(self, value: Mapping[str, Any], members: dict[str, dict[str, Any]]) -> HashRing:
        active = {name: member for name, member in members.items() if member["state"] == "active"}
        weights = {name: float(member["weight"]) for name, member in active.items()}
        zones = {name: str(member["zone"]) for name, member in active.items() if "zone" in member}
        former = None if self.snapshot is None else self.snapshot.ring
        same = (value["virtual_nodes"], value["hash"])
        if former is not None and (former.virtual_nodes, former.algorithm.id) == same:
            return former.changed(weights, zones)  # reuses most points
        return HashRing(weights, *same, zones)

    def add_listener(self, listener: Listener) -> None:
        """Call `listener` in the background thread for each new version."""
        with self._lock:
            self._listeners[listener] = None

    async def close(self) -> None:
        """Stop following the ring."""
        for task in (self._loading, self._following):
            if task is not None:
                task.cancel()
        self.is_closed = True
        for listener in list(self._listeners):
            listener()
