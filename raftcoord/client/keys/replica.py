"""Local copy of the keys with a prefix: a list at a watch's first version, then its changes.

The background thread updates the copy. The program's callback pulls the changes from a backlog, so
a slow callback delays neither the copy nor the renewal of leases.
"""

from __future__ import annotations

import asyncio
import logging
import math
import threading
from collections import deque
from contextlib import nullcontext
from operator import attrgetter

from raftcoord.client.errors import Misused
from raftcoord.client.keys.events import CURRENT, START, KeyEvent, KeyEvents
from raftcoord.client.keys.store import Fields, read_pages
from raftcoord.client.keys.values import KeyChange, change_of, parse_integer
from raftcoord.client.options import Duration
from raftcoord.client.runtime.background import Background
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.retries import Backoff, requested_delay
from raftcoord.client.watches import RESYNC, size_of
from raftcoord.errors import ClusterError, RaftcoordError, RevisionForgotten, UnknownVersion
from raftcoord.shared import arguments

STALE_AFTER = 5.0
"""Seconds without a confirmation after which a copy is stale. Nodes send one every 2 s."""
MAX_BACKLOG, MAX_BACKLOG_BYTES = 1_000, 16 << 20
"""Number and size of the commits that may wait for the callback. More are merged into the last
change of each key."""
_log = logging.getLogger("raftcoord.client")


class Replica:
    """The copy and its watch. Coroutines run in the background thread; any thread may read.

    Args:
        background: the thread that uses `connection`.
        has_callback: whether to keep changes for `next_changes`.

    Attributes:
        latest: the last write of each key. Read it under `lock`.
        version: version of the store that `latest` shows.
        confirmed_at: last time at which the copy was known to be current (`clock.now`).
        is_closed: whether updates and callbacks have stopped for good.
    """

    def __init__(
        self,
        background: Background,
        connection: ClusterConnection,
        prefix: str,
        *,
        has_callback: bool,
    ) -> None:
        self.background = background
        self.prefix = prefix
        self.lock = threading.RLock()  # a signal handler may read too
        self.latest: dict[str, KeyChange] = {}
        self.version = 0
        self.confirmed_at = -math.inf
        self.is_closed = False
        self._connection = connection
        self._has_callback = has_callback
        self._backlog: deque[tuple[list[KeyChange], int]] = deque()  # commits with their bytes
        self._backlog_bytes = 0
        self._applying: KeyEvent | None = None
        self._confirmed_by: KeyEvents | None = None
        self._updated = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def is_stale(self) -> bool:
        """See `BaseMirror.is_stale`."""
        source = self._confirmed_by
        if self.is_closed or source is None or not source.is_connected:
            return True
        return now() - self.confirmed_at > STALE_AFTER

    @property
    def _was_complete(self) -> bool:
        return self.confirmed_at > -math.inf

    async def open(self) -> None:
        """Start following, and wait until the copy is complete. Raises as a read does."""
        task = self._start()
        try:
            while not self._was_complete:
                if task.done() and not task.cancelled():
                    task.result()
                await self._next_update()
        except BaseException:
            task.cancel()
            raise

    def _start(self) -> asyncio.Task[None]:
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run())
            self._task.add_done_callback(self._on_stopped)
        return self._task

    def open_task(self) -> asyncio.Task[None] | None:
        """Return the task that updates the copy, unless the client is closed."""
        return None if self._connection.is_closed else self._task

    def inherit(self, parent: Replica) -> None:
        """Take over the contents of a parent process, without its lock, which may stay held."""
        self.latest, self.version = parent.latest.copy(), parent.version
        self.confirmed_at = parent.confirmed_at
        self._backlog = parent._backlog.copy()
        self._backlog_bytes = sum(size for _, size in self._backlog)
        if parent._applying is not None:  # the fork came in the middle of a commit
            self._apply(parent._applying)

    async def resume(self) -> None:
        """Start following after `inherit`, and wait briefly until the copy is current."""
        if not self.is_closed:
            self._start()
        try:
            async with asyncio.timeout(min(self._connection.retry_timeout, STALE_AFTER)):
                while self._confirmed_by is None:
                    await self._next_update()
        except TimeoutError:
            _log.warning("the mirror of %r is stale after a fork, retrying", self.prefix)

    async def _run(self) -> None:
        backoff, until = Backoff(), math.inf
        while True:
            confirmed_at = self.confirmed_at
            try:
                await self._follow()
            except RaftcoordError as error:
                # As for any request, `retry_timeout` counts from the first failure.
                until = min(until, now() + self._connection.retry_timeout)
                has_moved_on = isinstance(error, RevisionForgotten | UnknownVersion)
                may_retry = self._was_complete or (has_moved_on and now() < until)
                if not may_retry or error.fields.get("reason") == "closed":
                    raise
                if self.confirmed_at != confirmed_at:  # once for each outage
                    _log.warning("the mirror of %r is stale, retrying: %s", self.prefix, error)
                    backoff = Backoff()
                await backoff.sleep(math.inf, requested_delay(error))

    async def _follow(self) -> None:
        """Apply the messages of a new watch, which resumes by itself after a lost connection."""
        async with KeyEvents(self._connection, self.prefix, None) as source:
            is_listed = False
            while (event := await self._next_event(source)) is not None:
                if event.kind in (START, RESYNC):
                    self._confirmed_by = None
                if event.kind == RESYNC or not is_listed:
                    event, is_listed = await self._difference(event), True
                self._apply(event)
                if event.kind == CURRENT:
                    self._confirmed_by, self.confirmed_at = source, event.arrived
                self._wake()

    async def _next_event(self, source: KeyEvents) -> KeyEvent | None:
        """Wait for a message; within `request_timeout` while `open` is waiting for the copy."""
        if self._was_complete:
            return await source.next()
        async with self._connection.deadlines.limit():
            return await source.next()

    async def _difference(self, event: KeyEvent) -> KeyEvent:
        """Return the event with the changes that turn the copy into the keys at its version."""
        listed: dict[str, KeyChange] = {}

        def add(page: list[Fields]) -> None:
            for fields in page:
                listed[fields["key"]] = change_of(fields)

        # While `open` is waiting, each page has the deadline of any request.
        async with self._connection.deadlines.exempt() if self._was_complete else nullcontext():
            await read_pages(self._connection, self.prefix, event.version, add)
        written = [change for key, change in listed.items() if self.latest.get(key) != change]
        gone = [key for key in self.latest if key not in listed]
        deleted = [KeyChange(key, None, event.version, deleted=True) for key in gone]
        return event._replace(changes=sorted(written, key=attrgetter("version")) + deleted)

    def _apply(self, event: KeyEvent) -> None:
        self._applying = event
        with self.lock:
            for change in event.changes:
                if change.deleted:
                    self.latest.pop(change.key, None)
                else:
                    self.latest[change.key] = change
            self.version = event.version
        if event.changes and self._has_callback and self._was_complete:
            self._add_to_backlog(event.changes)
        self._applying = None

    def _add_to_backlog(self, changes: list[KeyChange]) -> None:
        size = size_of(changes)
        is_full = self._backlog_bytes > MAX_BACKLOG_BYTES or len(self._backlog) >= MAX_BACKLOG
        self._backlog.append((changes, size))
        self._backlog_bytes += size
        if is_full:
            merged = {change.key: change for commit, _ in self._backlog for change in commit}
            # The merged changes count as no bytes, because `latest` holds the same values.
            self._backlog = deque([(sorted(merged.values(), key=attrgetter("version")), 0)])
            self._backlog_bytes = 0

    def _wake(self) -> None:
        self._updated.set()
        self._updated.clear()

    async def _next_update(self) -> None:
        """Wait for the next message or for the end. Raises Misused if that has come."""
        if self.is_closed:
            raise Misused("the mirror or its client is closed", reason="closed")
        await self._updated.wait()

    async def next_changes(self) -> list[KeyChange]:
        """Wait for the changes that the callback gets next. Raises Misused after `close`."""
        while self.is_closed or not self._backlog:
            await self._next_update()
        changes, size = self._backlog.popleft()
        self._backlog_bytes -= size
        return changes

    async def wait_for(self, version: int | None, timeout: Duration | None) -> None:
        """See `Mirror.wait_for`."""
        seconds = self._connection.retry_timeout
        if timeout is not None:
            seconds = arguments.seconds("timeout", timeout, high=math.inf)
        try:
            async with asyncio.timeout(None if seconds == math.inf else seconds):
                wanted = await self._last_change() if version is None else version
                while self.version < parse_integer("version", wanted):
                    await self._next_update()
        except TimeoutError:
            text = f"the mirror of {self.prefix!r} is still at version {self.version}"
            raise TimeoutError(f"{text} after {seconds:g} s") from None

    async def _last_change(self) -> int:
        """Return a version that includes all changes of the prefix until now.

        The store's version would do, but if it is due to another prefix, the copy only learns of
        it with the next confirmation. A second watch is confirmed at once.
        """
        while True:
            version = self.version
            try:
                async with KeyEvents(self._connection, self.prefix, version) as probe:
                    while (event := await probe.next()) is not None and event.kind != CURRENT:
                        version = event.version
                return version
            except (RevisionForgotten, UnknownVersion, ClusterError):
                await self._next_update()  # the copy has to reconnect or list the keys again

    def _on_stopped(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None and not isinstance(error, RaftcoordError):
            _log.error("the mirror of %r has stopped", self.prefix, exc_info=error)
        self.is_closed = True
        # The task's traceback refers to this object. In that cycle, all values would stay in memory
        # until the collector's next full pass.
        self._task = None
        self._wake()

    async def close(self) -> None:
        """Stop the watch."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
