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
    of_member,
)
from raftcoord.client.rings.cache import Followed, Image
from raftcoord.client.rings.membership import Hooks, Membership, Range, Ranges, Told
from raftcoord.client.runtime.callables import check_callback, finished
from raftcoord.client.runtime.handles import Handle

_log = logging.getLogger("raftcoord.client")


class Member(Handle):
    """A member of a ring, created by `Ring.join`.

    It stays in the ring until its `with` block ends or `leave` is called.

    Attributes:
        lost: event that is set if the member is removed or replaced before it leaves.
    """

    def __init__(self, core: Core, followed: Followed, name: str, how: MemberOptions) -> None:
        self.lost = threading.Event()
        self._core = core
        ttl, fields, calls = of_member(how)
        for option, call in calls.items():
            check_callback(option, call, awaited=False)
        self._on_lost = calls["on_lost"]
        hooks = Hooks(_told(calls["on_assigned"]), _told(calls["on_revoked"]), self._lose)

        async def join() -> Membership:
            made = Membership(core.caller, core.leases, followed, name, fields, hooks)
            await made.join(ttl)
            return made

        self._membership = core.background.run(join(), Membership.leave)

    def _lose(self, _: str) -> None:
        self.lost.set()
        if self._on_lost is not None:
            threading.Thread(target=self._on_lost, name="raftcoord-lost", daemon=True).start()

    def range_of(self, key: str) -> Range | None:
        """Return the key's range, with its token, or None if this member may not serve the key
        now."""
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
        self._core.background.finish(self._membership.leave())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.leave()


def _told(call: Callable[[Ranges], object] | None) -> Told:
    async def tell(ranges: Ranges) -> None:
        if call is not None:  # run it in another thread: this one renews leases
            loop = asyncio.get_running_loop()
            finished(call, await loop.run_in_executor(None, call, ranges))

    return tell


class Ring(Forkable, Handle):
    """A consistent-hash ring. Lookups use a local copy that is updated in the background.

    Example:
        ring = client.ring("cache")
        with ring.join("cache-1", address="10.0.0.1:6379"):
            member = ring.get("user:42")
    """

    def __init__(self, core: Core, followed: Followed) -> None:
        self._core = core
        self._known = followed

    @property
    def _followed(self) -> Followed:
        self._known = self._core.ring(self._known.name)  # a forked child has its own cache
        return self._known

    def _label(self) -> str:
        return self._followed.name

    def _image(self) -> Image:
        if self._known.is_closed:
            raise Misused("the client is closed", reason="closed")
        image = self._known.image
        if image is None:
            self._core.background.run(self._followed.load())
            image = self._known.image
        assert image is not None
        return image

    def get(self, key: str) -> str | None:
        """Return the member that owns the key, or None if the ring is empty."""
        return self._image().owner(key)

    def get_many(self, keys: Iterable[str]) -> dict[str, str | None]:
        """Return a mapping from each key to the member that owns it."""
        return self._image().owners(keys)

    def replicas(self, key: str, count: int | None = None) -> list[str]:
        """Return the key's owner and the members that follow it, preferring different zones.

        Args:
            key: key to look up.
            count: number of members. Defaults to the ring's `replicas` setting.
        """
        return self._image().first(key, count)

    def members(self) -> dict[str, dict[str, Any]]:
        """Return the members by id, with weight, state and, if set, zone, address, meta,
        session."""
        return dict(self._image().members)

    def configure(self, **how: Unpack[RingOptions]) -> int:
        """Create the ring or replace its settings, and return its version.

        Args:
            **options: see `RingOptions`. Omitted options are reset to their defaults.

        Raises Malformed, RingInUse.
        """
        return self._core.background.run(self._followed.configure(how))

    def join(self, member: str, **how: Unpack[MemberOptions]) -> Member:
        """Join the ring. The membership is renewed in the background.

        Args:
            member: id of the new member.
            **options: see `MemberOptions`.
        """
        return Member(self._core, self._followed, member, how)

    def watch(self, on_change: Callable[[dict[str, dict[str, Any]]], object]) -> None:
        """Register a callback for new versions of the ring.

        Args:
            on_change: called with the result of `members()`, in a dedicated thread. A slow callback
                may skip versions, but always gets the latest.
        """
        check_callback("on_change", on_change, awaited=False)
        image, news = self._image(), threading.Event()

        def tell() -> None:
            while True:
                news.wait()
                news.clear()
                if self._followed.is_closed:
                    return
                try:
                    finished(on_change, on_change(self.members()))
                except Exception:  # noqa: BLE001  # the next version is to be told all the same
                    _log.exception("whoever was told of ring %s failed", self._followed.name)

        threading.Thread(target=tell, name="raftcoord-ring", daemon=True).start()
        self._followed.tell(news.set)
        if self._followed.image is not image:  # the ring changed before the listener was added
            news.set()
