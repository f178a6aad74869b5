"""Ring membership, and tracking of the key ranges that a member may serve.

With `handoff`, a key never has two owners. A member that loses a range stops serving it, calls
`on_revoked`, and only then acknowledges. A stale view is safe: the range is not reassigned until
the member acknowledges or its session expires, and the member notices expiry before the cluster
does.

Source: docs/api.md, "Rings".
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from raftcoord import arguments
from raftcoord.client.leases import Lease, Leases
from raftcoord.client.options import check_fields
from raftcoord.client.rings.cache import Followed, Image
from raftcoord.client.transport.cluster import Caller
from raftcoord.errors import RaftcoordError, SessionGone, UnknownMember, UnknownRing
from raftcoord.hashring import position

AGAIN: Final = 1.0
"""Seconds before a failed request or callback is retried."""
_log = logging.getLogger("raftcoord.client")


class Range(NamedTuple):
    """An interval of ring positions that belongs to one member.

    Attributes:
        first: first position, inclusive.
        last: last position, inclusive.
        token: fencing token, greater than that of every earlier owner; None without `handoff`.
    """

    first: int
    last: int
    token: int | None


Ranges = tuple[Range, ...]
Told = Callable[[Ranges], Awaitable[None]]


class Hooks(NamedTuple):
    """Callbacks of a member, called in the background thread.

    Attributes:
        assigned: receives ranges that the member may serve from now on.
        revoked: receives lost ranges, and returns when the member has stopped serving them.
        lost: receives the reason why the membership ended.
    """

    assigned: Told
    revoked: Told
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
        caller: Caller,
        leases: Leases,
        followed: Followed,
        member: str,
        fields: Mapping[str, Any],
        hooks: Hooks,
    ) -> None:
        self.lost: str | None = None
        self._caller = caller
        self._leases = leases
        self._followed = followed
        self._member = arguments.name("member", member)
        self._fields = dict(fields)
        self._updating = asyncio.Lock()  # each PUT sends all fields, so updates must not overlap
        self._hooks = hooks
        self._target = f"/v1/rings/{quote(followed.name, safe='')}"
        self._ttl = 0.0
        self._lease: Lease | None = None
        self._ranges: Ranges = ()
        self._acknowledged = 0
        self._news = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def range_of(self, key: str) -> Range | None:
        """Return the key's range if the member may serve it now, or None. Thread-safe."""
        ranges, image, lease = self._ranges, self._followed.image, self._lease
        if not ranges or image is None or lease is None or lease.remaining() <= 0:
            return None
        where = position(key, image.ring.algorithm.id)
        found = ranges[bisect_right(ranges, where, key=_first) - 1]
        return found if found.first <= where <= found.last else None

    async def join(self, ttl: float) -> None:
        """Join the ring, and wait until the local copy contains the member.

        Raises Malformed, LimitReached, and as `ClusterConnection.request`.
        """
        self._ttl = ttl
        version = await self._enter()
        try:
            await self._followed.load()
            await self._followed.reach(version)
        except BaseException:
            await self.leave()
            raise
        self._followed.tell(self._news.set)
        self._news.set()
        self._task = asyncio.get_running_loop().create_task(self._follow())

    async def update(self, fields: Mapping[str, Any]) -> None:
        """Change fields; None removes one. Raises Malformed, and as `ClusterConnection.request`."""
        async with self._updating:
            changed = {**self._fields, **fields}
            changed = {field: value for field, value in changed.items() if value is not None}
            check_fields(changed)
            lease = self._lease
            if self.lost is not None or lease is None:
                text = f"{self._member} is no member of {self._followed.name}: {self.lost}"
                raise UnknownMember(text, ring=self._followed.name, member=self._member)
            answer = await self._caller.ask("PUT", self._path, {**changed, "session": lease.id})
            self._fields = changed
        await self._followed.reach(answer.value["version"])

    async def _enter(self) -> int:
        """Join under a live session. Returns the ring's version."""
        loop = asyncio.get_running_loop()
        self._acknowledged = 0

        def ended(_: str) -> None:
            loop.call_soon_threadsafe(self._news.set)

        while True:
            lease = await self._leases.get(self._ttl, self)
            try:
                body = {**self._fields, "session": lease.id}
                answer = await self._caller.ask("PUT", self._path, body)
            except SessionGone:
                lease.let_go(self)
                lease.end("the cluster ended its session")
                continue
            except BaseException:
                lease.let_go(self)
                raise
            if lease.become(self, (self, "joined"), ended):
                self._lease = lease
                return int(answer.value["version"])

    @property
    def _path(self) -> str:
        return f"{self._target}/members/{quote(self._member, safe='')}"

    async def _follow(self) -> None:
        while self.lost is None:
            await self._news.wait()
            self._news.clear()
            try:
                if self._lease is not None and self._lease.over is not None:
                    await self._return()
                if self.lost is None:
                    await self._look()
            except RaftcoordError as error:
                _log.warning("member %s cannot see its ranges for now: %s", self._member, error)
                await asyncio.sleep(AGAIN)
                self._news.set()

    async def _return(self) -> None:
        """Revoke all ranges after the session ended, and rejoin unless the name is taken."""
        lease, (gone, self._ranges) = self._lease, (self._ranges, ())
        assert lease is not None
        if gone:
            await self._say(self._hooks.revoked, gone)
        members = await self._sessions()
        if members.get(self._member, lease.id) != lease.id:
            self._lose("somebody else has its name in the ring")
        else:
            await self._enter()

    async def _sessions(self) -> dict[str, int | None]:
        """Fetch the session id of each member of the ring."""
        try:
            members = (await self._caller.ask("GET", self._target)).value["members"]
        except UnknownRing:
            return {}
        return {each["id"]: each.get("session") for each in members}

    async def _is_in(self, lease: Lease) -> bool:
        return (await self._sessions()).get(self._member) == lease.id

    async def _look(self) -> None:
        """Fetch the member's ranges, then revoke, acknowledge and assign, in that order."""
        image, lease = self._followed.image, self._lease
        assert image is not None
        assert lease is not None
        # A member can also be missing because the snapshot predates it or its session has ended.
        seen = image.members.get(self._member, {}).get("session") == lease.id
        if not seen and not await self._is_in(lease):
            await self._leases.renew(lease)
            if lease.over is None:
                self._lose("somebody took it out of the ring, or its name")
            self._news.set()
            return
        version, now = await self._fetch(image)
        before = self._ranges
        self._ranges = _common(before, now)
        gone = _without(before, now)
        if gone:
            await self._say(self._hooks.revoked, gone)
        if image.hands_over and version > self._acknowledged:
            await self._acknowledge(lease, version)
        self._ranges = now
        come = _without(now, before)
        if come:
            await self._say(self._hooks.assigned, come)

    async def _acknowledge(self, lease: Lease, version: int) -> None:
        body = {"version": version, "session": lease.id}
        await self._caller.ask("POST", f"{self._path}/ack", body)
        self._acknowledged = version

    async def _fetch(self, image: Image) -> tuple[int, Ranges]:
        """Return the ring's version and the ranges that this member may serve in it."""
        while True:
            found: list[Range] = []
            versions, after = set[int](), ""
            while True:
                target = f"{self._target}/ranges?member={quote(self._member, safe='')}&limit=1000"
                page = (await self._caller.ask("GET", target + after)).value
                versions.add(page["version"])
                found += [
                    Range(int(each["first"], 16), int(each["last"], 16), each.get("token"))
                    for each in page["ranges"]
                    if each.get("settled", not image.hands_over)
                ]
                if page["next"] is None:
                    break
                after = f"&after={page['next']}"
            if len(versions) == 1:  # otherwise the ring changed between two pages
                return versions.pop(), tuple(found)

    async def _say(self, hook: Told, ranges: Ranges) -> None:
        """Call a hook until it succeeds: after a failure, the member may still be serving."""
        while self.lost is None:
            try:
                await hook(ranges)
            except Exception:  # noqa: BLE001  # it is the user's
                _log.exception("member %s was told of its ranges, and failed", self._member)
                await asyncio.sleep(AGAIN)
            else:
                return

    def _lose(self, why: str) -> None:
        if self.lost is None:
            self.lost, self._ranges = why, ()
            if self._lease is not None:
                self._lease.let_go((self, "joined"))
            self._news.set()
            self._hooks.lost(why)

    async def leave(self) -> None:
        """Stop serving all ranges and leave the ring."""
        if self.lost is not None or self._lease is None:
            return
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        gone, self._ranges = self._ranges, ()
        lease, self.lost = self._lease, "it left"
        if gone:
            try:  # no retry: the member leaves even if the callback fails
                await self._hooks.revoked(gone)
            except Exception:  # noqa: BLE001  # it is the user's
                _log.exception("member %s was told that it leaves, and failed", self._member)
        try:
            left = (await self._caller.ask("DELETE", self._path)).value
            if self._followed.image is not None and self._followed.image.hands_over:
                await self._acknowledge(lease, left["version"])
            await self._followed.reach(left["version"])
        finally:
            lease.let_go((self, "joined"))


def _first(each: Range) -> int:
    return each.first


def _without(ranges: Iterable[Range], others: Iterable[Range]) -> Ranges:
    """Return the parts of `ranges` not in `others` with the same token. Both must be sorted."""
    found, kept = [], iter(_common(ranges, others))
    piece = next(kept, None)
    for each in ranges:
        first = each.first
        while piece is not None and piece.first <= each.last:
            if piece.first > first:
                found.append(Range(first, piece.first - 1, each.token))
            first, piece = piece.last + 1, next(kept, None)
        if first <= each.last:
            found.append(Range(first, each.last, each.token))
    return tuple(found)


def _common(ranges: Iterable[Range], others: Iterable[Range]) -> Ranges:
    """Return the parts that both sequences contain with the same token."""
    mine, theirs = list(ranges), list(others)
    found, at, on = [], 0, 0
    while at < len(mine) and on < len(theirs):
        one, other = mine[at], theirs[on]
        first, last = max(one.first, other.first), min(one.last, other.last)
        if first <= last and one.token == other.token:
            found.append(Range(first, last, one.token))
        if one.last < other.last:
            at += 1
        else:
            on += 1
    return tuple(found)
