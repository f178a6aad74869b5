"""Watches, which deliver each change once and in order across reconnects and node failures.

Source: docs/api.md, "Watching".
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from contextlib import suppress
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from raftcoord import arguments
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.retries import Backoff, requested_delay
from raftcoord.client.transport.stream import NoResponse, Response, error_of
from raftcoord.errors import ClusterError, LimitReached, SlowReader

MAX_BUFFERED: Final = 10_000
"""Unread changes above which the watch pauses until the reader has caught up."""
RESYNC: Final = "resync"


class Change(NamedTuple):
    """An event delivered by a watch; docs/api.md lists the kinds.

    If the watch cannot resume at its position, it delivers a change of kind `resync`. Its path is
    the watched prefix and its data the current state: `{"revision", "complete", "state"}`.

    Attributes:
        revision: cluster revision of the event.
        kind: type of the event, such as `lock.granted`.
        path: affected resource, such as `locks/orders/42`.
        data: details, such as `{"token": 91, "owner": "w7"}`.
    """

    revision: int
    kind: str
    path: str
    data: dict[str, Any]


class WatchStream:
    """One watch, running in the event loop of its connection.

    Args:
        prefix: start of the paths to watch.
        since: revision after which to start; None starts from now.
    """

    def __init__(self, connection: ClusterConnection, prefix: str, since: int | None) -> None:
        self._connection = connection
        self._prefix = arguments.name("prefix", prefix)
        self._target = f"/v1/watch?prefix={quote(self._prefix, safe='')}"
        self._since = since
        self._last_event_id: str | None = None
        self._changes: deque[Change] = deque()
        self._changed = asyncio.Event()
        self._last_message_at = 0.0
        self._closed = False
        self._task: asyncio.Task[None] | None = None

    async def next(self) -> Change | None:
        """Wait for the next change and return it, or None after `close`.

        Raises:
            RevisionForgotten: the cluster has discarded some of the changes after `since`.
            Unavailable: the watch could not be established within the retry timeout.
        """
        while not self._changes:
            if self._closed:
                return None
            await self._wait_for_message()
        return self._changes.popleft()

    async def ready(self) -> None:
        """Wait until the watch is established or closed. Raises as `next`."""
        while self._last_event_id is None and not self._closed:
            await self._wait_for_message()

    async def _wait_for_message(self) -> None:
        """Wait for a message, or raise the error that stopped the listening task."""
        task = self._task
        if task is None:
            self._changed.clear()
            task = self._task = asyncio.get_running_loop().create_task(self._listen())
            task.add_done_callback(self._on_listener_done)
        await self._changed.wait()
        self._changed.clear()
        if task.done():
            if self._task is task:
                self._task = None
            if not self._changes and not task.cancelled():
                task.result()

    def _on_listener_done(self, done: asyncio.Task[None]) -> None:
        if not done.cancelled():
            done.exception()  # `next` raises it; without a reader, asyncio would log it
        self._changed.set()

    async def _listen(self) -> None:
        """Receive changes, with reconnects, until the buffer is full or an error is final."""
        self._last_message_at, backoff = now(), Backoff()
        while True:
            target, headers = self._target, dict[str, str]()
            if self._last_event_id is not None:
                headers["Last-Event-ID"] = self._last_event_id
            elif self._since is not None:
                target += f"&since={self._since}"
            previous = self._last_message_at
            try:
                error: Exception = error_of(
                    await self._connection.listen(target, self._on_message, headers)
                )
            except (NoResponse, ClusterError, LimitReached) as failure:
                error = failure
            if not isinstance(error, ClusterError | LimitReached | SlowReader | NoResponse):
                raise error
            if self._last_message_at != previous:
                self._last_message_at, backoff = now(), Backoff()
            # Once established, a watch outlasts any outage of the cluster.
            until = (
                self._last_message_at + self._connection.retry_timeout
                if self._last_event_id is None
                else math.inf
            )
            if now() > until:
                raise (
                    error
                    if isinstance(error, ClusterError | LimitReached)
                    else self._connection.unavailable(str(error))
                )
            await backoff.sleep(until, requested_delay(error))

    def _on_message(self, response: Response) -> None:
        kind, self._last_event_id, data = (response.value[key] for key in ("event", "id", "data"))
        self._last_message_at = now()
        if kind == RESYNC:
            self._changes.append(Change(data["revision"], RESYNC, self._prefix, data))
        elif data is not None and not kind:
            self._changes += [
                Change(data["revision"], event["kind"], event["path"], event["data"])
                for event in data["events"]
            ]
        self._changed.set()
        if len(self._changes) > MAX_BUFFERED and self._task is not None:
            self._task.cancel()  # `next` resumes from the last event id

    async def close(self) -> None:
        """Stop the watch and wake its readers."""
        self._closed = True
        self._changed.set()
        if self._task is not None:
            self._task.cancel()
            with suppress(asyncio.CancelledError, Exception):
                await self._task
