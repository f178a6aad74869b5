"""Writes to a member's record that never affect a successor under the same name.

The session tells the two apart, so a write is conditional on the member's session. A member that
joins again has a new session. Its write requires that the name is absent, or else that the ring
still has the version in which the member saw its own former session.

A write replaces all fields, and an operator may have changed some, for example to drain the member.
So each write starts from the fields that the cluster last listed for the member.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from raftcoord.client.options import MemberFields
from raftcoord.client.rings.cache import RingCache
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.retries import Backoff
from raftcoord.errors import (
    PreconditionFailed,
    UnknownMember,
    UnknownRing,
    UnknownVersion,
    VersionConflict,
    VersionForgotten,
)

Body = Mapping[str, Any]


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


class MemberRecord:
    """The cluster's record of one member.

    Its methods raise as `ClusterConnection.request`. Writes return the ring's version.

    Args:
        fields: the `MemberFields` with which the member joins first.
    """

    def __init__(
        self, connection: ClusterConnection, cache: RingCache, member: str, fields: Body
    ) -> None:
        self._connection = connection
        self._cache = cache
        self._member = member
        self._ring_path = f"/v1/rings/{quote(cache.name, safe='')}"
        self._path = f"{self._ring_path}/members/{quote(member, safe='')}"
        self._latest = Entry(0, False, None, dict(fields))

    @property
    def is_draining(self) -> bool:
        """Whether the latest known state is `draining`."""
        return self._latest.fields.get("state") == "draining"

    async def read(self, version: int | None = None) -> Entry:
        """Fetch the state of the member's name; never a cached one.

        Args:
            version: an earlier version of the ring; None for the current one.
        """
        query: dict[str, object] = {} if version is None else {"version": version}
        query["member"] = self._member
        target = f"{self._ring_path}?{urlencode(query, quote_via=quote)}"
        try:
            ring = (await self._connection.request("GET", target)).value
        except UnknownRing:
            return Entry.of(0, None)
        member = next((each for each in ring["members"] if each["id"] == self._member), None)
        return Entry.of(ring["version"], member)

    def adopt_cached(self) -> None:
        """Adopt the changes of the member's fields that the local copy of the ring shows."""
        if (snapshot := self._cache.snapshot) is not None:
            self._adopt(Entry.of(snapshot.version, snapshot.members.get(self._member)))

    def _adopt(self, entry: Entry) -> None:
        if entry.session == self._latest.session and entry.version > self._latest.version:
            self._latest = entry

    async def replace(self, session: int) -> int:
        """Join the ring, replacing any member of this name."""
        return await self._put(session, {})

    async def reclaim(self, session: int, own_sessions: Collection[int]) -> int | None:
        """Join the ring. Return None instead if the name is in use with another session."""
        self.adopt_cached()

        async def write(entry: Entry) -> int:
            if entry.exists:
                self._latest = entry
                return await self._put(session, {}, version=entry.version)
            await self._adopt_from_history(entry.version)
            return await self._put(session, {}, if_absent=True)

        return await self._write_if(
            lambda entry: not entry.exists or entry.session in own_sessions, write
        )

    async def _adopt_from_history(self, absent: int) -> None:
        """Find the member's last record by bisection, as far as the ring keeps its versions.

        A member that was stalled or cut off has missed the changes before its session expired.

        Args:
            absent: a version of the ring without the member.
        """
        present = self._latest.version
        while absent - present > 1:
            middle = (present + absent) // 2
            try:
                entry = await self.read(middle)
            except VersionForgotten as error:
                present = error.fields["oldest"] - 1
                continue
            except UnknownVersion:  # the cluster has just been replaced
                return
            self._adopt(entry)
            if entry.session == self._latest.session:
                present = middle
            else:
                absent = middle

    async def update(self, session: int, changes: Body) -> int | None:
        """Change fields; None removes one. Return None unless the member has this session."""

        async def write(entry: Entry) -> int:
            self._adopt(entry)
            return await self._put(session, changes, f"?if_session={session}")

        try:
            return await self._write_if(lambda entry: entry.session == session, write)
        except UnknownMember:
            return None

    async def remove(self, session: int) -> None:
        """Remove the member if it has this session."""
        with suppress(UnknownMember, UnknownRing):
            await self._send("DELETE", None, f"?if_session={session}")

    async def acknowledge(self, session: int, version: int) -> None:
        """Confirm that the member has stopped serving the keys that it lost up to a version."""
        await self._send("POST", {"version": version, "session": session}, "/ack", traffic="urgent")

    async def _write_if(
        self, allows: Callable[[Entry], bool], write: Callable[[Entry], Awaitable[int]]
    ) -> int | None:
        """Write if the current record `allows` it; otherwise return None."""
        backoff = Backoff()
        while allows(entry := await self.read()):
            try:
                return await write(entry)
            except (VersionConflict, PreconditionFailed, UnknownRing):
                await backoff.sleep(math.inf)
        return None

    async def _put(self, session: int, changes: Body, suffix: str = "", **options: Any) -> int:
        merged = {**self._latest.fields, **changes}
        fields = {name: value for name, value in merged.items() if value is not None}
        version = await self._send("PUT", {**fields, "session": session}, suffix, **options)
        # The local copy of the ring may already have shown a later change under this session.
        if session != self._latest.session or version > self._latest.version:
            self._latest = Entry(version, True, session, fields)
        return version

    async def _send(self, method: str, body: Body | None, suffix: str = "", **options: Any) -> int:
        response = await self._connection.request(method, self._path + suffix, body, **options)
        return int(response.value["version"])
