"""The part that all watches of a history share: their limit, their turns and their waiting.

A watch is only a position in a history of the state machine; nothing is buffered for a slow
watcher. A watch that has caught up waits under its prefix. Matching a change costs one lookup per
distinct prefix length, regardless of the number of watches. For a waiting watch, all changes up to
`Watchers.revision` have been matched.

Watches take turns reading small chunks, so that a thousand clients that reconnect with a long
backlog do not block the event loop.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from raftcoord.errors import NotReady
from raftcoord.server.flow.pacing import Pacer
from raftcoord.server.flow.shared_limit import SharedLimit
from raftcoord.server.gateway.watches.publishers import too_many_watches

_T = TypeVar("_T")


class Cursor(ABC, Generic[_T]):
    """One watcher's position in a history of `_T`.

    Attributes:
        seen: revision up to which all changes have been delivered or filtered out.
    """

    __slots__ = ("_owner", "prefix", "seen")

    def __init__(self, owner: "Watchers", prefix: str, seen: int) -> None:
        self._owner = owner
        self.prefix = prefix
        self.seen = seen

    @property
    def reached(self) -> int:
        """The same as `seen`, but also up to date while the watch waits."""
        owner = self._owner
        return max(self.seen, owner.revision) if owner.is_waiting(self) else self.seen

    @abstractmethod
    def _read(self) -> list[_T] | None:
        """Advance a little. Return None if nothing is left to read."""

    async def next(self, seconds: float) -> list[_T]:
        """Return the next changes, or [] after `seconds` without any.

        Raises:
            RevisionForgotten: the history has discarded changes that this watch has not seen.
            NotReady: the node is stopping.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + seconds
        while True:
            await self._owner.pacer.next_turn()
            self._owner.check_open()
            found = self._read()
            if found:
                return found
            if found is None and not await self._owner.wait_for_events(self, deadline - now()):
                return []

    def close(self) -> None:
        """Unregister the watch."""
        self._owner.remove(self)


class Watchers:
    """This node's watches of one history.

    Attributes:
        places: those of the open watches.
        revision: last revision that was matched against the waiting watches.
    """

    def __init__(self, revision: int, limit: int, now: Callable[[], float]) -> None:
        self.revision = revision
        self.places = SharedLimit(limit)
        self._closed = False
        self._open: dict[Cursor[Any], str] = {}  # each with its identity
        self._lengths: Counter[int] = Counter()
        self._waiting: dict[str, dict[Cursor[Any], asyncio.Future[None]]] = {}
        self.pacer = Pacer(now)

    def __len__(self) -> int:
        return len(self._open)

    def _add(self, watch: Cursor[Any], identity: str) -> None:
        """Register a watch. Raises Overloaded if too many are open."""
        if not self.places.take(identity):
            raise too_many_watches()
        self._open[watch] = identity
        self._lengths[len(watch.prefix)] += 1

    def remove(self, watch: Cursor[Any]) -> None:
        """Unregister a watch. Its cancelled reader may still be waiting."""
        self._forget(watch)
        if watch in self._open:
            self.places.release(self._open.pop(watch))
            self._lengths[len(watch.prefix)] -= 1
            if not self._lengths[len(watch.prefix)]:
                del self._lengths[len(watch.prefix)]

    def check_open(self) -> None:
        """Raise NotReady if the node is stopping."""
        if self._closed:
            raise stopping()

    async def wait_for_events(self, watch: Cursor[Any], seconds: float) -> bool:
        """Wait for new events for a watch that has caught up. Return False on timeout."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(watch.prefix, {})[watch] = future
        try:
            async with asyncio.timeout(seconds):
                await future
        except TimeoutError:
            # A change may have arrived after the timeout, which had cancelled the future by then.
            if not self.is_waiting(watch):
                return True
            watch.seen = max(watch.seen, self.revision)
            return False
        finally:
            self._forget(watch)
        return True

    def is_waiting(self, watch: Cursor[Any]) -> bool:
        """Return whether a watch has caught up, and no change has woken it since."""
        return watch in self._waiting.get(watch.prefix, ())

    def _forget(self, watch: Cursor[Any]) -> None:
        waiting = self._waiting.get(watch.prefix)
        if waiting is not None:
            waiting.pop(watch, None)
            if not waiting:
                del self._waiting[watch.prefix]

    def _changed(self, path: str, seen: int) -> None:
        """Wake the watches of a path that has changed after the revision `seen`."""
        for length in self._lengths:
            self._wake(self._waiting.pop(path[:length], None), seen)

    def _all_changed(self, revision: int) -> None:
        """Wake all watches, because the changes up to `revision` cannot be matched."""
        for prefix in list(self._waiting):
            self._wake(self._waiting.pop(prefix), self.revision)
        self.revision = revision

    def _wake(self, waiting: dict[Cursor[Any], asyncio.Future[None]] | None, seen: int) -> None:
        for watch, future in (waiting or {}).items():
            watch.seen = max(watch.seen, seen)
            self.pacer.wake_later(future)  # even waking thousands of tasks would stall the node

    def close(self) -> None:
        """End all watches because the node is stopping."""
        self._closed = True
        self._all_changed(self.revision)


def stopping() -> NotReady:
    """Return the error that ends the watches of a node that is stopping."""
    return NotReady("this node is stopping; watch at another node", reason="stopping")
