"""The life cycle of a ring member: joining, following its assignments, and ending.

With `handoff`, a key never has two owners. A member acknowledges the loss of a range only after its
program has stopped serving it; see `handover`. A stale view is safe: the range is not reassigned
until the member acknowledges or its session ends, and the member notices expiry before the cluster
does.

Each member has a session of its own. Closing that session removes the member, never a successor,
and acknowledges all its ranges, in one step. If the program may still be serving, the member lets
the session expire instead. That affects no lock and no other member.

Source: docs/reference/rings.md.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final

from raftcoord.client.errors import Misused
from raftcoord.client.leases import RENEWALS_PER_TTL, Lease, LeaseManager, send_keepalive
from raftcoord.client.options import Duration, check_fields
from raftcoord.client.rings import tasks
from raftcoord.client.rings.assignments import AssignmentReader
from raftcoord.client.rings.cache import RingCache
from raftcoord.client.rings.handover import Callbacks, Handover
from raftcoord.client.rings.records import MemberRecord
from raftcoord.client.rings.serving import ServedRanges, View
from raftcoord.client.runtime import exits
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import RaftcoordError, SessionGone, UnknownMember, UnknownSession
from raftcoord.shared import arguments

RETRY_DELAY: Final = 1.0
"""Seconds before a failed request or callback is retried."""
_log = logging.getLogger("raftcoord.client")


class Membership:
    """One member of a ring. Its coroutines run in the background thread.

    Args:
        fields: the member's `MemberFields`.
        ttl: time to live of the member's session, in seconds.

    Attributes:
        has_stopped: set when an ending member no longer waits for its program.
    """

    def __init__(
        self,
        group: Memberships,
        cache: RingCache,
        member: str,
        fields: Mapping[str, Any],
        ttl: float,
        callbacks: Callbacks,
    ) -> None:
        self._member = arguments.name("member", member)
        self.served = ServedRanges(cache.name, self._member)
        self.leases = group.new_leases()
        self.leases.closes_ended = False  # closing would hand the keys over during `on_revoked`
        self.has_stopped = asyncio.Event()
        self._group = group
        self._connection = group.connection
        self._cache = cache
        self._ttl = ttl
        self._callbacks = callbacks
        self._handover = Handover(self.served, callbacks)
        self._record = MemberRecord(self._connection, cache, self._member, fields)
        self._writing = asyncio.Lock()  # each PUT sends all fields, so they must not overlap
        self._lease: Lease | None = None
        self._own_sessions: set[int] = set()  # those under which the ring may list the member
        self._reader: AssignmentReader | None = None  # None until the ring lists `_lease`
        self._acknowledged = 0
        self._has_assignment = False
        self._changed = asyncio.Event()
        self._drains: list[asyncio.Future[bool]] = []  # False if the member is reactivated
        self._task: asyncio.Task[None] | None = None
        self._end_reason: str | None = None
        self._ending: asyncio.Task[RaftcoordError | None] | None = None
        self._removing: asyncio.Task[None] | None = None

    @property
    def is_settled(self) -> bool:
        """Whether the member may serve all the partitions that were dealt to it. Thread-safe."""
        return self._has_assignment and all(
            map(self.served.view.find, self._handover.tasks.points.values())
        )

    # Joining.

    async def join(self) -> None:
        """Join the ring, and wait until the local copy contains the member.

        Raises Malformed, LimitReached, Misused, and as `ClusterConnection.request`.
        """
        try:
            self._group.add(self)
            self._task = asyncio.create_task(self._start())
            await self._task
        except BaseException:
            self.end("it could not join")
            raise

    async def _start(self) -> None:
        await self._callbacks.prepare_ring(self._cache)
        while True:
            lease = await self._open_session()
            try:
                version = await self._record.replace(lease.id)
                break
            except SessionGone:
                lease.end("the cluster ended its session")
        reader = await self._start_reader(version)
        assignment = await reader.fetch(lease.id)
        if assignment is not None:  # `serving` must know at once whether the ring has handoff
            self.served.view = View(handoff=assignment.handoff)
        await self._cache.catch_up(version)
        self._task = asyncio.create_task(self._follow())

    async def _open_session(self) -> Lease:
        """Open a session for the member, which must hold no ranges."""
        loop = asyncio.get_running_loop()

        def ended(reason: str) -> None:
            text = "member %s of ring %s has lost its session, and with it all its keys: %s"
            _log.warning(text, self._member, self._cache.name, reason)
            loop.call_soon_threadsafe(self._changed.set)
            # `_follow` may be waiting for one slow task, while all others must end now.
            loop.call_soon_threadsafe(self._handover.tasks.update)

        self._stop_reader()
        async with self._connection.deadlines.limit():
            lease = await self.leases.get(self._ttl, self)
        lease.transfer(self, self, ended)
        self._lease, self._acknowledged = lease, 0
        self._own_sessions.add(lease.id)
        return lease

    async def _start_reader(self, version: int) -> AssignmentReader:
        """Create the reader once the local copy has the version in which the member joined."""
        await self._cache.load()
        await self._cache.catch_up(version)
        reader = AssignmentReader(self._connection, self._cache, self._member, self._changed.set)
        self._reader = reader
        return reader

    def _stop_reader(self) -> None:
        reader, self._reader = self._reader, None
        if reader is not None:
            reader.stop()

    # Following.

    async def _follow(self) -> None:
        while self._ending is None:
            self._changed.clear()
            drains = list(self._drains)  # this pass sees the change that they have made
            try:
                async with self._connection.deadlines.exempt():
                    is_done = await self._reconcile()
            except RaftcoordError as error:
                _log.warning("member %s cannot fetch its ranges, retrying: %s", self._member, error)
                is_done = False
            if is_done and not self._record.is_draining:
                self._finish_drains(drains, is_drained=False)
            elif is_done and not self._handover.held:
                self._finish_drains(drains)
            await (self._wait_for_change() if is_done else asyncio.sleep(RETRY_DELAY))
            if not self._callbacks.can_run():
                self.end("its event loop has ended")

    async def _wait_for_change(self) -> None:
        while not self._changed.is_set() and self._callbacks.can_run():
            with suppress(TimeoutError):
                async with asyncio.timeout(self._ttl / RENEWALS_PER_TTL):
                    await self._changed.wait()

    async def _reconcile(self) -> bool:
        """Revoke, acknowledge and assign, in that order. Return False if this must be repeated."""
        while True:
            lease = self._lease
            assert lease is not None
            if lease.end_reason is not None:
                if not await self._handover.revoke():
                    return False
                await self._callbacks.finish_revoked(math.inf)
                await self._open_session()
                continue
            try:
                return await self._apply_assignment(lease)
            except (SessionGone, UnknownSession):
                lease.end("the cluster ended its session")

    async def _apply_assignment(self, lease: Lease) -> bool:
        reader = self._reader or await self._rejoin(lease)
        if reader is None:
            self._lose("another client joined under its name")
            return False
        assignment = await reader.fetch(lease.id)
        if assignment is None:
            await self._check_session(lease)
            self._lose("it was removed from the ring or replaced")
            return False
        self._record.adopt_cached()
        if self.served.view.handoff and not assignment.handoff:
            _log.warning(
                "ring %s has lost its handoff, as in a newly founded cluster, so member %s may"
                " share keys with others; stop all members and configure the ring again",
                *(self._cache.name, self._member),
            )
        self._handover.tasks.points = assignment.partitions
        if not await self._handover.revoke(kept=assignment.ranges):
            return False
        has_finished = await self._callbacks.finish_revoked(RETRY_DELAY)
        if has_finished and assignment.awaited and assignment.version > self._acknowledged:
            await self._record.acknowledge(lease.id, assignment.version)
            self._acknowledged = assignment.version
        is_assigned = await self._handover.assign(lease, assignment)
        self._has_assignment = True
        return is_assigned and has_finished

    async def _rejoin(self, lease: Lease) -> AssignmentReader | None:
        """Join under a new session. Return None if another member has taken the name."""
        await self._callbacks.prepare_ring(self._cache)
        async with self._writing:
            version = await self._record.reclaim(lease.id, self._own_sessions)
            for former in sorted(self._own_sessions - {lease.id}):
                await self.leases.close_session(former)  # acknowledges its ranges
            if version is None:
                return None
            self._own_sessions = {lease.id}
            _log.info("member %s has rejoined ring %s", self._member, self._cache.name)
            return await self._start_reader(version)

    async def _check_session(self, lease: Lease) -> None:
        """Raise SessionGone if the member is missing from the ring because its session ended."""
        try:
            await send_keepalive(self._connection, lease)
        except UnknownSession as error:
            raise self._rejoining() from error

    def _rejoining(self) -> SessionGone:
        text = f"the session of member {self._member} has ended; retry when it has rejoined"
        return SessionGone(text, session=self._lease and self._lease.id)

    # Changes.

    async def update(self, fields: Mapping[str, Any]) -> None:
        """Change fields; None removes one. Raises as `Member.update`."""
        async with self._connection.deadlines.limit(), self._writing:
            check_fields(fields)
            if self._end_reason is not None:
                raise self._not_a_member(self._end_reason)
            try:
                version = await self._write(fields)
            except SessionGone as error:
                if self._end_reason is None:
                    raise
                raise self._not_a_member(self._end_reason) from error  # it closed the session
            if not self._record.is_draining:
                self._finish_drains(list(self._drains), is_drained=False)
        await self._cache.catch_up(version)

    async def _write(self, fields: Mapping[str, Any]) -> int:
        lease = self._lease
        if lease is None or self._reader is None:
            raise self._rejoining()
        version = await self._record.update(lease.id, fields)
        if version is None:
            await self._check_session(lease)
            raise self._not_a_member("it was removed from the ring or replaced")
        return version

    def _not_a_member(self, reason: str) -> UnknownMember:
        text = f"{self._member} is not a member of {self._cache.name}: {reason}"
        return UnknownMember(text, ring=self._cache.name, member=self._member)

    def drain(
        self, timeout: Duration | None, caller: asyncio.Task[Any] | None
    ) -> Coroutine[Any, Any, None]:
        """Return a coroutine that gives up all ranges. Raises as `Member.drain`.

        Call it in the thread that will wait.

        Args:
            caller: see `ServedRanges.waits_for`.
        """
        if self.served.waits_for(caller):
            text = (
                "drain would wait forever for the serving block or callback that calls it:"
                ' use update(state="draining") here'
            )
            raise Misused(text, reason="own-work")
        seconds = None if timeout is None else arguments.seconds("timeout", timeout, high=math.inf)
        return self._wait_for_drain(seconds)

    async def _wait_for_drain(self, seconds: float | None) -> None:
        draining = asyncio.create_task(self._drain())
        # Mark an exception as retrieved: the drain outlives a caller that stops waiting.
        draining.add_done_callback(lambda done: done.cancelled() or done.exception())
        await asyncio.wait([draining], timeout=seconds)
        if not draining.done():
            text = f"member {self._member} is still draining after {seconds:g} s"
            raise TimeoutError(f"{text}; call drain again to keep waiting")
        draining.result()

    async def _drain(self) -> None:
        is_member = False
        while True:
            try:
                with suppress(UnknownMember):  # then it gives up its ranges anyway
                    async with self._connection.deadlines.exempt():
                        await self.update({"state": "draining"})
                    is_member = True
                break
            except SessionGone:
                await asyncio.sleep(RETRY_DELAY)
        if self._reader is not None:
            with suppress(Misused):  # the reader was stopped, after all ranges were revoked
                async with self._connection.deadlines.exempt():
                    await self._reader.refresh()
        if self._ending is not None and self._ending.done():
            return
        if is_member and not self._record.is_draining:
            raise self._reactivated()
        self._drains.append(drained := asyncio.get_running_loop().create_future())
        self._changed.set()
        if not await drained:
            raise self._reactivated()

    def _reactivated(self) -> Misused:
        text = (
            f"member {self._member} was set to active while drain was waiting, so it may still"
            " serve keys; call drain again to hand them over"
        )
        return Misused(text, reason="reactivated")

    def _finish_drains(
        self, drains: list[asyncio.Future[bool]], *, is_drained: bool = True
    ) -> None:
        self._drains = [drained for drained in self._drains if drained not in drains]
        for drained in drains:
            if not drained.done():
                drained.set_result(is_drained)

    # Ending.

    async def leave(self) -> None:
        """Stop serving all ranges and leave the ring. Raises as `ClusterConnection.request`."""
        was_over = self._ending is not None and self._ending.done()
        error = await asyncio.shield(self.end("it left"))
        if was_over:
            return
        if error is not None:
            raise error
        if self._cache.snapshot is not None:
            with suppress(RaftcoordError):  # the member has left, and the lookups will follow
                await self._cache.catch_up((await self._record.read()).version)

    def _lose(self, reason: str) -> None:
        if self._ending is None:
            text = "%s is no longer a member of ring %s: %s"
            _log.warning(text, self._member, self._cache.name, reason)
            self.end(reason)
            self._callbacks.report_loss()

    def end(self, reason: str) -> asyncio.Task[RaftcoordError | None]:
        """Start to end the membership, once. The task returns the error of its last request."""
        if self._ending is None:
            self.served.is_closed, self._end_reason = True, reason
            self._handover.tasks.update()  # at once, as at the end of a session
            self._ending = asyncio.create_task(self._end())
        return self._ending

    async def _end(self) -> RaftcoordError | None:
        if self._callbacks.run is not None:
            # A task may hang. Health then shows that the member's partitions wait for it.
            self._remove_after(tasks.WARN_AFTER)
        try:
            if self._task is not None:
                async with self._handover.turn:
                    self._task.cancel()
                await asyncio.wait([self._task])
            is_revoked = await self._revoke_all()
            self._cancel_removal()
            self.has_stopped.set()
            self.leases.stop_renewing()
            self._stop_reader()
            if self._lease is not None:
                await self._withdraw(self._lease, is_revoked=is_revoked)
        except RaftcoordError as error:
            _log.warning("member %s stays until its session expires: %s", self._member, error)
            return error
        finally:
            self.has_stopped.set()
            self._callbacks.close()
            self._group.discard(self)
            self._finish_drains(list(self._drains))
        return None

    async def _revoke_all(self) -> bool:
        """Revoke all ranges, with retries of `on_revoked`. Return False if it has not succeeded."""
        if await self._handover.revoke():
            return await self._callbacks.finish_revoked(math.inf)
        if self._callbacks.on_revoked is None:
            return False
        # A retry may outlast the client, and lookups must not name the member meanwhile.
        self._remove_after(0)
        if await self._retry_revoke():
            return True
        text = "member %s leaves ring %s, although on_revoked has not succeeded%s"
        effect = "; its keys move when its session expires" if self.served.view.handoff else ""
        _log.error(text, self._member, self._cache.name, effect)
        return False

    async def _retry_revoke(self) -> bool:
        loop = asyncio.get_running_loop()
        give_up_at = loop.time() + exits.STOP_TIMEOUT
        while self._callbacks.can_run():
            give_up_at = min(give_up_at, self._group.stop_deadline or math.inf)
            # The member needs a further moment to tell the cluster before its client closes.
            if loop.time() + 2 * RETRY_DELAY > give_up_at:
                break
            await asyncio.sleep(RETRY_DELAY)
            if await self._handover.revoke():
                return await self._callbacks.finish_revoked(math.inf)
        return False

    def _remove_after(self, seconds: float) -> None:
        """Remove the member before its program has stopped. Its keys still wait for its session."""

        async def remove() -> None:
            await asyncio.sleep(seconds)
            if self._lease is not None:
                with suppress(RaftcoordError):  # `_withdraw` tries again
                    await self._record.remove(self._lease.id)

        self._cancel_removal()
        self._removing = asyncio.create_task(remove())

    def _cancel_removal(self) -> None:
        if self._removing is not None:
            self._removing.cancel()

    async def _withdraw(self, lease: Lease, *, is_revoked: bool) -> None:
        """Remove the member. Unless `is_revoked`, its keys move only when the session expires."""
        if is_revoked or not self.served.view.handoff:
            with suppress(SessionGone, UnknownSession):
                await self._connection.request(
                    "DELETE", f"/v1/sessions/{lease.id}", key=False, traffic=None
                )
        else:
            async with self._connection.deadlines.exempt():
                await self._record.remove(lease.id)


class Memberships:
    """All members of one client that have not finished ending.

    Args:
        new_leases: creates the manager of one member's sessions.

    Attributes:
        stop_deadline: the result of `stop`; None before its first call.
    """

    def __init__(
        self, connection: ClusterConnection, new_leases: Callable[[], LeaseManager]
    ) -> None:
        self.connection = connection
        self.new_leases = new_leases
        self._members: set[Membership] = set()
        self.stop_deadline: float | None = None

    def current(self) -> set[Membership]:
        """Return the members. Thread-safe."""
        return self._members.copy()

    def waits_for(self, task: asyncio.Task[Any] | None = None) -> bool:
        """Return whether `stop` would wait for the caller; see `ServedRanges.waits_for`."""
        return any(member.served.waits_for(task) for member in self.current())

    def add(self, member: Membership) -> None:
        """Add a member. Raises Misused after `stop`."""
        if self.stop_deadline is not None:
            raise Misused("the client is closed", reason="closed")
        self._members.add(member)

    def discard(self, member: Membership) -> None:
        self._members.discard(member)

    async def stop(self) -> float:
        """End all members, and wait for their blocks and callbacks.

        The wait ends `exits.STOP_TIMEOUT` after the first call: a callback may be waiting for the
        client to close. The sessions of such members expire when the client has stopped.

        Returns:
            That deadline, as a time of the running loop.
        """
        if self.stop_deadline is None:
            self.stop_deadline = asyncio.get_running_loop().time() + exits.STOP_TIMEOUT
        members = self.current()
        for member in members:
            member.end("its client was closed")
        with suppress(TimeoutError):
            async with asyncio.timeout_at(self.stop_deadline):
                for member in members:
                    await member.has_stopped.wait()
        return self.stop_deadline

    async def wait_until_left(self) -> None:
        """Wait until the members that have stopped have also told the cluster."""
        stopped = [member for member in self.current() if member.has_stopped.is_set()]
        if stopped:
            await asyncio.wait([member.end("its client was closed") for member in stopped])


@contextmanager
def ignoring_closed_client() -> Iterator[None]:
    """Ignore that the client is closed, in a call that leaves: closing has ended all members."""
    try:
        yield
    except Misused as error:
        if error.fields["reason"] != "closed":
            raise
