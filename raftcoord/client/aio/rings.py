"""Rings and ring members of the asyncio client."""

from __future__ import annotations

import asyncio
import inspect
import os
from collections.abc import Callable, Generator, Iterable, Mapping
from concurrent.futures import Future
from typing import Any, Self, Unpack

from raftcoord.client.aio.binding import LoopBinding
from raftcoord.client.aio.partitions import PartitionRunner
from raftcoord.client.errors import Misused
from raftcoord.client.options import (
    Duration,
    MemberFields,
    MemberOptions,
    RingOptions,
    check_options,
    check_values,
    parse_member_options,
    parse_ring_options,
)
from raftcoord.client.rings.cache import RingCache, RingSnapshot, warn_of_inherited_watch
from raftcoord.client.rings.handover import Callbacks, RangeCallback, Scope
from raftcoord.client.rings.membership import Membership, ignoring_closed_client
from raftcoord.client.rings.ranges import Range, Ranges
from raftcoord.client.rings.serving import Serving
from raftcoord.client.rings.tasks import PartitionTask
from raftcoord.client.runtime.background import shielded
from raftcoord.client.runtime.callables import check_callback, check_coroutine_function
from raftcoord.client.runtime.handles import Handle
from raftcoord.shared.results import MemberState


class AsyncMember(Handle):
    """A member of a ring, created by `AsyncRing.join`.

    Use it with `async with`, or `await` it to join and call `leave` later. If the event loop ends
    first, `on_revoked` cannot run, and the member's keys move only when its session expires.

    If its session expires, it calls `on_revoked` and rejoins. If another process takes its name, or
    an operator removes it, `lost` is set and `on_lost` is called, without waiting for `on_revoked`.

    Attributes:
        lost: event that is set if the member is removed or replaced before it leaves.
    """

    def __init__(
        self, binding: LoopBinding, cache: RingCache, name: str, options: MemberOptions
    ) -> None:
        self.lost = asyncio.Event()
        self._binding = binding
        self._ring, self._name = cache.name, name
        self._ttl, self._fields, given = parse_member_options(options)
        for option, call in given.items():
            check_callback(option, call, awaited=True)
        check_coroutine_function("run", given["run"])
        self._callbacks = _LoopCallbacks(binding, self.lost, given)
        self._core = binding.core
        self._membership: Membership | None = None

    async def _joined(self) -> Self:
        if self._membership is None:
            self._binding.enter()
            core = self._core = self._binding.core
            cache, fields = core.ring(self._ring), self._fields
            membership = self._membership = Membership(
                core.members, cache, self._name, fields, self._ttl, self._callbacks
            )
            try:
                await asyncio.wrap_future(core.background.submit(membership.join()))
            except BaseException:  # after a cancellation, the background thread still joins
                self._membership = None
                with ignoring_closed_client():
                    core.background.submit(membership.leave())
                raise
        return self

    @property
    def _active(self) -> Membership:
        """The membership. Raises Misused before the member has joined."""
        if self._membership is None:
            text = "the member has not joined yet: use `async with ring.join(...)`, or await it"
            raise Misused(text, reason="not-joined")
        return self._membership

    def __await__(self) -> Generator[Any, None, Self]:
        return self._joined().__await__()

    def serving(self, key: str) -> Serving:
        """Return a block in which this member serves a key; the key's handover waits for it.

        Example:
            async with member.serving("job:7") as mine:
                await write(token=mine.token)

        Entering the block sends no request, and yields the key's range. Plain `with` works too, in
        any thread.

        Blocks for one key do not exclude each other. The member may serve a key once `on_assigned`
        has returned, and until it learns that it has lost the key.

        Raises:
            NotOwner: on entry, if the key is moving or belongs to another member.
            Misused: on entry, if the ring has no `handoff`.
        """
        return Serving(self._active.served, key)

    def range_of(self, key: str) -> Range | None:
        """Return the key's range, with its token, or None if this member may not serve it now.

        The range may move at the next `await`, or earlier. To work on the key, use `serving`.
        Long work in such a block can stop when this returns None, to let the key move sooner.
        """
        return None if self._membership is None else self._membership.served.range_of(key)

    async def update(self, **fields: Unpack[MemberFields]) -> None:
        """Change fields of the member. A value of None removes the field.

        This reads the member and then writes it, so it can overwrite a change that an operator
        makes at the same moment.

        Args:
            **fields: see `MemberFields`.

        Raises:
            Malformed: a value is invalid.
            SessionGone: the member's session has just ended. It rejoins automatically, so retry.
            UnknownMember: the member has left the ring, or was removed or replaced.
        """
        check_options(fields, MemberFields)
        check_values(fields)
        await asyncio.wrap_future(self._core.background.submit(self._active.update(fields)))

    async def drain(self, timeout: Duration | None = None) -> None:
        """Set `state="draining"`, and wait until this member has handed all its ranges over.

        It stays in the ring, and `update(state="active")` gives it keys again.

        Args:
            timeout: seconds to wait; None waits forever.

        Raises:
            TimeoutError: a block or a callback is still running. The drain continues.
            Misused: the caller is inside such a block or callback, or `update` made the member
                active again before the drain finished.
        """
        draining = self._active.drain(timeout, asyncio.current_task())
        await asyncio.wrap_future(self._core.background.submit(draining))

    async def leave(self) -> None:
        """Wait for the open `serving` blocks and for `on_revoked`, then leave the ring.

        The calls of `run` are such blocks. If `on_revoked` raises, it is retried for up to 10 s.
        After that, the member logs an error and leaves.

        Inside such a block or a callback, this returns at once, and the member leaves afterwards.
        """
        if self._membership is not None:
            served = self._membership.served
            served.is_closed = True
            with ignoring_closed_client():
                leaving = self._core.background.submit(self._membership.leave())
                if not served.waits_for(asyncio.current_task()):
                    await shielded(asyncio.wrap_future(leaving))

    async def __aenter__(self) -> Self:
        return await self._joined()

    async def __aexit__(self, *error: object) -> None:
        await self.leave()


class _LoopCallbacks(Callbacks):
    """A member's callbacks, run in the program's event loop."""

    def __init__(
        self, binding: LoopBinding, lost: asyncio.Event, options: Mapping[str, Any]
    ) -> None:
        super().__init__(options)
        self._binding = binding
        self._lost = lost

    def start(self, call: RangeCallback, ranges: Ranges, scope: Scope) -> Future[None]:
        async def run() -> None:
            with scope:
                result = call(ranges)
                if inspect.isawaitable(result):
                    await result

        return self._binding.run(run())

    def start_task(self, task: PartitionTask) -> Callable[[], None]:
        assert self.run is not None
        runner = PartitionRunner(self._binding, self.run, task)
        runner.start()
        return runner.revoke

    def report_loss(self) -> None:
        self._binding.call_soon(self._lost.set)
        if self.on_lost is not None:
            self._binding.call_soon(self.on_lost)

    def can_run(self) -> bool:
        return self._binding.can_run()


class AsyncRing(Handle):
    """A consistent-hash ring. Lookups use a local copy that is updated in the background.

    `join`, `configure`, `AsyncMember.update` and `AsyncMember.leave` complete once this client's
    lookups reflect the change.

    Example:
        ring = client.ring("cache")
        async with ring.join("cache-1", address="10.0.0.1:6379"):
            member = await ring.get("user:42")
    """

    def __init__(self, binding: LoopBinding, cache: RingCache) -> None:
        self._binding = binding
        self._last_cache = cache
        self._process = os.getpid()
        self._watched_in: int | None = None  # id of the process that has last called `watch`

    @property
    def _cache(self) -> RingCache:
        """The ring's cache in this process: only the parent's thread updates the parent's."""
        if self._process != os.getpid():
            self._last_cache = self._binding.core.ring(self._last_cache.name)
            self._process = os.getpid()
            warn_of_inherited_watch(self._last_cache.name, self._watched_in)
        return self._last_cache

    def _label(self) -> str:
        return self._cache.name

    async def _snapshot(self) -> RingSnapshot:
        # Each lookup comes here, and the call of a property would add a tenth to its time.
        cache = self._last_cache if self._process == os.getpid() else self._cache
        if cache.is_closed:
            raise Misused("the client is closed", reason="closed")
        snapshot = cache.snapshot
        if snapshot is None:
            await asyncio.wrap_future(self._binding.core.background.submit(cache.load()))
            snapshot = cache.snapshot
        assert snapshot is not None
        return snapshot

    async def get(self, key: str) -> str | None:
        """Return the member that owns the key, or None if the ring is empty."""
        return (await self._snapshot()).owner(key)

    async def get_many(self, keys: Iterable[str]) -> dict[str, str | None]:
        """Return a mapping from each key to the member that owns it."""
        return (await self._snapshot()).owners(keys)

    async def partition(self, key: str) -> int:
        """Return the number of the key's partition, from 0.

        Raises:
            Misused: the ring's `partitions` is not a number.
        """
        return (await self._snapshot()).partition(key)

    async def replicas(self, key: str, count: int | None = None) -> list[str]:
        """Return the key's owner and the members that follow it, preferring different zones.

        Args:
            key: key to look up.
            count: number of members. Defaults to the ring's `replicas` setting.
        """
        return (await self._snapshot()).replicas(key, count)

    async def members(self) -> dict[str, MemberState]:
        """Return the members by id, from the local copy."""
        return dict((await self._snapshot()).members)

    async def configure(self, **options: Unpack[RingOptions]) -> int:
        """Create the ring or replace its settings, and return its version.

        Args:
            **options: see `RingOptions`. Omitted options are reset to their defaults.

        Raises:
            Malformed: an option is invalid.
            RingInUse: the ring has members or awaits an acknowledgement, and the change affects
                `handoff`, a handoff ring's placement, or `partitions` other than their names.
        """
        self._binding.enter()
        settings = parse_ring_options(options)
        configuring = self._binding.core.background.submit(self._cache.configure(settings))
        return await asyncio.wrap_future(configuring)

    def join(self, member: str, **options: Unpack[MemberOptions]) -> AsyncMember:
        """Join the ring. The membership is renewed in the background.

        Args:
            member: id of the new member. It replaces an existing member with this id.
            **options: see `MemberOptions`.

        Raises:
            Misused: `run` is given, and the ring lacks `partitions` or `handoff`.
        """
        return AsyncMember(self._binding, self._cache, member, options)

    async def watch(self, on_change: Callable[[dict[str, MemberState]], object]) -> None:
        """Register a callback for new versions of the ring.

        Args:
            on_change: called with the result of `members()`, in the event loop. After a fork,
                only the parent calls it.
        """
        check_callback("on_change", on_change, awaited=True)
        self._binding.enter()
        self._watched_in = os.getpid()
        snapshot = await self._snapshot()
        self._cache.add_listener(lambda: self._binding.call_soon(self._notify, on_change))
        if self._cache.snapshot is not snapshot:  # the ring changed before the listener was added
            self._binding.call_soon(self._notify, on_change)

    def _notify(self, on_change: Callable[[dict[str, MemberState]], object]) -> object:
        snapshot = self._cache.snapshot
        if snapshot is None or self._cache.is_closed:
            return None
        return on_change(dict(snapshot.members))
