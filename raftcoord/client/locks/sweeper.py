"""Background cleanup of grants that no caller knows of, and of releases that failed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from raftcoord.client.errors import Misused
from raftcoord.client.leases import Lease
from raftcoord.client.locks.closing import CLOSING
from raftcoord.client.locks.orphans import Orphans
from raftcoord.client.locks.registry import HeldLock, LockRegistry
from raftcoord.client.locks.release import RETRY_DELAY, release, withdraw
from raftcoord.client.locks.unconfirmed import UnconfirmedReleases
from raftcoord.client.runtime.background import keep
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.retries import is_transient
from raftcoord.errors import RaftcoordError

CHECK_DELAYS: Final = (1.0, 5.0, 30.0)
"""Seconds between the later checks for a grant to a lost request. A node abandons one after 5 s."""


class _Stray(NamedTuple):
    """An acquire that has ended, but whose requests may still take effect."""

    kind: str
    names: tuple[str, ...]
    owner: str
    lease: Lease

    @property
    def paths(self) -> list[str]:
        return [f"{self.kind}/{name}" for name in self.names]

    def is_kept(self, path: str) -> bool:
        """Return whether a closing client keeps this lock, although it has left the registry."""
        locks = (each for each in self.lease.resources() if isinstance(each, HeldLock))
        kept = (held for held in locks if held.lost == CLOSING and held.owner == self.owner)
        return any(path in held.paths for held in kept)


class Sweeper:
    """Background worker that releases stray grants.

    Args:
        submit: runs a coroutine in the background.

    Attributes:
        orphans: finds the locks whose holder is gone.
        unconfirmed: the releases that no caller waits for.
    """

    def __init__(
        self,
        connection: ClusterConnection,
        registry: LockRegistry,
        submit: Callable[[Coroutine[Any, Any, None]], Future[None]],
    ) -> None:
        self._connection = connection
        self._registry = registry
        self._submit = submit
        self._cleaning: dict[str, Future[None]] = {}  # the latest clean-up of each owner
        self.orphans = Orphans(registry, submit, partial(self.retry_release, claimed=False))
        self.unconfirmed = UnconfirmedReleases()

    def clean(self, kind: str, names: Iterable[str], owner: str, lease: Lease) -> None:
        """Release any grant that the owner's lost requests got, or get in the next half minute.

        The caller hands over its registry claim, which ends with the first check.
        """
        stray = _Stray(kind, tuple(names), owner, lease)
        try:
            self._track(owner, self._submit(self._check_first(stray)))
        except Misused:  # the client is closed, and so is the session
            self._registry.unclaim(owner, stray.paths)

    def is_cleaning(self, owner: str) -> bool:
        """Return whether the cluster may still count an abandoned wait or grant as the owner's."""
        cleaning = self._cleaning.get(owner)
        return cleaning is not None and not cleaning.done()

    def _track(self, owner: str, cleaning: Future[None]) -> None:
        def forget(done: Future[None]) -> None:
            if self._cleaning.get(owner) is done:
                self._cleaning.pop(owner, None)

        self._cleaning[owner] = cleaning
        cleaning.add_done_callback(forget)

    async def _check_first(self, stray: _Stray) -> None:
        await self._check(stray)
        keep(asyncio.create_task(self._check_later(stray)))

    async def _check_later(self, stray: _Stray) -> None:
        for delay in CHECK_DELAYS:
            await asyncio.sleep(delay)
            # Skip a check if a new call has the claim: it adopts the grant or cleans up itself.
            if self._registry.claim(stray.owner, stray.paths):
                await self._check(stray)

    async def _check(self, stray: _Stray) -> None:
        """Withdraw whatever the program does not hold, and end the claim."""
        try:
            for name, path in zip(stray.names, stray.paths, strict=True):
                if self._registry.get(stray.owner, path) is None and not stray.is_kept(path):
                    await withdraw(self._connection, stray.kind, name, stray.owner, stray.lease)
        finally:
            self._registry.unclaim(stray.owner, stray.paths)

    async def _release(self, held: HeldLock) -> None:
        """Release a grant, and retry until that succeeds or the lease ends."""
        while held.lease.end_reason is None:
            try:
                await release(self._connection, held)
                return
            except RaftcoordError as error:
                if not is_transient(error):  # the owner's other locks must not wait for ever
                    self._cleaning.pop(held.owner, None)
                    self.unconfirmed.remove(held, [held.owner])
            await asyncio.sleep(RETRY_DELAY)

    def take_unconfirmed(self, held: HeldLock) -> None:
        """Send a release that no caller waits for, until it succeeds or the lease ends."""

        async def confirm() -> None:
            try:
                await self._release(held)
            finally:
                self.confirmed(held)

        self.unconfirmed.add(held, None)
        try:
            self._submit(confirm())
        except Misused:  # the client is closed, and so is the session
            self.confirmed(held)

    def confirmed(self, held: HeldLock) -> None:
        """Record the end of a release that no caller waits for."""
        held.lease.detach(held)
        self.unconfirmed.remove(held, (held.owner, *held.paths))
        held.client = None

    def retry_release(self, held: HeldLock, *, claimed: bool) -> None:
        """Retry a release until it succeeds or the lease ends.

        Args:
            claimed: whether the caller hands over a registry claim.
        """
        try:
            releasing = self._submit(self._retry_release(held, claimed))
            if claimed:  # otherwise it may have to wait for another call, for any time
                self._track(held.owner, releasing)
        except Misused:  # the client is closed, and so is the session
            if claimed:
                self._registry.unclaim(held.owner, held.paths)

    async def _retry_release(self, held: HeldLock, claimed: bool) -> None:
        try:
            while held.lease.end_reason is None:
                if claimed := claimed or self._registry.claim(held.owner, held.paths):
                    await self._release(held)
                    return
                await asyncio.sleep(RETRY_DELAY)
        finally:
            held.lease.detach(held)
            self._registry.remove(held)
            if claimed:
                self._registry.unclaim(held.owner, held.paths)

    def watch_expiry(self, held: HeldLock) -> None:
        """Mark the lock as lost when its `max_hold` expires."""
        if held.expires_at is not None:
            with suppress(Misused):
                self._submit(self._watch_expiry(held, held.expires_at))

    async def _watch_expiry(self, held: HeldLock, expires_at: float) -> None:
        while held.remaining() > 0:  # noqa: ASYNC110  # it may be released, or lost earlier
            await asyncio.sleep(min(max(expires_at - now(), 0.01), RETRY_DELAY))
        if now() >= expires_at - RETRY_DELAY:
            held.mark_lost("its max_hold expired")
            held.lease.detach(held)
