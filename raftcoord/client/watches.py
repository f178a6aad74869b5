"""Watches, which deliver each change once and in order across reconnects and node failures.

Source: docs/reference/api.md, "Watching".
"""

from __future__ import annotations

import asyncio
import math
import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, Final, Generic, NamedTuple, Self, TypeVar
from urllib.parse import quote

import msgspec

from raftcoord.client.backlog import Backlog, Loan
from raftcoord.client.options import Duration
from raftcoord.client.runtime.clock import now
from raftcoord.client.runtime.forks import check_process
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.retries import Backoff, requested_delay
from raftcoord.client.transport.stream import NoResponse, Response, error_of
from raftcoord.errors import ClusterError, LimitReached, SlowReader
from raftcoord.shared import arguments

MAX_BUFFERED, MAX_BUFFERED_BYTES = 10_000, 16 << 20
"""Number and size of unread changes above which a watch pauses until its reader has caught up."""
OPEN_GRACE: Final = 15.0
"""Seconds beyond the retry timeout for opening a watch, whose attempt may try each node in turn."""
RESYNC: Final = "resync"
_T = TypeVar("_T")


class Change(NamedTuple):
    """An event delivered by a watch; docs/reference/api.md lists the kinds.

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


def size_of(value: object) -> int:
    """Return the bytes of a value in MessagePack, as a measure of the memory that it needs."""
    return len(msgspec.msgpack.encode(value))


def parse_timeout(timeout: Duration | None) -> float:
    """Return the seconds that a read of a watch may wait. Raises Malformed."""
    return math.inf if timeout is None else arguments.seconds("timeout", timeout, high=math.inf)


class EventSource(ABC, Generic[_T]):
    """A request for server-sent events that reconnects, in the event loop of its connection.

    Args:
        target: percent-encoded path and query.
        start: further query parameters until the first message, each after an `&`.

    Attributes:
        is_connected: whether a node is sending the events at the moment.
        prefix: start of the watched paths or keys, for messages.
    """

    prefix = ""

    def __init__(self, connection: ClusterConnection, target: str, start: str = "") -> None:
        self.is_connected = False
        self._connection = connection
        self._target = target
        self._start = start
        self._last_event_id: str | None = None
        self._process = os.getpid()
        self._changes: Backlog[_T] = Backlog()
        self._loan: Loan[_T, Any] | None = None  # of the latest read by a thread
        self._changed = asyncio.Event()
        self._last_message_at = 0.0
        self._closed = False
        self._task: asyncio.Task[None] | None = None

    @abstractmethod
    def _parse(self, kind: str, data: Any) -> list[_T]:
        """Return the changes in a message that has data."""

    async def next(self, timeout: float = math.inf) -> _T | None:
        """Wait for the next change and return it, or None after `close`.

        Args:
            timeout: seconds to wait.

        Raises:
            TimeoutError: no change has arrived in time. The watch stays open.
            RevisionForgotten: the cluster has discarded some of the changes after `since`.
            Unavailable: the watch could not be established within the retry timeout.
        """
        check_process(self._process)
        if not self._changes:
            await self._wait_for_change(timeout, waited=0)
        return self._changes.pop() if self._changes else None

    def take(self, is_wanted: Callable[[_T], bool] = lambda _: True) -> list[_T]:
        """Return the changes that have already arrived, up to the first that is not wanted."""
        return self._changes.take(is_wanted)

    async def lend(self, loan: Loan[_T, Any], timeout: float, *, waited: float) -> bool:
        """Wait like `next`, and fill a loan. Return False after `close` and the last change.

        Args:
            waited: seconds of the timeout that have already passed.
        """
        await self._wait_for_change(timeout, waited=waited)
        self._loan = loan
        self._changes.lend(loan)
        return bool(self._changes) or not self._closed

    async def _wait_for_change(self, timeout: float, *, waited: float) -> None:
        try:
            async with asyncio.timeout(None if timeout == math.inf else timeout - waited):
                while not (self._changes or self._closed):
                    await self._wait_for_message()
        except TimeoutError:
            text = f"the watch of {self.prefix!r} has reported no change for {timeout:g} s"
            raise TimeoutError(text) from None

    def open_task(self) -> asyncio.Task[None] | None:
        """Return the task that listens to a node, unless the watch or its client is closed."""
        return None if self._closed or self._connection.is_closed else self._task

    async def ready(self) -> None:
        """Wait until the watch is established or closed. Raises as `next`."""
        check_process(self._process)
        async with self._connection.deadlines.limit():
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
        until, has_failed = self._last_message_at + self._connection.retry_timeout, False
        while True:
            target, headers = self._target, dict[str, str]()
            # A reconnect resumes after the last event. The caller's start would repeat events.
            if self._last_event_id is not None:
                headers["Last-Event-ID"] = self._last_event_id
            else:
                target += self._start
            previous = self._last_message_at
            try:
                error: Exception = error_of(await self._request(target, headers))
            except (NoResponse, ClusterError, LimitReached) as failure:
                error = failure
            finally:
                self.is_connected = False
            # These four can pass, or be absent on another node. Any other error would recur.
            if not isinstance(error, ClusterError | LimitReached | SlowReader | NoResponse):
                raise error
            # This connection has delivered messages, so its end begins a new outage.
            if self._last_message_at != previous:
                self._last_message_at, backoff = now(), Backoff()
            if self._last_event_id is not None:
                until = math.inf  # once established, a watch outlasts any outage of the cluster
            elif isinstance(error, NoResponse) and not has_failed:
                until += min(now() - previous, OPEN_GRACE)  # retries count from the first failure
            has_failed = True
            if now() >= until:
                raise self._connection.final_error(error, unsure=False)
            await backoff.sleep(until, requested_delay(error))

    async def _request(self, target: str, headers: dict[str, str]) -> Response:
        """Run `ClusterConnection.listen`, within a time limit until the watch is established."""
        seconds = self._last_message_at + self._connection.retry_timeout + OPEN_GRACE - now()
        is_limited = self._last_event_id is None and seconds != math.inf
        opening = asyncio.timeout(seconds if is_limited else None)

        def on_message(response: Response) -> None:
            if opening.when() is not None and not opening.expired():
                opening.reschedule(None)
            self._on_message(response)

        try:
            async with opening:
                return await self._connection.listen(target, on_message, headers)
        except TimeoutError:
            raise NoResponse("no node accepted the watch in time", sent=True) from None

    def _on_message(self, response: Response) -> None:
        kind, self._last_event_id, data = (response.value[key] for key in ("event", "id", "data"))
        self._last_message_at, self.is_connected = now(), True
        if data is not None and (changes := self._parse(kind, data)):
            self._changes.add(changes, size_of(data))
            if self._loan is not None:  # the reader's next read then needs no visit to this loop
                self._changes.lend(self._loan)
        self._changed.set()
        is_full = len(self._changes) > MAX_BUFFERED or self._changes.size > MAX_BUFFERED_BYTES
        if is_full and self._task is not None:
            self._task.cancel()  # `next` resumes from the last event id

    async def close(self) -> None:
        """Stop the watch and wake its readers. In a forked child, it stays open for the parent."""
        if os.getpid() != self._process:
            return
        self._closed = True
        self._changed.set()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()


class WatchStream(EventSource[Change]):
    """One watch of the change feed.

    Args:
        prefix: start of the paths to watch.
        since: revision after which to start; None starts from now.
        exact: report only the path `prefix` itself, which must be of a resource with a name. Nodes
            select by prefix only, so they also send `elections/a10` for `elections/a1`.
    """

    def __init__(
        self, connection: ClusterConnection, prefix: str, since: int | None, *, exact: bool = False
    ) -> None:
        self.prefix = arguments.name("prefix", prefix)
        self._exact = exact
        target = f"/v1/watch?prefix={quote(self.prefix, safe='')}"
        super().__init__(connection, target, "" if since is None else f"&since={since}")

    def _parse(self, kind: str, data: Any) -> list[Change]:
        if kind == RESYNC:
            return [Change(data["revision"], RESYNC, self.prefix, self._own_state(data))]
        return [
            Change(data["revision"], event["kind"], event["path"], event["data"])
            for event in ([] if kind else data["events"])
            if not self._exact or event["path"] == self.prefix
        ]

    def _own_state(self, data: dict[str, Any]) -> dict[str, Any]:
        """Return the data of a resync without the resources that the watch does not report."""
        if not self._exact:
            return data
        kind, _, name = self.prefix.partition("/")
        found = [entry for entry in data["state"][kind] if entry["name"] == name]
        return {**data, "complete": data["complete"] or bool(found), "state": {kind: found}}
