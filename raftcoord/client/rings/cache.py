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
from raftcoord.client.transport.cluster import Caller
from raftcoord.client.watches import RESYNC, Watching
from raftcoord.errors import RaftcoordError, RevisionForgotten, UnknownRing
from raftcoord.hashring import ALGORITHMS, HashRing, Table

AGAIN: Final = 1.0
"""Seconds before a failed watch or fetch is retried."""
_NOTHING: Final[Mapping[str, Any]] = {
    "version": 0,
    "replicas": 1,
    "members": [],
    "hash": "md5",
    "virtual_nodes": 1,
    "handoff": False,
}
_log = logging.getLogger("raftcoord.client")


class Image:
    """One version of a ring. `members` maps ids to weight, state, zone, address, meta and so on."""

    def __init__(
        self, value: Mapping[str, Any], members: dict[str, dict[str, Any]], ring: HashRing
    ) -> None:
        self.version: int = value["version"]
        self.hands_over: bool = value["handoff"]
        self.members = members
        self.ring = ring
        self._replicas: int = value["replicas"]
        self._table: Table | None = None
        self._asked = 0

    def owner(self, key: str) -> str | None:
        """Return the member that owns the key, or None if the ring is empty."""
        if self._table is None and not self._pays(1):
            return self.ring.owner(key)
        return self._known.owner(key)

    def owners(self, keys: Iterable[str]) -> dict[str, str | None]:
        """Return the owner of each key."""
        if isinstance(keys, str) or not isinstance(keys, Iterable):
            raise TypeError("keys are a list of them; a single one is for `get`")
        asked = tuple(keys)
        if self._table is None and not self._pays(len(asked)):
            owner = self.ring.owner
            return {key: owner(key) for key in asked}
        return self._known.owners(asked)

    def first(self, key: str, count: int | None) -> list[str]:
        """Return `count` members for a key, its owner first. None uses the ring's `replicas`."""
        try:
            wanted = self._replicas if count is None else index(count)
        except TypeError as error:
            text = f"count must be an int, not {type(count).__name__}"
            raise arguments.WrongType(text, field="count", allowed="an int") from error
        return self.ring.lookup(arguments.name("key", key), wanted)

    def _pays(self, more: int) -> bool:
        """Count lookups, and return whether there were enough to justify building a lookup
        table."""
        self._asked += more
        return self._asked > self.ring.size

    @property
    def _known(self) -> Table:
        if self._table is None:
            self._table = Table(self.ring)
        return self._table


Told = Callable[[], object]
"""Called after each new snapshot and on close. It must be fast and must not raise."""


class Followed:
    """The latest known version of a ring.

    Attributes:
        snapshot: None before `load`. A ring that does not exist has version 0 and no members.
        is_closed: whether updates have stopped for good.
    """

    def __init__(self, caller: Caller, name: str) -> None:
        self.image: Image | None = None
        self.is_closed = False
        self._caller = caller
        self.name = name
        self._told: dict[Told, None] = {}
        self._lock = threading.Lock()
        self._loading: asyncio.Task[None] | None = None
        self._following: asyncio.Task[None] | None = None
        self._fetching = asyncio.Lock()  # so that no response replaces a later one

    async def load(self) -> None:
        """Wait for the first snapshot, and start following changes.

        Raises as `ClusterConnection.request`, and Misused if the ring's hash is not supported.
        """
        if self._loading is None:
            self._loading = asyncio.get_running_loop().create_task(self._begin())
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
        answer = await self._caller.ask("PUT", f"/v1/rings/{quote(self.name, safe='')}", given)
        await self.reach(answer.value["version"])
        return int(answer.value["version"])

    async def reach(self, version: int) -> None:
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
            _log.warning("ring %s may be looked up in an old version: %s", self.name, error)

    async def _begin(self) -> None:
        watching = self._watching()
        try:
            await watching.ready()
            await self._fetch()
        except BaseException:
            await watching.close()
            raise
        self._following = asyncio.get_running_loop().create_task(self._follow(watching))

    def _watching(self) -> Watching:
        return Watching(self._caller, f"rings/{self.name}", None)

    async def _follow(self, watching: Watching) -> None:
        is_old = False
        try:
            while True:
                try:
                    if is_old:
                        await watching.ready()
                        await self._fetch()
                        is_old = False
                    change = await watching.next()
                    if change is None:
                        return
                    is_old = change.kind == RESYNC or change.path == f"rings/{self.name}"
                except RevisionForgotten:
                    await watching.close()
                    watching, is_old = self._watching(), True
                except RaftcoordError as error:
                    # Lookups keep using the last snapshot.
                    _log.warning("ring %s cannot be followed for now: %s", self.name, error)
                    await asyncio.sleep(AGAIN)
        finally:
            await watching.close()

    async def _fetch(self, version: int | None = None) -> None:
        """Refresh the snapshot unless it already has this version: many members may join at
        once."""
        async with self._fetching:
            if version is None or self.image is None or self.image.version < version:
                await self._replace()

    async def _replace(self) -> None:
        try:
            value = (await self._caller.ask("GET", f"/v1/rings/{quote(self.name, safe='')}")).value
        except UnknownRing:
            value = _NOTHING
        if value["hash"] not in ALGORITHMS:
            text = f"ring {self.name} has hash {value['hash']}, unknown here: upgrade this client"
            raise Misused(text, reason="hash", known=list(ALGORITHMS))
        members = {member["id"]: member for member in value["members"]}
        image = Image(value, members, self._made(value, members))
        with self._lock:
            self.image, told = image, list(self._told)
        for tell in told:
            tell()

    def _made(self, value: Mapping[str, Any], members: dict[str, dict[str, Any]]) -> HashRing:
        active = {name: member for name, member in members.items() if member["state"] == "active"}
        weights = {name: float(member["weight"]) for name, member in active.items()}
        zones = {name: str(member["zone"]) for name, member in active.items() if "zone" in member}
        former = None if self.image is None else self.image.ring
        same = (value["virtual_nodes"], value["hash"])
        if former is not None and (former.virtual_nodes, former.algorithm.id) == same:
            return former.changed(weights, zones)  # reuses most points
        return HashRing(weights, *same, zones)

    def tell(self, told: Told) -> None:
        """Call `listener` in the background thread for each new version."""
        with self._lock:
            self._told[told] = None

    async def close(self) -> None:
        """Stop following the ring."""
        for task in (self._loading, self._following):
            if task is not None:
                task.cancel()
        self.is_closed = True
        for tell in list(self._told):
            tell()
