"""Rings and ring members of the blocking client."""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from queue import Queue
from typing import Any, Self, Unpack

from raftcoord.client.core import Core, Forkable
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
from raftcoord.client.rings.tasks import RESTART_DELAY, BasePartition, PartitionTask
from raftcoord.client.runtime import threads, waits
from raftcoord.client.runtime.callables import check_callback, check_function, ensure_finished
from raftcoord.client.runtime.handles import Handle
from raftcoord.hashring.partitions import PartitionId
from raftcoord.shared.results import MemberState

_log = logging.getLogger("raftcoord.client")


class Partition(BasePartition):
    """A partition that the option `run` of `Ring.join` is working on.

    Attributes:
        ring: name of the ring.
        id: the partition's number or name.
        token: fencing token, greater than that of every earlier owner. `sql.fence` takes the
            partition itself.
        revoked: event that is set when the function must return.
    """

    def __init__(self, ring: str, partition: PartitionId, token: int) -> None:
        super().__init__(ring, partition, token)
        self.revoked = waits.new_event()


class Member(Handle):
    """A member of a ring, created by `Ring.join`.

    It stays in the ring until its `with` block ends or `leave` is called.

    If its session expires, it calls `on_revoked` and rejoins. If another process takes its name, or
    an operator removes it, `lost` is set and `on_lost` is called, without waiting for `on_revoked`.

    Attributes:
        lost: event that is set if the member is removed or replaced before it leaves.
    """

    def __init__(self, core: Core, cache: RingCache, name: str, options: MemberOptions) -> None:
        self.lost = waits.new_event()
        self._core = core
        ttl, fields, given = parse_member_options(options)
        check_function("run", given["run"], awaited=False, optional=True)
        for option, call in given.items():
            check_callback(option, call, awaited=False)
        callbacks = _CallbackThread(self, given)
        membership = self._membership = Membership(
            core.members, cache, name, fields, ttl, callbacks
        )
        self._served = membership.served

        async def join() -> Membership:
            callbacks.open()
            await membership.join()
            return membership

        core.background.run(join(), Membership.leave)

    def serving(self, key: str) -> Serving:
        """Return a block in which this member serves a key; the key's handover waits for it.

        Example:
            with member.serving("job:7") as mine:
                write(token=mine.token)

        Entering the block sends no request, and yields the key's range.

        Blocks for one key do not exclude each other. The member may serve a key once `on_assigned`
        has returned, and until it learns that it has lost the key.

        Raises:
            NotOwner: on entry, if the key is moving or belongs to another member.
            Misused: on entry, if the ring has no `handoff`.
        """
        return Serving(self._served, key)

    def range_of(self, key: str) -> Range | None:
        """Return the key's range, with its token, or None if this member may not serve it now.

        The range may move right after the call. To work on the key, use `serving`.
        Long work in such a block can stop when this returns None, to let the key move sooner.
        """
        return self._served.range_of(key)

    def update(self, **fields: Unpack[MemberFields]) -> None:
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
        self._core.background.run(self._membership.update(fields))

    def drain(self, timeout: Duration | None = None) -> None:
        """Set `state="draining"`, and wait until this member has handed all its ranges over.

        It stays in the ring, and `update(state="active")` gives it keys again.

        Args:
            timeout: seconds to wait; None waits forever.

        Raises:
            TimeoutError: a block or a callback is still running. The drain continues.
            Misused: the caller is inside such a block or callback, or `update` made the member
                active again before the drain finished.
        """
        self._core.background.run(self._membership.drain(timeout, None))

    def leave(self) -> None:
        """Wait for the open `serving` blocks and for `on_revoked`, then leave the ring.

        The calls of `run` are such blocks. If `on_revoked` raises, it is retried for up to 10 s.
        After that, the member logs an error and leaves.

        Inside such a block or a callback, this returns at once, and the member leaves afterwards.
        """
        self._served.is_closed = True
        with ignoring_closed_client():
            if self._served.waits_for():
                self._core.background.submit(self._membership.leave())
            else:
                self._core.background.run_shielded(self._membership.leave())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.leave()


class _CallbackThread(Callbacks):
    """A member's callbacks, run in a thread of their own: the background thread renews leases.

    The thread starts with the member, because Python 3.12 starts none during interpreter exit.
    """

    def __init__(self, member: Member, options: Mapping[str, Any]) -> None:
        super().__init__(options)
        self._member = member  # so the client is not garbage-collected while it has members
        self._jobs: Queue[Callable[[], None] | None] = Queue()

    def open(self) -> None:
        """Start the thread, if the member has a callback for it."""
        if any(call is not None for call in (self.on_assigned, self.on_revoked, self.run)):
            threads.start("raftcoord-member", self._serve)

    def _serve(self) -> None:
        for job in iter(self._jobs.get, None):
            job()

    def start(self, call: RangeCallback, ranges: Ranges, scope: Scope) -> Future[None]:
        ended: Future[None] = Future()

        def job() -> None:
            try:
                with scope:
                    ensure_finished(call, call(ranges))
            except BaseException as error:  # noqa: BLE001  # `sys.exit` must not end the thread
                failure = RuntimeError(f"it raised {error!r}")
                failure.__cause__ = error
                ended.set_exception(failure)
            else:
                ended.set_result(None)

        self._jobs.put(job)
        return ended

    def start_task(self, task: PartitionTask) -> Callable[[], None]:
        partition = Partition(task.ring, task.partition, task.token)
        task.bind(partition)

        def start() -> None:
            try:
                threads.start(f"raftcoord-partition-{partition.id}", self._repeat, task, partition)
            except Misused:
                task.log_failure()
                task.end()

        self._jobs.put(start)  # starting a thousand threads here would delay the renewals
        return partition.revoked.set

    def _repeat(self, task: PartitionTask, partition: Partition) -> None:
        assert self.run is not None
        try:
            while not task.is_revoked:
                try:
                    with task.serving() as may_run:
                        if may_run:
                            ensure_finished(self.run, self.run(partition))
                except (Exception, SystemExit):  # noqa: BLE001  # user code may raise anything
                    task.log_failure()
                if partition.revoked.wait(RESTART_DELAY):
                    break
        finally:
            task.end()

    def report_loss(self) -> None:
        self._member.lost.set()
        if self.on_lost is not None:
            threads.report_loss(self.on_lost)

    def close(self) -> None:
        self._jobs.put(None)


class Ring(Forkable, Handle):
    """A consistent-hash ring. Lookups use a local copy that is updated in the background.

    `join`, `configure`, `Member.update` and `Member.leave` return once this client's lookups
    reflect the change.

    Example:
        ring = client.ring("cache")
        with ring.join("cache-1", address="10.0.0.1:6379"):
            member = ring.get("user:42")
    """

    def __init__(self, core: Core, cache: RingCache) -> None:
        self._core = core
        self._last_cache = cache
        self._process = os.getpid()
        self._watched_in: int | None = None  # id of the process that has last called `watch`

    @property
    def _cache(self) -> RingCache:
        """The ring's cache in this process: only the parent's thread updates the parent's."""
        if self._process != os.getpid():
            self._last_cache = self._core.ring(self._last_cache.name)
            self._process = os.getpid()
            warn_of_inherited_watch(self._last_cache.name, self._watched_in)
        return self._last_cache

    def _label(self) -> str:
        return self._cache.name

    def _snapshot(self) -> RingSnapshot:
        # Each lookup comes here, and the call of a property would add a tenth to its time.
        cache = self._last_cache if self._process == os.getpid() else self._cache
        if cache.is_closed:
            raise Misused("the client is closed", reason="closed")
        snapshot = cache.snapshot
        if snapshot is None:
            self._core.background.run(cache.load())
            snapshot = cache.snapshot
        assert snapshot is not None
        return snapshot

    def get(self, key: str) -> str | None:
        """Return the member that owns the key, or None if the ring is empty."""
        return self._snapshot().owner(key)

    def get_many(self, keys: Iterable[str]) -> dict[str, str | None]:
        """Return a mapping from each key to the member that owns it."""
        return self._snapshot().owners(keys)

    def partition(self, key: str) -> int:
        """Return the number of the key's partition, from 0.

        Raises:
            Misused: the ring's `partitions` is not a number.
        """
        return self._snapshot().partition(key)

    def replicas(self, key: str, count: int | None = None) -> list[str]:
        """Return the key's owner and the members that follow it, preferring different zones.

        Args:
            key: key to look up.
            count: number of members. Defaults to the ring's `replicas` setting.
        """
        return self._snapshot().replicas(key, count)

    def members(self) -> dict[str, MemberState]:
        """Return the members by id, from the local copy."""
        return dict(self._snapshot().members)

    def configure(self, **options: Unpack[RingOptions]) -> int:
        """Create the ring or replace its settings, and return its version.

        Args:
            **options: see `RingOptions`. Omitted options are reset to their defaults.

        Raises:
            Malformed: an option is invalid.
            RingInUse: the ring has members or awaits an acknowledgement, and the change affects
                `handoff`, a handoff ring's placement, or `partitions` other than their names.
        """
        return self._core.background.run(self._cache.configure(parse_ring_options(options)))

    def join(self, member: str, **options: Unpack[MemberOptions]) -> Member:
        """Join the ring. The membership is renewed in the background.

        Args:
            member: id of the new member. It replaces an existing member with this id.
            **options: see `MemberOptions`.

        Raises:
            Misused: `run` is given, and the ring lacks `partitions` or `handoff`.
        """
        return Member(self._core, self._cache, member, options)

    def watch(self, on_change: Callable[[dict[str, MemberState]], object]) -> None:
        """Register a callback for new versions of the ring.

        Args:
            on_change: called with the result of `members()`, in a dedicated thread. A slow callback
                may skip versions, but always gets the latest. After a fork, only the parent calls
                it.
        """
        check_callback("on_change", on_change, awaited=False)
        self._watched_in = os.getpid()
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

        threads.start("raftcoord-ring", notify)
        self._cache.add_listener(changed.set)
        if self._cache.snapshot is not snapshot:  # the ring changed before the listener was added
            changed.set()
