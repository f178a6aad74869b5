"""This node's watches on the change feed.

A watch is only a position in the state machine's feed; nothing is buffered for a slow watcher. A
watch that has caught up waits under its prefix. Matching an event costs one lookup per distinct
prefix length, regardless of the number of watches. For a waiting watch, all events up to
`Watches.revision` have been matched.

Watches take turns reading small chunks, so that a thousand clients that reconnect with a long
backlog do not block the event loop.
"""

import asyncio
from collections import Counter, deque

from raftcoord.errors import NotReady, RevisionForgotten
from raftcoord.machine import Applied, Machine, shown
from raftcoord.machine.store.feed import Happened, path
from raftcoord.server.gateway.publishers import Publishers, too_many_watches

MAX_WATCHES = 1_024
RING_WATCH_FACTOR = 4
"""Watches of rings that a node allows per watch of the feed. They share their work, and 1,000
members with 1,000 readers need 3,000 of them."""
READ_PER_TURN = 64

Change = dict[str, object]
Changes = tuple[int, list[Change]]
"""A revision and its changes."""


class Watch:
    """One watcher's position in the feed.

    Attributes:
        seen: revision up to which all events have been delivered or filtered out.
    """

    __slots__ = ("_owner", "prefix", "seen")

    def __init__(self, owner: "Watches", prefix: str, seen: int) -> None:
        self._owner = owner
        self.prefix = prefix
        self.seen = seen

    async def next(self, seconds: float) -> list[Changes]:
        """Return the next changes under the prefix, or [] after `seconds` without any.

        Raises:
            RevisionForgotten: the feed has discarded events that this watch has not seen.
            NotReady: the node is stopping.
        """
        while True:
            await self._owner.wait_for_turn()
            self._owner.check_open()
            feed = self._owner.machine.feed
            if not feed.knows(self.seen):
                # The caller will read the whole state instead; charge a full turn's budget.
                self._owner.read += READ_PER_TURN
                raise forgotten(self.seen, feed.forgotten)
            groups = feed.after(self.seen, self.prefix)
            self._owner.read += len(groups)
            if groups:
                found = _visible_changes(groups)
                self.seen = groups[-1][0]
                if found:
                    return found
            elif not await self._owner.wait_for_events(self, seconds):
                return []

    def close(self) -> None:
        """Unregister the watch."""
        self._owner.remove(self)


def _visible_changes(groups: list[Happened]) -> list[Changes]:
    found: list[Changes] = []
    for revision, events in groups:
        changes = [change for event in events if (change := shown(event)) is not None]
        if changes:
            found.append((revision, changes))
    return found


class Watches:
    """All watches of this node.

    Attributes:
        revision: last revision that was matched against the waiting watches.
        publishers: the watches of rings, which have their own limit.
        read: approximate number of revisions read in this event-loop iteration.
    """

    def __init__(self, machine: Machine, limit: int = MAX_WATCHES) -> None:
        self.machine = machine
        self.revision = machine.revision
        self.publishers = Publishers(RING_WATCH_FACTOR * limit)
        self._limit = limit
        self._closed = False
        self._open: dict[Watch, None] = {}
        self._lengths: Counter[int] = Counter()
        self._waiting: dict[str, dict[Watch, asyncio.Future[None]]] = {}
        self.read = 0
        self._queue: deque[asyncio.Future[None]] = deque()
        self._scheduled = False

    def __len__(self) -> int:
        return len(self._open) + len(self.publishers)

    def open(self, prefix: str, since: int) -> Watch:
        """Open a watch for changes under `prefix` after the already applied revision `since`.

        Raises:
            Overloaded: too many watches are open.
            RevisionForgotten: the feed has discarded events after `since`.
        """
        self.check_open()
        feed = self.machine.feed
        if not feed.knows(since):
            raise forgotten(since, feed.forgotten)
        if len(self._open) >= self._limit:
            raise too_many_watches()
        watch = Watch(self, prefix, since)
        self._open[watch] = None
        self._lengths[len(prefix)] += 1
        return watch

    def remove(self, watch: Watch) -> None:
        """Unregister a watch."""
        if watch in self._open:
            del self._open[watch]
            self._lengths[len(watch.prefix)] -= 1
            if not self._lengths[len(watch.prefix)]:
                del self._lengths[len(watch.prefix)]

    async def wait_for_turn(self) -> None:
        """Wait until a watch may read; immediate unless this iteration's budget is used up."""
        loop, is_new = asyncio.get_running_loop(), True
        while (is_new and self._queue) or self.read >= READ_PER_TURN:
            future: asyncio.Future[None] = loop.create_future()
            # A watch that was woken but found the budget used up stays at the front.
            (self._queue.append if is_new else self._queue.appendleft)(future)
            if not self._scheduled:
                self._scheduled = True
                loop.call_soon(self._wake_queued)
            await future
            is_new = False

    def _wake_queued(self) -> None:
        """Reset the budget and wake the next watches in the queue."""
        self.read = 0
        for _ in range(min(len(self._queue), READ_PER_TURN)):
            future = self._queue.popleft()
            if not future.done():
                future.set_result(None)
        self._scheduled = bool(self._queue)
        if self._scheduled:
            asyncio.get_running_loop().call_soon(self._wake_queued)

    def check_open(self) -> None:
        """Raise NotReady if the node is stopping."""
        if self._closed:
            raise _stopping()

    async def wait_for_events(self, watch: Watch, seconds: float) -> bool:
        """Wait for new events for a watch that has caught up. Return False on timeout."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(watch.prefix, {})[watch] = future
        try:
            async with asyncio.timeout(seconds):
                await future
        except TimeoutError:
            if not future.cancelled():  # woken at the moment of the timeout
                return True
            watch.seen = max(watch.seen, self.revision)
            return False
        finally:
            self._forget(watch)
        return True

    def _forget(self, watch: Watch) -> None:
        waiting = self._waiting.get(watch.prefix)
        if waiting is not None:
            waiting.pop(watch, None)
            if not waiting:
                del self._waiting[watch.prefix]

    def applied(self, revision: int, applied: Applied) -> None:
        """Wake the watches that match the events of an entry, which led to `revision`."""
        if self._waiting or self.publishers:
            for event in applied.events:
                at = path(event)
                if at is not None:
                    self.publishers.changed(at)
                    for length in self._lengths:
                        self._wake(self._waiting.pop(at[:length], None), applied.revision - 1)
        self.revision = revision

    def snapshot_installed(self, revision: int) -> None:
        """Wake all watches after a snapshot moved the state to `revision`."""
        for prefix in list(self._waiting):
            self._wake(self._waiting.pop(prefix), self.revision)
        self.publishers.all_changed()
        self.revision = revision

    def _wake(self, waiting: dict[Watch, asyncio.Future[None]] | None, seen: int) -> None:
        for watch, future in (waiting or {}).items():
            watch.seen = max(watch.seen, seen)
            if not future.done():
                future.set_result(None)

    def close(self) -> None:
        """End all watches because the node is stopping."""
        self._closed = True
        self.publishers.end(_stopping())
        self.snapshot_installed(self.revision)


def _stopping() -> NotReady:
    return NotReady("this node is stopping; watch at another node", reason="stopping")


def forgotten(since: int, oldest: int) -> RevisionForgotten:
    """Return the error for a watch that cannot resume after `since`."""
    return RevisionForgotten(
        f"some events after revision {since} were discarded; read the state and watch from its"
        " revision",
        revision=since,
        oldest=oldest,
    )
