"""Watches that are sent a state, and then its changes: one computation for all of them.

A publisher works in rounds. Each round compares the state with that of the previous round, so
changes that come faster than the rounds share one message. The more a round has cost, the longer
the pause after it. A burst of changes thus takes a bounded share of the node's time.

Nothing is queued for a slow subscriber. If it has not taken one message when the next is due, it
gets the whole state instead.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from copy import copy
from functools import partial
from typing import Any, NamedTuple, Protocol

from raftcoord.errors import NoLeader, NotReady, Overloaded, RaftcoordError
from raftcoord.server.flow.shared_limit import SharedLimit

PAUSE_PER_MESSAGE = 0.0005
"""Seconds of pause for each message of a round, which is much longer than sending it."""
PAUSE_PER_SECOND = 4
"""Seconds of pause for each second that a round took to compute its messages."""
MAX_PAUSE = 0.5
IDLE_CHECK = 3.0
"""Seconds without a change after which a publisher checks that its node is not cut off."""

_log = logging.getLogger("raftcoord.reading")


class Round(NamedTuple):
    """The messages of one round, by the keys of their subscribers.

    Attributes:
        changes: the differences from the previous round; no entry if there are none.
        wholes: the whole states that were asked for.
    """

    changes: Mapping[str, Any]
    wholes: Mapping[str, Any]


class Topic(Protocol):
    """A part of the state, with one view for each key."""

    async def advance(self, following: Collection[str], starting: Collection[str]) -> Round:
        """Read the current state, and return the messages for it.

        Args:
            following: keys of the subscribers that have the state of the previous round.
            starting: keys of the subscribers that need the whole state.
        """

    async def confirm(self) -> None:
        """Raise NoLeader if this node is cut off, so that its silence means nothing."""


class Subscriber:
    """One watch of a topic.

    Attributes:
        is_following: whether it has been given every message since a whole state.
        is_starting: whether it is waiting for a whole state.
    """

    def __init__(self, publisher: "_Publisher", key: str) -> None:
        self.key = key
        self.is_following = self.is_starting = False
        self._publisher = publisher
        self._message: Any = None
        self._error: RaftcoordError | None = None
        self._woken = asyncio.Event()

    async def next(self, seconds: float) -> Any:
        """Return the next message, or None after `seconds` without one.

        Raises NotReady if the node is stopping, NoLeader if it is cut off.
        """
        if self._message is None and self._error is None:
            if not self.is_following and not self.is_starting:
                self.is_starting = True
                self._publisher.wake()
            self._woken.clear()
            timer = asyncio.get_running_loop().call_later(seconds, self._woken.set)
            try:
                await self._woken.wait()
            finally:
                timer.cancel()
        if self._error is not None:
            raise copy(self._error)
        message, self._message = self._message, None
        return message

    def give_whole(self, message: Any) -> None:
        """Hand over a whole state."""
        self._message, self.is_following, self.is_starting = message, True, False
        self._woken.set()

    def give_change(self, message: Any) -> None:
        """Hand over a difference, or drop it with the previous message if that is still there."""
        if self._message is None:
            self._message = message
            self._woken.set()
        else:
            self._message, self.is_following = None, False

    def end(self, error: RaftcoordError) -> None:
        """Make `next` raise an error."""
        self._error = error
        self._woken.set()

    def close(self) -> None:
        """Unregister the subscriber."""
        self._publisher.remove(self)


class _Publisher:
    """The subscribers of one topic, each with its identity, and the task that serves them."""

    def __init__(self, topic: Topic, on_removed: Callable[[str], None]) -> None:
        self.subscribers: dict[Subscriber, str] = {}
        self._topic = topic
        self._on_removed = on_removed
        self._due = asyncio.Event()
        self._task = asyncio.get_running_loop().create_task(self._run())

    def wake(self) -> None:
        """Ask for another round."""
        self._due.set()

    def remove(self, subscriber: Subscriber) -> None:
        """Unregister a subscriber, and stop after the last one."""
        if subscriber in self.subscribers:
            self._on_removed(self.subscribers.pop(subscriber))
            if not self.subscribers:
                self._task.cancel()

    def end(self, error: RaftcoordError) -> None:
        """End all watches with an error."""
        for subscriber in list(self.subscribers):
            subscriber.end(error)
            self.remove(subscriber)

    async def _run(self) -> None:
        now = asyncio.get_running_loop().time
        try:
            while True:
                await self._wait_until_due()
                began = now()
                sent = await self._publish()
                pause = (now() - began) * PAUSE_PER_SECOND + sent * PAUSE_PER_MESSAGE
                await asyncio.sleep(min(pause, MAX_PAUSE))
        except (NoLeader, NotReady) as error:
            self.end(error)
        except Exception:  # noqa: BLE001  # without this task, the watches would only look idle
            _log.exception("a publisher failed")
            self.end(NotReady("this watch failed; watch at another node", reason="failed"))

    async def _wait_until_due(self) -> None:
        while not self._due.is_set():
            try:
                async with asyncio.timeout(IDLE_CHECK):
                    await self._due.wait()
            except TimeoutError:
                await self._topic.confirm()
        self._due.clear()

    async def _publish(self) -> int:
        """Run one round, and return the number of its messages."""
        # Later subscribers wait for the next round: this one's state may precede their barrier.
        starting = [each for each in self.subscribers if each.is_starting]
        following = [each for each in self.subscribers if each.is_following]
        changes, wholes = await self._topic.advance(
            {each.key: None for each in following}, {each.key: None for each in starting}
        )
        affected = [each for each in following if each.key in changes]
        for subscriber in affected:
            subscriber.give_change(changes[subscriber.key])
        for subscriber in starting:
            subscriber.give_whole(wholes[subscriber.key])
        return len(affected) + len(starting)


class Publishers:
    """All publishers of this node.

    Args:
        limit: limit of the subscribers' `places`.
    """

    def __init__(self, limit: int) -> None:
        self.places = SharedLimit(limit)
        self._by_path: dict[str, dict[type[Topic], _Publisher]] = {}

    def subscribe(self, path: str, topic: Topic, key: str, identity: str) -> Subscriber:
        """Add a subscriber. Its first message reflects a state that is read after this call.

        Args:
            path: the resource whose events change the topic, such as `rings/cache`.
            topic: used only if the path has no publisher for a topic of this type yet.

        Raises Overloaded.
        """
        if not self.places.take(identity):
            raise too_many_watches()
        publishers, kind = self._by_path.setdefault(path, {}), type(topic)
        if kind not in publishers:
            publishers[kind] = _Publisher(topic, partial(self._removed, path, kind))
        subscriber = Subscriber(publishers[kind], key)
        publishers[kind].subscribers[subscriber] = identity
        return subscriber

    def _removed(self, path: str, kind: type[Topic], identity: str) -> None:
        self.places.release(identity)
        publishers = self._by_path[path]
        if not publishers[kind].subscribers:
            del publishers[kind]
        if not publishers:
            del self._by_path[path]

    def changed(self, path: str) -> None:
        """Wake the publishers of a resource."""
        if path in self._by_path:
            for publisher in self._by_path[path].values():
                publisher.wake()

    def all_changed(self) -> None:
        """Wake all publishers."""
        for path in self._by_path:
            self.changed(path)

    def end(self, error: RaftcoordError) -> None:
        """End all watches with an error."""
        for publishers in list(self._by_path.values()):
            for publisher in list(publishers.values()):
                publisher.end(error)


def too_many_watches() -> Overloaded:
    """Return the error for a watch above this node's limit."""
    return Overloaded("too many watches at this node; try another node", retry_after=5)
