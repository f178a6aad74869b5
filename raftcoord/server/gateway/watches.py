"""Who watches at this node, and how far each of them has seen the change feed.

A watch is a place in the machine's feed, and nothing else: what a slow watcher has not read yet is
not kept for it anywhere. One that has seen all waits under its prefix. An event finds those who
wait for it by the beginnings of its path, one look for each length of a prefix, however many watch.

While a watch waits, everything up to `Watches.revision` has been looked at for it.

Watches read in turns, a little each: a thousand that come back at once, with a long way to go
through the feed, must not stop the loop.
"""

import asyncio
from collections import Counter, deque

from raftcoord.errors import NotReady, Overloaded, RevisionForgotten
from raftcoord.machine import Applied, Machine, shown
from raftcoord.machine.store.feed import Happened, path

MAX_WATCHES = 1_024
READ_PER_TURN = 64

Change = dict[str, object]
Changes = tuple[int, list[Change]]
"""A revision and what happened there."""


class Watch:
    """One watcher's place. seen: the revision up to which everything was given or left out."""

    __slots__ = ("_owner", "prefix", "seen")

    def __init__(self, owner: "Watches", prefix: str, seen: int) -> None:
        self._owner = owner
        self.prefix = prefix
        self.seen = seen

    async def next(self, seconds: float) -> list[Changes]:
        """What came next under the prefix; nothing after so many seconds in which nothing came.

        Raises:
            RevisionForgotten: some of it is not kept any more. NotReady: this node stops.
        """
        while True:
            await self._owner.turn()
            self._owner.check_open()
            feed = self._owner.machine.feed
            if not feed.knows(self.seen):
                # The state is read then: as much as anybody may in one turn.
                self._owner.read += READ_PER_TURN
                raise forgotten(self.seen, feed.forgotten)
            groups = feed.after(self.seen, self.prefix)
            self._owner.read += len(groups)
            if groups:
                found = _told(groups)
                self.seen = groups[-1][0]
                if found:
                    return found
            elif not await self._owner.news(self, seconds):
                return []

    def close(self) -> None:
        """Nobody watches here any more."""
        self._owner.remove(self)


def _told(groups: list[Happened]) -> list[Changes]:
    found: list[Changes] = []
    for revision, events in groups:
        changes = [change for event in events if (change := shown(event)) is not None]
        if changes:
            found.append((revision, changes))
    return found


class Watches:
    """All watches of this node.

    Attributes:
        revision: the last one that was looked at for those who wait.
        read: how many revisions were read in about this turn of the loop.
    """

    def __init__(self, machine: Machine, limit: int = MAX_WATCHES) -> None:
        self.machine = machine
        self.revision = machine.revision
        self._limit = limit
        self._closed = False
        self._open: dict[Watch, None] = {}
        self._lengths: Counter[int] = Counter()
        self._waiting: dict[str, dict[Watch, asyncio.Future[None]]] = {}
        self.read = 0
        self._line: deque[asyncio.Future[None]] = deque()
        self._calling = False

    def __len__(self) -> int:
        return len(self._open)

    def open(self, prefix: str, since: int) -> Watch:
        """Watch what begins with the prefix, from behind a revision that this node has.

        Raises:
            Overloaded: too many watch here. RevisionForgotten: not all since then is kept.
        """
        self.check_open()
        feed = self.machine.feed
        if not feed.knows(since):
            raise forgotten(since, feed.forgotten)
        if len(self._open) >= self._limit:
            raise Overloaded("too many watch at this node; ask another", retry_after=5)
        watch = Watch(self, prefix, since)
        self._open[watch] = None
        self._lengths[len(prefix)] += 1
        return watch

    def remove(self, watch: Watch) -> None:
        """This one is over."""
        if watch in self._open:
            del self._open[watch]
            self._lengths[len(watch.prefix)] -= 1
            if not self._lengths[len(watch.prefix)]:
                del self._lengths[len(watch.prefix)]

    async def turn(self) -> None:
        """Return when a watch may read a little: at once, or in line where much was read in this
        turn of the loop."""
        loop, came = asyncio.get_running_loop(), True
        while (came and self._line) or self.read >= READ_PER_TURN:
            future: asyncio.Future[None] = loop.create_future()
            # Who was called, and found that others had read enough, is among the next.
            (self._line.append if came else self._line.appendleft)(future)
            if not self._calling:
                self._calling = True
                loop.call_soon(self._call)
            await future
            came = False

    def _call(self) -> None:
        """The loop had its turn: call the next in line."""
        self.read = 0
        for _ in range(min(len(self._line), READ_PER_TURN)):
            future = self._line.popleft()
            if not future.done():
                future.set_result(None)
        self._calling = bool(self._line)
        if self._calling:
            asyncio.get_running_loop().call_soon(self._call)

    def check_open(self) -> None:
        """Raise NotReady where this node stops."""
        if self._closed:
            raise NotReady("this node stops; watch at another", reason="stopping")

    async def news(self, watch: Watch, seconds: float) -> bool:
        """Wait until there is something to read for a watch that has read all; False: there is
        not, after so many seconds."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(watch.prefix, {})[watch] = future
        try:
            async with asyncio.timeout(seconds):
                await future
        except TimeoutError:
            if not future.cancelled():  # it was told in the very moment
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
        """An entry was applied, after which the state is at this revision."""
        if self._waiting:
            for event in applied.events:
                at = path(event)
                if at is not None:
                    for length in self._lengths:
                        self._wake(self._waiting.pop(at[:length], None), applied.revision - 1)
        self.revision = revision

    def passed_over(self, revision: int) -> None:
        """A snapshot took the state to this revision: all look at what it brought."""
        for prefix in list(self._waiting):
            self._wake(self._waiting.pop(prefix), self.revision)
        self.revision = revision

    def _wake(self, waiting: dict[Watch, asyncio.Future[None]] | None, seen: int) -> None:
        for watch, future in (waiting or {}).items():
            watch.seen = max(watch.seen, seen)
            if not future.done():
                future.set_result(None)

    def close(self) -> None:
        """This node stops: tell all who watch."""
        self._closed = True
        self.passed_over(self.revision)


def forgotten(since: int, oldest: int) -> RevisionForgotten:
    """The refusal to go on behind a revision."""
    return RevisionForgotten(
        f"what happened after revision {since} is not all kept; read the state, and watch from its"
        " revision",
        revision=since,
        oldest=oldest,
    )
