"""Rings and ring members of the asyncio client."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Iterable
from typing import Any, Self, Unpack

from raftcoord.client.aio.binding import Here
from raftcoord.client.errors import Misused
from raftcoord.client.options import (
    MemberFields,
    MemberOptions,
    RingOptions,
    check_options,
    of_member,
)
from raftcoord.client.rings.cache import Followed, Image
from raftcoord.client.rings.membership import Hooks, Membership, Range, Ranges, Told
from raftcoord.client.runtime.callables import check_callback
from raftcoord.client.runtime.handles import Handle


class AsyncMember(Handle):
    """A member of a ring, created by `AsyncRing.join`.

    Use it with `async with`, or `await` it to join and call `leave` later.

    Attributes:
        lost: event that is set if the member is removed or replaced before it leaves.
    """

    def __init__(self, here: Here, followed: Followed, name: str, how: MemberOptions) -> None:
        self.lost = asyncio.Event()
        self._here = here
        self._ttl, fields, calls = of_member(how)
        for option, call in calls.items():
            check_callback(option, call, awaited=True)
        self._on_lost = calls["on_lost"]
        hooks = Hooks(self._told(calls["on_assigned"]), self._told(calls["on_revoked"]), self._lose)

        async def join() -> Membership:
            core = here.core
            made = Membership(core.caller, core.leases, followed, name, fields, hooks)
            await made.join(self._ttl)
            return made

        self._join = join
        self._membership: Membership | None = None

    def _lose(self, _: str) -> None:
        self._here.soon(self.lost.set)
        if self._on_lost is not None:
            self._here.soon(self._on_lost)

    def _told(self, call: Callable[[Ranges], object] | None) -> Told:
        async def tell(ranges: Ranges) -> None:
            if call is not None:
                await asyncio.wrap_future(self._here.run(call, ranges))

        return tell

    async def _joined(self) -> Self:
        if self._membership is None:
            self._here.enter()
            joining = self._here.core.background.begin(self._join())
            self._membership = await asyncio.wrap_future(joining)
        return self

    def __await__(self) -> Generator[Any, None, Self]:
        return self._joined().__await__()

    def range_of(self, key: str) -> Range | None:
        """Return the key's range, with its token, or None if this member may not serve the key
        now."""
        return None if self._membership is None else self._membership.range_of(key)

    async def update(self, **fields: Unpack[MemberFields]) -> None:
        """Change fields of the member. A value of None removes the field.

        Args:
            **fields: `weight`, `state`, `zone`, `address` or `meta`; see `MemberOptions`.

        Raises:
            Malformed: a value is invalid.
            SessionGone: the member's session has just ended. It rejoins automatically, so retry.
            UnknownMember: the member has left the ring.
        """
        check_options(fields, MemberFields)
        if self._membership is None:
            text = "it has not joined yet: use `async with ring.join(...)`, or await it"
            raise Misused(text, reason="not-joined")
        updating = self._here.core.background.begin(self._membership.update(fields))
        await asyncio.wrap_future(updating)

    async def leave(self) -> None:
        """Stop serving all ranges and leave the ring."""
        if self._membership is not None:
            leaving = self._here.core.background.begin(self._membership.leave())
            await asyncio.shield(asyncio.wrap_future(leaving))

    async def __aenter__(self) -> Self:
        return await self._joined()

    async def __aexit__(self, *error: object) -> None:
        await self.leave()


class AsyncRing(Handle):
    """A consistent-hash ring. Lookups use a local copy that is updated in the background.

    Example:
        ring = client.ring("cache")
        async with ring.join("cache-1", address="10.0.0.1:6379"):
            member = await ring.get("user:42")
    """

    def __init__(self, here: Here, followed: Followed) -> None:
        self._here = here
        self._known = followed

    @property
    def _followed(self) -> Followed:
        self._known = self._here.core.ring(self._known.name)  # a forked child has its own cache
        return self._known

    def _label(self) -> str:
        return self._followed.name

    async def _image(self) -> Image:
        if self._known.is_closed:
            raise Misused("the client is closed", reason="closed")
        image = self._known.image
        if image is None:
            background = self._here.core.background
            await asyncio.wrap_future(background.begin(self._followed.load()))
            image = self._known.image
        assert image is not None
        return image

    async def get(self, key: str) -> str | None:
        """Return the member that owns the key, or None if the ring is empty."""
        return (await self._image()).owner(key)

    async def get_many(self, keys: Iterable[str]) -> dict[str, str | None]:
        """Return a mapping from each key to the member that owns it."""
        return (await self._image()).owners(keys)

    async def replicas(self, key: str, count: int | None = None) -> list[str]:
        """Return the key's owner and the members that follow it, preferring different zones.

        Args:
            key: key to look up.
            count: number of members. Defaults to the ring's `replicas` setting.
        """
        return (await self._image()).first(key, count)

    async def members(self) -> dict[str, dict[str, Any]]:
        """Return the members by id, with weight, state and, if set, zone, address, meta,
        session."""
        return dict((await self._image()).members)

    async def configure(self, **how: Unpack[RingOptions]) -> int:
        """Create the ring or replace its settings, and return its version.

        Args:
            **options: see `RingOptions`. Omitted options are reset to their defaults.

        Raises Malformed, RingInUse.
        """
        self._here.enter()
        configuring = self._here.core.background.begin(self._followed.configure(how))
        return await asyncio.wrap_future(configuring)

    def join(self, member: str, **how: Unpack[MemberOptions]) -> AsyncMember:
        """Join the ring. The membership is renewed in the background.

        Args:
            member: id of the new member.
            **options: see `MemberOptions`.
        """
        return AsyncMember(self._here, self._followed, member, how)

    async def watch(self, on_change: Callable[[dict[str, dict[str, Any]]], object]) -> None:
        """Register a callback for new versions of the ring.

        Args:
            on_change: called with the result of `members()`, in the event loop.
        """
        check_callback("on_change", on_change, awaited=True)
        self._here.enter()
        image = await self._image()
        self._followed.tell(lambda: self._here.soon(self._tell, on_change))
        if self._followed.image is not image:  # the ring changed before the listener was added
            self._here.soon(self._tell, on_change)

    def _tell(self, on_change: Callable[[dict[str, dict[str, Any]]], object]) -> object:
        image = self._followed.image
        if image is None or self._followed.is_closed:
            return None
        return on_change(dict(image.members))
