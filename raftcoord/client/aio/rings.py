"""Rings and ring members of the asyncio client."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Iterable
from typing import Any, Self, Unpack

from raftcoord.client.aio.binding import LoopBinding
from raftcoord.client.errors import Misused
from raftcoord.client.options import (
    MemberFields,
    MemberOptions,
    RingOptions,
    check_options,
    parse_member_options,
)
from raftcoord.client.rings.cache import RingCache, RingSnapshot
from raftcoord.client.rings.membership import Hooks, Membership, RangeHook
from raftcoord.client.rings.ranges import Range, Ranges
from raftcoord.client.runtime.callables import check_callback
from raftcoord.client.runtime.handles import Handle


class AsyncMember(Handle):
    """A member of a ring, created by `AsyncRing.join`.

    Use it with `async with`, or `await` it to join and call `leave` later.

    Attributes:
        lost: event that is set if the member is removed or replaced before it leaves.
    """

    def __init__(
        self, binding: LoopBinding, cache: RingCache, name: str, options: MemberOptions
    ) -> None:
        self.lost = asyncio.Event()
        self._binding = binding
        self._ttl, fields, callbacks = parse_member_options(options)
        for option, call in callbacks.items():
            check_callback(option, call, awaited=True)
        self._on_lost = callbacks["on_lost"]
        hooks = Hooks(
            self._as_hook(callbacks["on_assigned"]),
            self._as_hook(callbacks["on_revoked"]),
            self._handle_loss,
        )

        async def join() -> Membership:
            core = binding.core
            membership = Membership(core.connection, core.leases, cache, name, fields, hooks)
            await membership.join(self._ttl)
            return membership

        self._join = join
        self._membership: Membership | None = None

    def _handle_loss(self, _: str) -> None:
        self._binding.call_soon(self.lost.set)
        if self._on_lost is not None:
            self._binding.call_soon(self._on_lost)

    def _as_hook(self, call: Callable[[Ranges], object] | None) -> RangeHook:
        async def notify(ranges: Ranges) -> None:
            if call is not None:
                await asyncio.wrap_future(self._binding.run(call, ranges))

        return notify

    async def _joined(self) -> Self:
        if self._membership is None:
            self._binding.enter()
            joining = self._binding.core.background.submit(self._join())
            self._membership = await asyncio.wrap_future(joining)
        return self

    def __await__(self) -> Generator[Any, None, Self]:
        return self._joined().__await__()

    def range_of(self, key: str) -> Range | None:
        """Return the key's range, with its token, or None if this member may not serve it now."""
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
            text = "the member has not joined yet: use `async with ring.join(...)`, or await it"
            raise Misused(text, reason="not-joined")
        updating = self._binding.core.background.submit(self._membership.update(fields))
        await asyncio.wrap_future(updating)

    async def leave(self) -> None:
        """Stop serving all ranges and leave the ring."""
        if self._membership is not None:
            leaving = self._binding.core.background.submit(self._membership.leave())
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

    def __init__(self, binding: LoopBinding, cache: RingCache) -> None:
        self._binding = binding
        self._last_cache = cache

    @property
    def _cache(self) -> RingCache:
        self._last_cache = self._binding.core.ring(
            self._last_cache.name
        )  # a forked child has its own cache
        return self._last_cache

    def _label(self) -> str:
        return self._cache.name

    async def _snapshot(self) -> RingSnapshot:
        if self._last_cache.is_closed:
            raise Misused("the client is closed", reason="closed")
        snapshot = self._last_cache.snapshot
        if snapshot is None:
            background = self._binding.core.background
            await asyncio.wrap_future(background.submit(self._cache.load()))
            snapshot = self._last_cache.snapshot
        assert snapshot is not None
        return snapshot

    async def get(self, key: str) -> str | None:
        """Return the member that owns the key, or None if the ring is empty."""
        return (await self._snapshot()).owner(key)

    async def get_many(self, keys: Iterable[str]) -> dict[str, str | None]:
        """Return a mapping from each key to the member that owns it."""
        return (await self._snapshot()).owners(keys)

    async def replicas(self, key: str, count: int | None = None) -> list[str]:
        """Return the key's owner and the members that follow it, preferring different zones.

        Args:
            key: key to look up.
            count: number of members. Defaults to the ring's `replicas` setting.
        """
        return (await self._snapshot()).replicas(key, count)

    async def members(self) -> dict[str, dict[str, Any]]:
        """Return the members by id: weight, state and, if set, zone, address, meta, session."""
        return dict((await self._snapshot()).members)

    async def configure(self, **options: Unpack[RingOptions]) -> int:
        """Create the ring or replace its settings, and return its version.

        Args:
            **options: see `RingOptions`. Omitted options are reset to their defaults.

        Raises Malformed, RingInUse.
        """
        self._binding.enter()
        configuring = self._binding.core.background.submit(self._cache.configure(options))
        return await asyncio.wrap_future(configuring)

    def join(self, member: str, **options: Unpack[MemberOptions]) -> AsyncMember:
        """Join the ring. The membership is renewed in the background.

        Args:
            member: id of the new member.
            **options: see `MemberOptions`.
        """
        return AsyncMember(self._binding, self._cache, member, options)

    async def watch(self, on_change: Callable[[dict[str, dict[str, Any]]], object]) -> None:
        """Register a callback for new versions of the ring.

        Args:
            on_change: called with the result of `members()`, in the event loop.
        """
        check_callback("on_change", on_change, awaited=True)
        self._binding.enter()
        snapshot = await self._snapshot()
        self._cache.add_listener(lambda: self._binding.call_soon(self._notify, on_change))
        if self._cache.snapshot is not snapshot:  # the ring changed before the listener was added
            self._binding.call_soon(self._notify, on_change)

    def _notify(self, on_change: Callable[[dict[str, dict[str, Any]]], object]) -> object:
        snapshot = self._cache.snapshot
        if snapshot is None or self._cache.is_closed:
            return None
        return on_change(dict(snapshot.members))
