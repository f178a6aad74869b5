"""Subscription to a ring or to one member's ranges: the whole state first, then its changes.

The state never goes back within one cluster, because each connection starts from a linearizable
read. A member relies on this: it must not regain ranges whose loss it has acknowledged.

Source: docs/reference/rings.md, "Watching a ring".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from copy import copy
from typing import Any, Final

from raftcoord.client.errors import Misused
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.watches import EventSource
from raftcoord.errors import RaftcoordError

RETRY_DELAY: Final = 1.0
"""Seconds before a failed subscription is retried."""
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
        apply: receives the updates that arrived together. It may raise RaftcoordError.
    """

    def __init__(
        self,
        connection: ClusterConnection,
        ring: str,
        target: str,
        apply: Callable[[list[Update]], None],
    ) -> None:
        self._connection = connection
        self._ring = ring
        self._target = target
        self._apply = apply
        self._source: _Updates | None = None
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
                await self._receive()
            except RaftcoordError as error:
                self._wake(error)
                if not self._has_state or error.fields.get("reason") == "closed":
                    self._task = None
                    return
                _log.warning("ring %s cannot be updated, retrying: %s", self._ring, error)
                await asyncio.sleep(RETRY_DELAY)

    async def _receive(self) -> None:
        """Apply the updates that the nodes send."""
        async with _Updates(self._connection, self._target) as updates:
            while (update := await updates.next()) is not None:
                self._apply([update, *updates.take()])
                self._source = updates
                self._has_state = True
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
