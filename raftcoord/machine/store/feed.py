"""The change feed: recent events with their revisions.

A watcher at some revision either gets all later events in order, or learns that some were
compacted. The feed is identical on all nodes and is included in snapshots, so a watch can resume on
any node.

Events are stored as MessagePack and converted to their API form when read. Applying an entry thus
costs only the encoding, and the garbage collector has nothing to scan.
"""

from bisect import bisect_right
from collections.abc import Iterator
from typing import Any

import msgspec

from raftcoord.commands import bounds
from raftcoord.machine.events import FIRST_PUBLIC_KEY, SHOWN, Event

READ_AT_ONCE = 64
LOOKED_AT_ONCE = 512
DROPPED_AT_ONCE = 4_096

Happened = tuple[int, tuple[Event, ...]]
"""A revision and its events."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[str, str, msgspec.Raw]).decode


class Feed:
    """Buffer of the last `bounds.FEED` visible events, of at most `bounds.FEED_BYTES`.

    Attributes:
        forgotten: revision of the newest compacted event, or 0.
        has_new_limit: the limit in bytes may have changed since the last `resize`. Any command
            that changes the budget or the feature level must set this.
    """

    def __init__(self) -> None:
        self.forgotten = 0
        self.has_new_limit = True
        self._revisions: list[int] = []
        self._events: list[bytes] = []
        self._first = 0
        self._bytes = 0
        self._limit = bounds.FEED_BYTES

    def __len__(self) -> int:
        return len(self._events) - self._first

    def add(self, revision: int, events: tuple[Event, ...], ends: tuple[int, ...] = ()) -> None:
        """Append the events of one entry, and drop the oldest ones beyond the limits.

        Args:
            revision: the entry's first revision.
            ends: for a batch, the cumulative event count after each command.
        """
        added = []
        for number, event in enumerate(events):
            # The condition is that of `path`, without a call for each event.
            if SHOWN.get(event.kind) and event.key >= FIRST_PUBLIC_KEY:
                added.append(_encode(event))
                self._revisions.append(revision + bisect_right(ends, number))
        self._events += added
        self._bytes += sum(map(len, added))
        if self._bytes > self._limit or len(self._events) - self._first > bounds.FEED:
            self._compact()

    def resize(self, limit: int) -> None:
        """Set the limit in bytes, and drop the oldest events beyond the limits."""
        self._limit, self.has_new_limit = limit, False
        if self._bytes > limit or len(self) > bounds.FEED:
            self._compact()

    def _compact(self) -> None:
        events = self._events
        first = max(self._first, len(events) - bounds.FEED)
        self._bytes -= sum(map(len, events[self._first : first]))
        while self._bytes > self._limit:
            self._bytes -= len(events[first])
            first += 1
        events[self._first : first] = [b""] * (first - self._first)
        self.forgotten = self._revisions[first - 1]
        if first >= DROPPED_AT_ONCE:
            del self._revisions[:first], events[:first]
            first = 0
        self._first = first

    def knows(self, revision: int) -> bool:
        """Return whether all events after this revision are still available."""
        return revision >= self.forgotten

    def after(self, revision: int, prefix: str = "") -> list[Happened]:
        """Return the next few revisions, each with all its events under the prefix (maybe none).

        `knows(revision)` must be true. The result is empty if there are no later events.
        """
        revisions, found = self._revisions, 0
        at = bisect_right(revisions, revision, self._first)
        stop = min(len(revisions), at + LOOKED_AT_ONCE)
        groups: list[Happened] = []
        while at < stop and found < READ_AT_ONCE:
            end = bisect_right(revisions, revisions[at], at)
            events = [_read(data, prefix) for data in self._events[at:end]]
            chosen = tuple([event for event in events if event is not None])
            groups.append((revisions[at], chosen))
            found += len(chosen)
            at = end
        return groups

    @property
    def size(self) -> int:
        """Bytes of the events."""
        return self._bytes

    def batches(self, size: int) -> Iterator[list[tuple[int, bytes]]]:
        """Yield all events in batches, for a snapshot."""
        for at in range(self._first, len(self._events), size):
            end = at + size
            yield list(zip(self._revisions[at:end], self._events[at:end], strict=True))

    def load_incrementally(self, forgotten: int, rows: list[tuple[int, bytes]]) -> Iterator[None]:
        """Fill an empty feed from a snapshot, in steps."""
        self.forgotten = forgotten
        for at in range(0, len(rows), LOOKED_AT_ONCE):
            for revision, data in rows[at : at + LOOKED_AT_ONCE]:
                self._revisions.append(revision)
                self._events.append(data)
                self._bytes += len(data)
            yield


def shown(event: Event) -> dict[str, Any] | None:
    """Return the API form of an event, or None if it is hidden from watchers."""
    row, at = SHOWN.get(event.kind), path(event)
    return None if row is None or at is None else _change(event, at, row.data(event.data))


def _change(event: Event, at: str, data: dict[str, Any]) -> dict[str, Any]:
    return {"kind": event.kind, "path": at, "data": data}


def path(event: Event) -> str | None:
    """Return the path that watchers filter by, or None if the event is hidden."""
    row = SHOWN.get(event.kind)
    return None if row is None or event.key < FIRST_PUBLIC_KEY else f"{row.collection}/{event.key}"


def _read(data: bytes, prefix: str) -> Event | None:
    kind, key, raw = _decode(data)
    row = SHOWN[kind]
    assert row is not None
    if prefix and not f"{row.collection}/{key}".startswith(prefix):
        return None  # the common case for a narrow watch: skip decoding the data
    return Event(kind, key, row.decode(raw))
