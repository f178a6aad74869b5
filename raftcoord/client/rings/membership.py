"""Ring membership, and tracking of the key ranges that a member may serve.

With `handoff`, a key never has two owners. A member that loses a range stops serving it, calls
`on_revoked`, and only then acknowledges. A stale view is safe: the range is not reassigned until
the member acknowledges or its session expires, and the member notices expiry before the cluster
does.

Source: docs/rings.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from raftcoord import arguments
from raftcoord.client.leases import Lease, LeaseManager
from raftcoord.client.options import check_fields
from raftcoord.client.rings.assignments import AssignmentReader
from raftcoord.client.rings.cache import RingCache
from raftcoord.client.rings.ranges import Range, Ranges, find, intersect, subtract
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import RaftcoordError, SessionGone, UnknownMember
from raftcoord.hashring import position

RETRY_DELAY: Final = 1.0
"""Seconds before a failed request or callback is retried."""
_log = logging.getLogger("raftcoord.client")

RangeHook = Callable[[Ranges], Awaitable[None]]


class Hooks(NamedTuple):
    """Callbacks of a member, called in the background thread.

    Attributes:
        assigned: receives ranges that the member may serve from now on.
        revoked: receives lost ranges, and returns when the member has stopped serving them.
        lost: receives the reason why the membership ended.
    """

    assigned: RangeHook
    revoked: RangeHook
    lost: Callable[[str], None]


class Membership:
    """One member of a ring, maintained in the background thread.

    Args:
        fields: weight, state, zone, address and meta, as in the HTTP API.

    Attributes:
        lost: why the membership ended, or None.
    """

    def __init__(
        self,
        connection: ClusterConnection,
        leases: LeaseManager,
        cache: RingCache,
        member: str,
        fields: Mapping[str, Any],
        hooks: Hooks,
    ) -> None:
        self.lost: str | None = None
        self._connection = connection
        self._leases = leases
        self._cache = cache
        self._member = arguments.name("member", member)
        self._reader = AssignmentReader(connection, cache, self._member)
        self._fields = dict(fields)
        self._updating = asyncio.Lock()  # each PUT sends all fields, so updates must not overlap
        self._hooks = hooks
        self._target = f"/v1/rings/{quote(cache.name, safe='')}"
        self._ttl = 0.0
        self._lease: Lease | None = None
        self._ranges: Ranges = ()
        self._acknowledged = 0
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def range_of(self, key: str) -> Range | None:
        """Return the key's range if the member may serve it now, or None. Thread-safe."""
        ranges, snapshot, lease = self._ranges, self._cache.snapshot, self._lease
        if not ranges or snapshot is None or lease is None or lease.remaining() <= 0:
            return None
        return find(ranges, position(key, snapshot.ring.algorithm.id))

    async def join(self, ttl: float) -> None:
        """Join the ring, and wait until the local copy contains the member.

        Raises Malformed, LimitReached, and as `ClusterConnection.request`.
        """
        self._ttl = ttl
        version = await self._enter()
        try:
            await self._reader.start(version, self._changed.set)
        except BaseException:
            await self.leave()
            raise
        self._changed.set()
        self._task = asyncio.get_running_loop().create_task(self._follow())

    async def update(self, fields: Mapping[str, Any]) -> None:
        """Change fields; None removes one. Raises Malformed, and as `ClusterConnection.request`."""
        async with self._updating:
            changed = {**self._fields, **fields}
            changed = {field: value for field, value in changed.items() if value is not None}
            check_fields(changed)
            lease = self._lease
            if self.lost is not None or lease is None:
                text = f"{self._member} is not a member of {self._cache.name}: {self.lost}"
                raise UnknownMember(text, ring=self._cache.name, member=self._member)
            response = await self._connection.request(
                "PUT", self._path, {**changed, "session": lease.id}
            )
            self._fields = changed
        await self._cache.catch_up(response.value["version"])

    async def _enter(self) -> int:
        """Join under a live session. Returns the ring's version."""
        loop = asyncio.get_running_loop()
        self._acknowledged = 0

        def ended(_: str) -> None:
            loop.call_soon_threadsafe(self._changed.set)

        while True:
            lease = await self._leases.get(self._ttl, self)
            try:
                body = {**self._fields, "session": lease.id}
                response = await self._connection.request("PUT", self._path, body)
            except SessionGone:
                lease.detach(self)
                lease.end("the cluster ended its session")
                continue
            except BaseException:
                lease.detach(self)
                raise
            if lease.transfer(self, (self, "joined"), ended):
                self._lease = lease
                return int(response.value["version"])

    @property
    def _path(self) -> str:
        return f"{self._target}/members/{quote(self._member, safe='')}"

    async def _follow(self) -> None:
        while self.lost is None:
            await self._changed.wait()
            self._changed.clear()
            try:
                if self._lease is not None and self._lease.end_reason is not None:
                    await self._rejoin()
                if self.lost is None:
                    await self._reconcile()
            except RaftcoordError as error:
                _log.warning("member %s cannot fetch its ranges, retrying: %s", self._member, error)
                await asyncio.sleep(RETRY_DELAY)
                self._changed.set()

    async def _rejoin(self) -> None:
        """Revoke all ranges after the session ended, and rejoin unless the name is taken."""
        lease, (revoked, self._ranges) = self._lease, (self._ranges, ())
        assert lease is not None
        if revoked:
            await self._call_hook(self._hooks.revoked, revoked)
        entry = await self._reader.entry()
        if entry.exists and entry.session != lease.id:
            self._mark_lost("another client joined under its name")
        else:
            await self._enter()

    async def _reconcile(self) -> None:
        """Fetch the member's ranges, then revoke, acknowledge and assign, in that order."""
        lease = self._lease
        assert lease is not None
        assignment = await self._reader.fetch(lease.id)
        if assignment is None:
            await self._leases.renew(lease)
            if lease.end_reason is None:
                self._mark_lost("it was removed from the ring or replaced")
            self._changed.set()
            return
        version, current = assignment.version, assignment.ranges
        before = self._ranges
        self._ranges = intersect(before, current)
        revoked = subtract(before, current)
        if revoked:
            await self._call_hook(self._hooks.revoked, revoked)
        if assignment.handoff and version > self._acknowledged:
            await self._acknowledge(lease, version)
        self._ranges = current
        assigned = subtract(current, before)
        if assigned:
            await self._call_hook(self._hooks.assigned, assigned)

    async def _acknowledge(self, lease: Lease, version: int) -> None:
        body = {"version": version, "session": lease.id}
        await self._connection.request("POST", f"{self._path}/ack", body)
        self._acknowledged = version

    async def _call_hook(self, hook: RangeHook, ranges: Ranges) -> None:
        """Call a hook until it succeeds: after a failure, the member may still be serving."""
        while self.lost is None:
            try:
                await hook(ranges)
            except Exception:  # noqa: BLE001  # user code may raise anything
                _log.exception("a range callback of member %s failed, retrying", self._member)
                await asyncio.sleep(RETRY_DELAY)
            else:
                return

    def _mark_lost(self, reason: str) -> None:
        if self.lost is None:
            self.lost, self._ranges = reason, ()
            if self._lease is not None:
                self._lease.detach((self, "joined"))
            self._changed.set()
            self._hooks.lost(reason)

    async def leave(self) -> None:
        """Stop serving all ranges and leave the ring."""
        if self.lost is not None or self._lease is None:
            return
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        revoked, self._ranges = self._ranges, ()
        lease, self.lost = self._lease, "it left"
        if revoked:
            try:  # no retry: the member leaves even if the callback fails
                await self._hooks.revoked(revoked)
            except Exception:  # noqa: BLE001  # user code may raise anything
                _log.exception("on_revoked of leaving member %s failed", self._member)
        try:
            left = (await self._connection.request("DELETE", self._path)).value
            if self._cache.snapshot is not None and self._cache.snapshot.handoff:
                await self._acknowledge(lease, left["version"])
            await self._cache.catch_up(left["version"])
        finally:
            lease.detach((self, "joined"))
