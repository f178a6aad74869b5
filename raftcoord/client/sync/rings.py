"""Rings and ring members of the blocking client."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Iterable
from typing import Any, Self, Unpack

from raftcoord.client.core import Core, Forkable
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
from raftcoord.client.runtime.callables import check_callback, ensure_finished
from raftcoord.client.runtime.handles import Handle

_log = logging.getLogger("raftcoord.client")


class Member(Handle):
    """A member of a ring, created by `Ring.join`.

    It stays in the ring until its `with` block ends or `leave` is called.

    Attributes:
        lost: event that is set if the member is removed or replaced before it leaves.
    """

    def __init__(self, core: Core, cache: RingCache, name: str, options: MemberOptions) -> None:
        self.lost = threading.Event()
        self._core = core
        ttl, fields, callbacks = parse_member_options(options)
        for option, call in callbacks.items():
            check_callback(option, call, awaited=False)
        self._on_lost = callbacks["on_lost"]
        hooks = Hooks(
            _as_hook(callbacks["on_assigned"]), _as_hook(callbacks["on_revoked"]), self._handle_loss
        )

        async def join() -> Membership:
            membership = Membership(core.connection, core.leases, cache, name, fields, hooks)
            await membership.join(ttl)
            return membership

        self._membership = core.background.run(join(), Membership.leave)

    def _handle_loss(self, _: str) -> None:
        self.lost.set()
        if self._on_lost is not None:
            threading.Thread(target=self._on_lost, name="raftcoord-lost", daemon=True).start()

    def range_of(self, key: str) -> Range | None:
        """Return the key's range, with its token, or None if this member may not serve it now."""
        return self._membership.range_of(key)

    def update(self, **fields: Unpack[MemberFields]) -> None:
        """Change fields of the member. A value of None removes the field.

        Args:
            **fields: `weight`, `state`, `zone`, `address` or `meta`; see `MemberOptions`.

        Raises:
            Malformed: a value is invalid.
            SessionGone: the member's session has just ended. It rejoins automatically, so retry.
            UnknownMember: the member has left the ring.
        """
        check_options(fields, MemberFields)
        self._core.background.run(self._membership.update(fields))

    def leave(self) -> None:
        """Stop serving all ranges and leave the ring."""
        self._core.background.run_shielded(self._membership.leave())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.leave()


def _as_hook(call: Callable[[Ranges], object] | None) -> RangeHook:
    async def notify(ranges: Ranges) -> None:
        if call is not None:  # run it in another thread: this one renews leases
            loop = asyncio.get_running_loop()
            ensure_finished(call, await loop.run_in_executor(None, call, ranges))

    return notify


class Ring(Forkable, Handle):
    """A consistent-hash ring. Lookups use a local copy that is updated in the background.

    Example:
        ring = client.ring("cache")
        with ring.join("cache-1", address="10.0.0.1:6379"):
            member = ring.get("user:42")
    """

    def __init__(self, core: Core, cache: RingCache) -> None:
        self._core = core
        self._last_cache = cache

    @property
    def _cache(self) -> RingCache:
        self._last_cache = self._core.ring(
            self._last_cache.name
        )  # a forked child has its own cache
        return self._last_cache

    def _label(self) -> str:
        return self._cache.name

    def _snapshot(self) -> RingSnapshot:
        if self._last_cache.is_closed:
            raise Misused("the client is closed", reason="closed")
        snapshot = self._last_cache.snapshot
        if snapshot is None:
            self._core.background.run(self._cache.load())
            snapshot = self._last_cache.snapshot
        assert snapshot is not None
        return snapshot

    def get(self, key: str) -> str | None:
        """Return the member that owns the key, or None if the ring is empty."""
        return self._snapshot().owner(key)

    def get_many(self, keys: Iterable[str]) -> dict[str, str | None]:
        """Return a mapping from each key to the member that owns it."""
        return self._snapshot().owners(keys)

    def replicas(self, key: str, count: int | None = None) -> list[str]:
        """Return the key's owner and the members that follow it, preferring different zones.

        Args:
            key: key to look up.
            count: number of members. Defaults to the ring's `replicas` setting.
        """
        return self._snapshot().replicas(key, count)

    def members(self) -> dict[str, dict[str, Any]]:
        """Return the members by id: weight, state and, if set, zone, address, meta, session."""
        return dict(self._snapshot().members)

    def configure(self, **options: Unpack[RingOptions]) -> int:
        """Create the ring or replace its settings, and return its version.

        Args:
            **options: see `RingOptions`. Omitted options are reset to their defaults.

        Raises Malformed, RingInUse.
        """
        return self._core.background.run(self._cache.configure(options))

    def join(self, member: str, **options: Unpack[MemberOptions]) -> Member:
        """Join the ring. The membership is renewed in the background.

        Args:
            member: id of the new member.
            **options: see `MemberOptions`.
        """
        return Member(self._core, self._cache, member, options)

    def watch(self, on_change: Callable[[dict[str, dict[str, Any]]], object]) -> None:
        """Register a callback for new versions of the ring.

        Args:
            on_change: called with the result of `members()`, in a dedicated thread. A slow callback
                may skip versions, but always gets the latest.
        """
        check_callback("on_change", on_change, awaited=False)
        snapshot, changed = self._snapshot(), threading.Event()

        def notify() -> None:
            while True:
                changed.wait()
                changed.clear()
                if self._cache.is_closed:
                    return
                try:
                    ensure_finished(on_change, on_change(self.members()))
                except Exception:  # noqa: BLE001  # keep reporting later versions
                    _log.exception("on_change of ring %s failed", self._cache.name)

        threading.Thread(target=notify, name="raftcoord-ring", daemon=True).start()
        self._cache.add_listener(changed.set)
        if self._cache.snapshot is not snapshot:  # the ring changed before the listener was added
            changed.set()
