"""Subscription to a ring or to one member's ranges: the whole state first, then its changes.

Nodes of version 0.1 lack these routes. With such a node, the subscription watches the change feed
and reads the whole state after each event.

The state never goes back within one cluster, because each connection starts from a linearizable
read. A member relies on this: it must not regain ranges whose loss it has acknowledged.

Source: docs/reference/rings.md, "Watching a ring".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from copy import copy
from typing import Any, Final

from raftcoord.client.errors import Misused
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.watches import RESYNC, EventSource, WatchStream
from raftcoord.errors import NotFound, RaftcoordError, RevisionForgotten

RETRY_DELAY: Final = 1.0
"""Seconds before a failed subscription is retried."""
UPGRADE_CHECK_INTERVAL: Final = 60.0
"""Seconds after which the next change makes a polling subscription ask for updates again."""
_log = logging.getLogger("raftcoord.client")

Update = dict[str, Any]
"""The data of one message. If `whole` is true, it replaces all earlier ones."""


class _Updates(EventSource[Update]):
    def _parse(self, kind: str, data: Any) -> list[Update]:
        return [] if kind else [data]


class Subscription:
    """Source of updates, running in the background thread from the first `ready` until `close`.

    Args:
        ring: name of the ring.
        target: path of the route that sends the updates.
        poll: reads the whole state from a node that lacks this route.
        apply: receives the updates that arrived together. It may raise RaftcoordError.
    """

    def __init__(
        self,
        connection: ClusterConnection,
        ring: str,
        target: str,
        poll: Callable[[], Awaitable[Update]],
        apply: Callable[[list[Update]], None],
    ) -> None:
        self._connection = connection
        self._ring = ring
        self._target = target
        self._poll = poll
        self._apply = apply
        self._source: EventSource[Any] | None = None
        self._task: asyncio.Task[None] | None = None
        self._waiters: list[asyncio.Future[None]] = []
        self._has_state = False
        self._closed = False

    @property
    def is_live(self) -> bool:
        """Whether the applied state comes from a node that is still connected."""
        return self._source is not None and self._source.is_connected

    async def ready(self) -> None:
        """Wait until the first update has been applied.

        Raises as `ClusterConnection.request` and `apply`, and Misused after `close`.
        """
        if not self._has_state:
            await self._next_update(restart=self._task is None)

    async def refresh(self) -> None:
        """Wait until the applied state is at least as new as this call. Raises as `ready`."""
        await self._next_update(restart=True)

    async def _next_update(self, *, restart: bool) -> None:
        if self._closed:
            raise _closed()
        loop = asyncio.get_running_loop()
        if restart:
            self._stop()
            self._task = loop.create_task(self._run())
        waiter = loop.create_future()
        self._waiters.append(waiter)
        async with self._connection.deadlines.limit():
            await waiter

    async def _run(self) -> None:
        while True:
            try:
                with suppress(NotFound):
                    await self._receive()
                with suppress(RevisionForgotten):
                    async with self._connection.deadlines.exempt():
                        await self._follow_feed()
            except RaftcoordError as error:
                self._wake(error)
                if not self._has_state or error.fields.get("reason") == "closed":
                    self._task = None
                    return
                _log.warning("ring %s cannot be updated, retrying: %s", self._ring, error)
                await asyncio.sleep(RETRY_DELAY)

    async def _receive(self) -> None:
        """Apply the updates that a node sends. Raises NotFound if it lacks the route."""
        async with _Updates(self._connection, self._target) as updates:
            while (update := await updates.next()) is not None:
                self._deliver(updates, [update, *updates.take()])

    async def _follow_feed(self) -> None:
        """Poll after each event of the ring, until the nodes may have been upgraded."""
        path, until = f"rings/{self._ring}", now() + UPGRADE_CHECK_INTERVAL
        async with WatchStream(self._connection, path, None) as feed:
            await feed.ready()
            self._deliver(feed, [await self._poll()])
            while (change := await feed.next()) is not None and now() < until:
                if any(each.kind == RESYNC or each.path == path for each in (change, *feed.take())):
                    self._deliver(feed, [await self._poll()])

    def _deliver(self, source: EventSource[Any], updates: list[Update]) -> None:
        self._apply(updates)
        self._source, self._has_state = source, True
        self._wake(None)

    def _wake(self, error: RaftcoordError | None) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if waiter.done():
                continue
            if error is None:
                waiter.set_result(None)
            else:
                waiter.set_exception(copy(error))  # copied: each raise extends the traceback

    def _stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task = self._source = None

    def close(self) -> None:
        """Stop the updates for good."""
        self._closed = True
        self._stop()
        self._wake(_closed())


def _closed() -> Misused:
    return Misused("the client is closed, or the member has left", reason="closed")
