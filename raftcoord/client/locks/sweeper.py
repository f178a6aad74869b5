"""Background cleanup of grants that no caller knows of, and of releases that failed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from typing import Any, Final

from raftcoord.client.errors import Misused
from raftcoord.client.leases import Lease
from raftcoord.client.locks.registry import Book, Held
from raftcoord.client.locks.release import found, path_of, release
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import Caller
from raftcoord.errors import AlreadyHeld, RaftcoordError, SessionGone

LOOKS: Final = (0.0, 1.0, 5.0, 30.0)
"""Seconds between checks for a grant to a lost request. A node abandons a request after 5 s."""
AGAIN: Final = 1.0
"""Seconds before a failed check or release is retried."""


class Sweeper:
    """Background worker that releases stray grants.

    Args:
        submit: runs a coroutine in the background.
    """

    def __init__(
        self, caller: Caller, book: Book, begin: Callable[[Coroutine[Any, Any, None]], object]
    ) -> None:
        self._caller = caller
        self._book = book
        self._begin = begin

    def clean(self, kind: str, names: Iterable[str], owner: str, lease: Lease) -> None:
        """Release any grant that the owner's lost requests got, or get in the next half minute.

        The caller hands over its registry claim, which ends after the first check.
        """
        paths = [f"{kind}/{name}" for name in names]
        try:
            self._begin(self._clean(kind, tuple(names), owner, lease, paths))
        except Misused:  # the client is closed, and so is the session
            self._book.end(owner, paths)

    async def _clean(
        self, kind: str, names: tuple[str, ...], owner: str, lease: Lease, paths: list[str]
    ) -> None:
        begun = True
        for pause in LOOKS:
            await asyncio.sleep(pause)
            # Repeat a check until it gets a response. Skip it if a new acquire has the claim: that
            # acquire adopts the grant or starts its own cleanup.
            while lease.over is None and (begun or self._book.begin(owner, paths)):
                try:
                    looks = [
                        await self._look(kind, name, owner, lease)
                        for name, path in zip(names, paths, strict=True)
                        if self._book.held(owner, path) is None
                    ]
                finally:
                    begun = False
                    self._book.end(owner, paths)
                if all(looks):
                    break
                await asyncio.sleep(AGAIN)
        if begun:
            self._book.end(owner, paths)

    async def _look(self, kind: str, name: str, owner: str, lease: Lease) -> bool:
        """Withdraw the owner's wait or release its grant. Return whether neither is left."""
        body = {"session": lease.id, "owner": owner}
        try:
            await self._caller.ask("POST", path_of(kind, name, "cancel"), body)
        except AlreadyHeld as error:
            with suppress(RaftcoordError):
                await release(self._caller, found(kind, error, lease))
                return True
            return False
        except SessionGone:
            return True
        except RaftcoordError:
            return False
        return True

    def give_back(self, held: Held, *, begun: bool) -> None:
        """Retry a release until it succeeds or the lease ends.

        Args:
            claimed: whether the caller hands over a registry claim.
        """
        try:
            self._begin(self._give_back(held, begun))
        except Misused:  # the client is closed, and so is the session
            if begun:
                self._book.end(held.owner, held.paths)

    async def _give_back(self, held: Held, begun: bool) -> None:
        try:
            while held.lease.over is None:
                begun = begun or self._book.begin(held.owner, held.paths)
                if begun:
                    with suppress(RaftcoordError):
                        await release(self._caller, held)
                        return
                await asyncio.sleep(AGAIN)
        finally:
            held.lease.let_go(held)
            self._book.remove(held)
            if begun:
                self._book.end(held.owner, held.paths)

    def watch_end(self, held: Held) -> None:
        """Mark the lock as lost when its `max_hold` expires."""
        if held.ends is not None:
            with suppress(Misused):
                self._begin(self._watch_end(held, held.ends))

    async def _watch_end(self, held: Held, ends: float) -> None:
        while held.remaining() > 0:  # noqa: ASYNC110  # it may be released, or lost earlier
            await asyncio.sleep(min(max(ends - now(), 0.01), AGAIN))
        if now() >= ends - AGAIN:
            held.lose("it was held for as long as it may be")
            held.lease.let_go(held)
