"""Background cleanup of grants that no caller knows of, and of releases that failed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from raftcoord.client.errors import Misused
from raftcoord.client.leases import Lease
from raftcoord.client.locks.orphans import Orphans
from raftcoord.client.locks.registry import HeldLock, LockRegistry
from raftcoord.client.locks.release import grant_from_error, path_of, release
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import AlreadyHeld, RaftcoordError, SessionGone

CHECK_DELAYS: Final = (0.0, 1.0, 5.0, 30.0)
"""Seconds between checks for a grant to a lost request. A node abandons a request after 5 s."""
RETRY_DELAY: Final = 1.0
"""Seconds before a failed check or release is retried."""


class Sweeper:
    """Background worker that releases stray grants.

    Args:
        submit: runs a coroutine in the background.

    Attributes:
        orphans: finds the locks whose holder is gone.
    """

    def __init__(
        self,
        connection: ClusterConnection,
        registry: LockRegistry,
        submit: Callable[[Coroutine[Any, Any, None]], object],
    ) -> None:
        self._connection = connection
        self._registry = registry
        self._submit = submit
        self.orphans = Orphans(registry, submit, partial(self.retry_release, claimed=False))

    def clean(self, kind: str, names: Iterable[str], owner: str, lease: Lease) -> None:
        """Release any grant that the owner's lost requests got, or get in the next half minute.

        The caller hands over its registry claim, which ends after the first check.
        """
        paths = [f"{kind}/{name}" for name in names]
        try:
            self._submit(self._clean(kind, tuple(names), owner, lease, paths))
        except Misused:  # the client is closed, and so is the session
            self._registry.unclaim(owner, paths)

    async def _clean(
        self, kind: str, names: tuple[str, ...], owner: str, lease: Lease, paths: list[str]
    ) -> None:
        claimed = True
        for delay in CHECK_DELAYS:
            await asyncio.sleep(delay)
            # Repeat a check until it gets a response. Skip it if a new acquire has the claim: that
            # acquire adopts the grant or starts its own cleanup.
            while lease.end_reason is None and (claimed or self._registry.claim(owner, paths)):
                try:
                    results = [
                        await self._check(kind, name, owner, lease)
                        for name, path in zip(names, paths, strict=True)
                        if self._registry.get(owner, path) is None
                    ]
                finally:
                    claimed = False
                    self._registry.unclaim(owner, paths)
                if all(results):
                    break
                await asyncio.sleep(RETRY_DELAY)
        if claimed:
            self._registry.unclaim(owner, paths)

    async def _check(self, kind: str, name: str, owner: str, lease: Lease) -> bool:
        """Withdraw the owner's wait or release its grant. Return whether neither is left."""
        body = {"session": lease.id, "owner": owner}
        try:
            async with self._connection.deadlines.exempt():
                await self._connection.request(
                    "POST", path_of(kind, name, "cancel"), body, traffic="urgent"
                )
        except AlreadyHeld as error:
            with suppress(RaftcoordError):
                await release(self._connection, grant_from_error(kind, error, lease))
                return True
            return False
        except SessionGone:
            return True
        except RaftcoordError:
            return False
        return True

    def retry_release(self, held: HeldLock, *, claimed: bool) -> None:
        """Retry a release until it succeeds or the lease ends.

        Args:
            claimed: whether the caller hands over a registry claim.
        """
        try:
            self._submit(self._retry_release(held, claimed))
        except Misused:  # the client is closed, and so is the session
            if claimed:
                self._registry.unclaim(held.owner, held.paths)

    async def _retry_release(self, held: HeldLock, claimed: bool) -> None:
        try:
            while held.lease.end_reason is None:
                claimed = claimed or self._registry.claim(held.owner, held.paths)
                if claimed:
                    with suppress(RaftcoordError):
                        await release(self._connection, held)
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
