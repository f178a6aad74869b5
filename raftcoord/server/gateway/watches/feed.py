"""This node's watches on the change feed; `cursors` describes how they wait and read."""

from collections.abc import Callable
from time import monotonic

from raftcoord.errors import RevisionForgotten
from raftcoord.machine import Applied, Event, Machine, shown
from raftcoord.machine.store.feed import Happened, path
from raftcoord.server.gateway.watches.cursors import Cursor, Watchers, stopping
from raftcoord.server.gateway.watches.keys import KeyWatches
from raftcoord.server.gateway.watches.publishers import Publishers

MAX_WATCHES = 1_024
MAX_KEY_WATCHES = 6_144
"""Default for keys. One etcd client can have thousands, and a restart moves all to another node."""
RING_WATCH_FACTOR = 4
"""Watches of rings that a node allows per watch of the feed. They share their work, and 1,000
members with 1,000 readers need 3,000 of them."""

Change = dict[str, object]
Changes = tuple[int, list[Change]]
"""A revision and its changes."""


class Watch(Cursor[Changes]):
    """One watcher's position in the feed.

    Attributes:
        may_read: returns whether the watcher may see an event under its prefix.
    """

    __slots__ = ("may_read",)
    _owner: "Watches"

    def __init__(self, owner: "Watches", prefix: str, seen: int) -> None:
        super().__init__(owner, prefix, seen)
        self.may_read: Callable[[Event], bool] = lambda event: True

    def _read(self) -> list[Changes] | None:
        feed = self._owner.machine.feed
        if not feed.knows(self.seen):
            raise forgotten(self.seen, feed.forgotten)
        groups = feed.after(self.seen, self.prefix)
        if not groups:
            return None
        self.seen = groups[-1][0]
        return _visible_changes(groups, self.may_read)


def _visible_changes(groups: list[Happened], may_read: Callable[[Event], bool]) -> list[Changes]:
    found: list[Changes] = []
    for revision, events in groups:
        changes = [
            change for event in filter(may_read, events) if (change := shown(event)) is not None
        ]
        if changes:
            found.append((revision, changes))
    return found


class Watches(Watchers):
    """All watches of this node.

    Args:
        limit: the setting `limits.watches`; None if it is not set.
        now: see `Pacer`.

    Attributes:
        publishers: the watches of rings, which have their own limit.
        of_keys: the watches of keys, which also have their own limit.
    """

    def __init__(
        self, machine: Machine, limit: int | None = None, now: Callable[[], float] = monotonic
    ) -> None:
        of_events, of_keys = (MAX_WATCHES, MAX_KEY_WATCHES) if limit is None else (limit, limit)
        super().__init__(machine.revision, of_events, now)
        self.machine = machine
        self.publishers = Publishers(RING_WATCH_FACTOR * of_events)
        self.of_keys = KeyWatches(machine, of_keys, now)

    def __len__(self) -> int:
        return self.places.used + self.publishers.places.used + self.of_keys.places.used

    def open(self, prefix: str, since: int, identity: str) -> Watch:
        """Open a watch for changes under `prefix` after the already applied revision `since`.

        Raises:
            Overloaded: too many watches are open.
            RevisionForgotten: the feed has discarded events after `since`.
        """
        self.check_open()
        feed = self.machine.feed
        if not feed.knows(since):
            raise forgotten(since, feed.forgotten)
        watch = Watch(self, prefix, since)
        self._add(watch, identity)
        return watch

    def applied(self, revision: int, applied: Applied) -> None:
        """Wake the watches that match the events of an entry, which led to `revision`."""
        if self._waiting or self.publishers.places.used:
            for event in applied.events:
                at = path(event)
                if at is not None:
                    self.publishers.changed(at)
                    self._changed(at, applied.revision - 1)
        self.revision = revision
        if self.of_keys.places.used:
            self.of_keys.catch_up()

    def snapshot_installed(self, revision: int) -> None:
        """Wake all watches after a snapshot moved the state to `revision`."""
        self._all_changed(revision)
        self.publishers.all_changed()
        self.of_keys.catch_up()

    def close(self) -> None:
        """End all watches because the node is stopping."""
        super().close()
        self.publishers.end(stopping())
        self.of_keys.close()


def forgotten(since: int, oldest: int) -> RevisionForgotten:
    """Return the error for a watch that cannot resume after `since`."""
    return RevisionForgotten(
        f"some events after revision {since} were discarded; read the state and watch from its"
        " revision",
        revision=since,
        oldest=oldest,
    )
