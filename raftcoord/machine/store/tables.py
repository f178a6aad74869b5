"""The tables of the machine, and the one way to change them.

The rule: nothing changes but through the ledger, so that everything that changed can be undone.

A table is a dict of frozen records. A change puts a new record in a row, and the ledger notes what
was there before. A row that is deleted keeps its place, holding None, until the entry is sealed:
so an undo gives back not only the rows but their order, and with it the bytes of a snapshot.

The digest is a CRC-32 that runs over every changed record's bytes, its table and key before it
(a deletion is the key alone). Two machines that applied the same log have the same one. The bytes
of all changes of a unit are made in one call, at its end.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator
from itertools import islice
from typing import Any, Generic, TypeVar
from zlib import crc32

import msgspec

from raftcoord.machine.events import Event
from raftcoord.machine.store.sorted_keys import SortedKeys

K = TypeVar("K", bound=Hashable)
R = TypeVar("R")

LEVEL = "level"
"""The counter that holds the cluster's feature level."""

AHEAD = "ahead"
"""The counter of commands that were not the first of their entry: see `Machine.revision`."""

STEP = 256
"""Records that are looked at in one step of what must not stop the loop."""

ARRAY = b"\xdc"
"""First byte of a MessagePack array whose length follows in 2 bytes."""

MISSING: Any = object()
_encode: Callable[[Any], bytes] = msgspec.msgpack.Encoder().encode


class Record(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """What stands in a row: frozen, and written as an array of its fields."""


def emptied(rows: dict[Any, Any]) -> Iterator[None]:
    """Empty a table or an index by steps: at once, a million records stop the loop."""
    while rows:
        for _ in range(min(len(rows), STEP)):
            rows.popitem()
        yield


class Table(Generic[K, R]):
    """One table.

    Args:
        name: its name in snapshots and digests.
        key, record: types of both, for reading a snapshot.
        ordered: keep the keys sorted too, for lists that are read page by page.
    """

    __slots__ = ("_decode", "name", "order", "rows")
    packed = False

    def __init__(self, name: str, key: Any, record: Any, *, ordered: bool = False) -> None:
        self.name = name
        self.rows: dict[K, R] = {}
        self.order: SortedKeys[K] | None = SortedKeys() if ordered else None
        self._decode: Callable[[Any], Any] = msgspec.msgpack.Decoder(
            list[tuple[key, record]]
        ).decode

    def get(self, key: K) -> R | None:
        """The record; None where there is none."""
        return self.rows.get(key)

    def __getitem__(self, key: K) -> R:
        """The record that is there."""
        return self.rows[key]

    def items(self) -> Iterable[tuple[K, R]]:
        """Every key and record, in the table's order."""
        return self.rows.items()

    def batches(self, size: int) -> Iterator[list[tuple[K, Any]]]:
        """All rows, as a snapshot writes them."""
        rows = iter(self.rows.items())
        while batch := list(islice(rows, size)):
            yield batch

    def read(self, data: msgspec.Raw) -> list[tuple[K, Any]]:
        """Rows that a snapshot wrote."""
        rows: list[tuple[K, Any]] = self._decode(data)
        return rows

    def __len__(self) -> int:
        return len(self.rows)

    def named(self, prefix: str, after: str | None) -> Iterator[Any]:
        """The names in an ordered table that begin with `prefix`, behind `after`, ascending."""
        assert self.order is not None
        start: Any = after
        if prefix and (after is None or after < prefix):
            start = prefix
            if start in self.rows:
                yield prefix
        for name in self.order.after(start):
            if not str(name).startswith(prefix):
                return
            yield name

    def load(self, rows: dict[K, R]) -> None:
        """Take these rows as the whole content, in their order."""
        self.rows = rows
        if self.order is not None:
            self.order = SortedKeys(rows)

    def take(self, rows: dict[K, R]) -> Iterator[None]:
        """The same by steps."""
        self.rows = rows
        if self.order is not None:
            yield from self.order.fill(rows)

    def empty(self) -> Iterator[None]:
        """Give back the memory, by steps; the table is not used any more."""
        yield from emptied(self.rows)
        if self.order is not None:
            yield from self.order.empty()


class PackedTable(Table[K, R]):
    """A table of many records that are seldom looked at: its rows hold them as MessagePack.

    A grant takes 100 bytes so, where the record and what it refers to take 270.
    """

    __slots__ = ("_unpack", "_unpack_all")
    packed = True

    def __init__(self, name: str, key: Any, record: Any) -> None:
        super().__init__(name, key, record)
        self._decode = msgspec.msgpack.Decoder(list[tuple[key, msgspec.Raw]]).decode
        self._unpack: Callable[[bytes], R] = msgspec.msgpack.Decoder(record).decode
        self._unpack_all: Callable[[bytes], list[R]] = msgspec.msgpack.Decoder(list[record]).decode

    def get(self, key: K) -> R | None:
        """The record; None where there is none."""
        data: Any = self.rows.get(key)
        return None if data is None else self._unpack(data)

    def __getitem__(self, key: K) -> R:
        """The record that is there."""
        data: Any = self.rows[key]
        return self._unpack(data)

    def items(self) -> Iterable[tuple[K, R]]:
        """Every key and record, in the table's order."""
        rows: Any = self.rows
        return ((key, self._unpack(data)) for key, data in rows.items())

    def scan(self) -> Iterator[tuple[list[K], list[R]]]:
        """Yield all keys and their records in batches of `STEP`, in the table's order.

        A batch is decoded as one MessagePack array: one call per record takes twice as long.
        """
        rows: Any = self.rows
        keys, values = iter(rows), iter(rows.values())
        while batch := list(islice(keys, STEP)):
            data = ARRAY + len(batch).to_bytes(2) + b"".join(islice(values, STEP))
            yield batch, self._unpack_all(data)

    def batches(self, size: int) -> Iterator[list[tuple[K, Any]]]:
        """All rows, as a snapshot writes them."""
        rows: Any = self.rows
        pairs = zip(rows, map(msgspec.Raw, rows.values()), strict=True)
        while batch := list(islice(pairs, size)):
            yield batch

    def read(self, data: msgspec.Raw) -> list[tuple[K, Any]]:
        """Rows that a snapshot wrote; whether they hold records is seen when these are read."""
        return [(key, bytes(row)) for key, row in self._decode(data)]


Mark = tuple[int, int, int, int]
"""A point to which the ledger can go back: how many changes and events the entry had made, the
digest, the clock. A plain tuple, for every entry makes three of them."""


class Store:
    """Clock, counters and the notes of what the present entry changed.

    Attributes:
        clock: cluster time in ms up to which what is due was looked for: what ends at the clock
            or before is over.
        time: the present entry's, never below the clock: what begins with it begins then.
    """

    def __init__(self) -> None:
        self.clock = 0
        self.time = 0
        self.counters: dict[str, int] = {}
        self.events: list[Event] = []
        self._digest = 0
        self.changes: list[tuple[Any, ...]] = []
        self.notes: list[tuple[dict[Any, Any], Any, Any]] = []
        self.emptied: list[tuple[dict[Any, Any], Any]] = []
        self.moved: list[tuple[Table[Any, Any], Any]] = []

    @property
    def level(self) -> int:
        """The cluster's feature level: what the log may contain, and how it is carried out."""
        return self.counters.get(LEVEL, 1)

    @property
    def digest(self) -> int:
        """The digest of all changes so far."""
        if self.changes:
            self.add_to_digest()
        return self._digest

    @digest.setter
    def digest(self, digest: int) -> None:
        self.changes.clear()
        self._digest = digest

    def add_to_digest(self) -> None:
        """Add the changes since the last call to the digest.

        Raises OverflowError or TypeError if MessagePack cannot hold one of them.
        """
        changes = self.changes
        if changes:
            # The bytes of a list are its head and then those of its items.
            head = 1 if len(changes) < 16 else 3 if len(changes) < 1 << 16 else 5
            self._digest = crc32(memoryview(_encode(changes))[head:], self._digest)
            changes.clear()

    def put(self, table: Table[K, R], key: K, record: R) -> None:
        """Put a record into a row, new or not."""
        rows: dict[K, Any] = table.rows
        old = rows.get(key, MISSING)
        row: Any = record
        if table.packed:
            row = _encode(record)
            self.changes.append((table.name, key, msgspec.Raw(row)))
        else:
            self.changes.append((table.name, key, record))
        self.notes.append((rows, key, old))
        rows[key] = row
        if table.order is not None and (old is MISSING or old is None):
            self.moved.append((table, key))

    def delete(self, table: Table[K, Any], key: K) -> None:
        """Delete a row that is there."""
        rows = table.rows
        self.notes.append((rows, key, rows[key]))
        self.emptied.append((rows, key))
        rows[key] = None
        self.changes.append((table.name, key))
        if table.order is not None:
            self.moved.append((table, key))

    def set(self, rows: dict[K, Any], key: K, value: Any) -> None:
        """Change an index: a dict that follows from the tables and is in no digest. The value is
        not None: that stands for what was taken out."""
        self.notes.append((rows, key, rows.get(key, MISSING)))
        rows[key] = value

    def unset(self, rows: dict[K, Any], key: K) -> None:
        """Take a key out of an index; nothing where it is not there."""
        old = rows.get(key)
        if old is not None:
            self.notes.append((rows, key, old))
            self.emptied.append((rows, key))
            rows[key] = None

    def enlist(self, index: Table[K, bool], key: K, present: bool) -> None:
        """Put a key into an ordered index, or take it out: as `set` and `unset`, and in order."""
        if present:
            self.set(index.rows, key, True)
        else:
            self.unset(index.rows, key)
        self.moved.append((index, key))

    def next(self, counter: str) -> int:
        """Count on: 1, 2, 3, …"""
        value = self.counters.get(counter, 0) + 1
        self.set(self.counters, counter, value)
        return value

    def emit(self, kind: str, key: str, data: Any) -> None:
        """Tell what happened."""
        self.events.append(Event(kind, key, data))

    def mark(self) -> Mark:
        """Here the machine can come back to until the entry is sealed."""
        return len(self.notes), len(self.events), self.digest, self.clock

    def undo(self, mark: Mark) -> None:
        """Make everything as it was at the mark, to the byte."""
        notes = self.notes
        changes, events, self.digest, self.clock = mark
        while len(notes) > changes:
            rows, key, old = notes.pop()
            if old is MISSING:
                del rows[key]
            else:
                rows[key] = old
        del self.events[events:]

    def changed(self) -> int:
        """How many changes the entry made so far."""
        return len(self.notes)

    def seal(self) -> tuple[Event, ...]:
        """The entry is done: nothing of it can be undone any more. Gives its events."""
        self.add_to_digest()
        self.notes.clear()
        for rows, key in self.emptied:
            if rows.get(key, MISSING) is None:  # nothing came there since
                del rows[key]
        self.emptied.clear()
        for table, key in self.moved:
            if table.order is not None:
                table.order.settle(key, key in table.rows)
        self.moved.clear()
        events = tuple(self.events)
        self.events.clear()
        return events
