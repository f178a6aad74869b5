"""Tables, and the store through which every change goes so that it can be rolled back.

A table is a dict of frozen records. A change replaces a record, and the store logs the old one. A
deleted row holds None until the entry is committed, so a rollback also restores the order of the
rows, and with it the bytes of a snapshot.

The digest is a running CRC-32 over the table name, key and record of every change; a deletion has
no record. Machines that applied the same log have the same digest.

Every row is charged to an account; see `accounts`. The length of the undo log limits the work of an
entry, so a command that logs more or fewer changes needs a new feature level.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator
from itertools import islice, repeat, takewhile
from typing import Any, Literal, TypeVar
from zlib import crc32

import msgspec
from msgspec import Raw

from raftcoord.machine.events import FIRST_PUBLIC_KEY, Event
from raftcoord.machine.store.accounts import Account, Cost, payload_bytes
from raftcoord.machine.store.rows import PER_YIELD, Rows, clear_incrementally

K = TypeVar("K", bound=Hashable)
R = TypeVar("R")

LEVEL = "level"
"""The counter that holds the cluster's feature level."""

AHEAD = "ahead"
"""The counter of commands that were not the first of their entry: see `Machine.revision`."""

FREED, MAX_UNFREED = 2_048, 65_536
"""Replaced rows that a commit or pause frees, and that it may leave to later ones. Freeing those of
the largest entry at once takes 55 ms."""

SCANNED_BYTES = 1 << 20
"""Bytes that a scan decodes at once. 256 of the largest values would take 192 MiB, in 3 copies."""
CHARGED_PER_YIELD = 1 << 20
"""Bytes of loaded rows that one step charges. Counting their objects takes about 3 ms."""
MINOR_GROWTH = 256
"""Bytes by which a row may grow without counting as added, such as by the id of a retry."""

ARRAY = b"\xdc"
"""First byte of a MessagePack array with a 2-byte length."""

Survival = bool | Literal["committed"]
"""Whether a cluster that is restored from a backup keeps a table or timer; see `successor`.

"committed" keeps it as it was before the log's possibly uncommitted tail.
"""

MISSING: Any = object()
_WORK = object()
_DEFAULT_COST = Cost()
_encode: Callable[[Any], bytes] = msgspec.msgpack.Encoder().encode


class Record(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """Base class of table rows: frozen, and encoded as an array of its fields."""


class Table(Rows[K, R]):
    """Table of records. Snapshots have the tables of a store in the order of their creation.

    Args:
        name: name in snapshots and digests.
        key: type of the keys, for decoding a snapshot.
        record: type of the records.
        cost: how its rows count against the memory budget.
    """

    __slots__ = ("_decode", "account", "cost", "name", "survives_restore")
    packed = False

    def __init__(
        self,
        store: "Store",
        name: str,
        key: Any,
        record: Any,
        *,
        survives_restore: Survival,
        ordered: bool = False,
        cost: Cost = _DEFAULT_COST,
    ) -> None:
        assert name not in store.tables, f"there already is a table {name}"
        super().__init__(ordered=ordered)
        self.name = name
        self.survives_restore = survives_restore
        self.cost = cost
        self.account = store.account(cost.account)
        self._decode: Callable[[Any], Any] = msgspec.msgpack.Decoder(
            list[tuple[key, record]]
        ).decode
        store.tables[name] = self

    def scan(self) -> Iterator[tuple[list[K], list[R]]]:
        """Yield all keys and their records in small batches, in the table's order."""
        keys, records = iter(self.rows), iter(self.rows.values())
        while batch := list(islice(keys, PER_YIELD)):
            yield batch, list(islice(records, PER_YIELD))

    def unpack(self, row: Any) -> R:
        """Return the record of a value in `rows`."""
        record: R = row
        return record

    def size(self, key: K, row: Any) -> int:
        """Return the bytes that are charged for a value in `rows`, without its payload."""
        return self.cost.row + len(_encode((self.name, key, row)))

    def batches(self, size: int) -> Iterator[list[tuple[K, Any]]]:
        """Yield all rows in batches, for a snapshot."""
        rows = iter(self.rows.items())
        while batch := list(islice(rows, size)):
            yield batch

    def read(self, data: Raw) -> list[tuple[K, Any]]:
        """Decode one batch of snapshot rows."""
        rows: list[tuple[K, Any]] = self._decode(data)
        return rows


class PackedTable(Table[K, R]):
    """Table that stores its records as MessagePack, for many records that are rarely read.

    A grant takes 100 bytes this way, and 270 as Python objects.
    """

    __slots__ = ("_unpack", "_unpack_all")
    packed = True

    def __init__(
        self,
        store: "Store",
        name: str,
        key: Any,
        record: Any,
        *,
        survives_restore: Survival,
        ordered: bool = False,
        cost: Cost = _DEFAULT_COST,
    ) -> None:
        super().__init__(
            store, name, key, Raw, survives_restore=survives_restore, ordered=ordered, cost=cost
        )
        self._unpack: Callable[[bytes], R] = msgspec.msgpack.Decoder(record).decode
        self._unpack_all: Callable[[bytes], list[R]] = msgspec.msgpack.Decoder(list[record]).decode

    def get(self, key: K) -> R | None:
        data: Any = self.rows.get(key)
        return None if data is None else self._unpack(data)

    def __getitem__(self, key: K) -> R:
        data: Any = self.rows[key]
        return self._unpack(data)

    def items(self) -> Iterable[tuple[K, R]]:
        rows: Any = self.rows
        return ((key, self._unpack(data)) for key, data in rows.items())

    def unpack(self, row: Any) -> R:
        return self._unpack(row)

    def size(self, key: K, row: Any) -> int:
        return self.cost.row + len(_encode((self.name, key))) + len(row)

    def scan(self) -> Iterator[tuple[list[K], list[R]]]:
        # A batch is decoded as one MessagePack array: one call per record takes twice as long.
        rows: Any = self.rows
        keys, values = iter(rows), iter(rows.values())
        while batch := list(islice(keys, PER_YIELD)):
            packed = list(islice(values, PER_YIELD))
            size = max(len(packed) * SCANNED_BYTES // sum(map(len, packed)), 1)
            for at in range(0, len(batch), size):
                part = packed[at : at + size]
                data = ARRAY + len(part).to_bytes(2) + b"".join(part)
                yield batch[at : at + size], self._unpack_all(data)

    def batches(self, size: int) -> Iterator[list[tuple[K, Any]]]:
        rows: Any = self.rows
        pairs = zip(rows, map(Raw, rows.values()), strict=True)
        while batch := list(islice(pairs, size)):
            yield batch

    def read(self, data: Raw) -> list[tuple[K, Any]]:
        """Split a batch of snapshot rows. Each record is validated when it is first decoded."""
        return [(key, bytes(row)) for key, row in self._decode(data)]


_Undo = tuple[dict[Any, Any], Any, Any]
"""Rows, a key, and its value before a change."""

Savepoint = tuple[int, int, int, int]
"""Length of the undo log, event count, digest and clock. A plain tuple: each command makes one."""


class Store:
    """Tables, clock, counters, and the undo log of the current entry.

    Attributes:
        clock: cluster time in ms for expiry: a deadline at or before it has passed.
        time: time of the current entry, never below the clock. New leases count from it.
        digest: the digest of all changes so far.
        bytes: total of all accounts.
        grown: account → owner, for the rows added since the caller last cleared it. The owner is
            None if their tables declare none.
        payers: the identities that pay for the rows added since the caller last cleared it.
        scratch: values that are needed until the current entry is committed, even in a rollback.
        has_internal_events: the current entry has emitted an event with an internal key, such as
            that of an election's lock. A rollback does not reset this.
    """

    def __init__(self) -> None:
        self.clock = 0
        self.time = 0
        self.tables: dict[str, Table[Any, Any]] = {}
        self.accounts: dict[str, Account] = {}
        self.bytes = 0
        self._identity_shares: list[dict[str, int]] = []
        self.grown: dict[str, str | None] = {}
        self.payers: dict[str, None] = {}
        self.scratch: dict[Hashable, Any] = {}
        self._large_indexes: list[dict[Any, Any]] = []
        self.counters: dict[str, int] = {}
        self.events: list[Event] = []
        self.has_internal_events = False
        self.digest = 0
        self._undo_log: list[_Undo] = []
        self._unfreed: list[tuple[dict[Any, Any], Any, Any]] = []
        self._tombstones: list[_Undo] = []
        self._reordered: defaultdict[Rows[Any, Any], list[Any]] = defaultdict(list)

    @property
    def level(self) -> int:
        """The cluster's feature level, which determines the allowed commands and their effect."""
        return self.counters.get(LEVEL, 1)

    def account(self, name: str) -> Account:
        """Return the account with this name, creating it if necessary."""
        if name not in self.accounts:
            self.accounts[name] = Account(name)
            self._identity_shares.append(self.accounts[name].by_identity)
        return self.accounts[name]

    def bytes_of(self, identity: str) -> int:
        """Return the bytes of an identity in all accounts."""
        return sum(map(dict.get, self._identity_shares, repeat(identity), repeat(0)))

    def by_identity(self) -> Counter[str]:
        """Return identity → its bytes in all accounts."""
        totals = Counter[str]()
        for shares in self._identity_shares:
            totals.update(shares)
        return totals

    def large_index(self) -> dict[Any, Any]:
        """Return a new index that can grow too large to be freed at once."""
        self._large_indexes.append({})
        return self._large_indexes[-1]

    def free_incrementally(self) -> Iterator[None]:
        """Free the memory in steps. The store must not be used afterwards."""
        for table in self.tables.values():
            yield from table.free_incrementally()
        for index in self._large_indexes:
            yield from clear_incrementally(index)

    def put(  # noqa: PLR0912 - every write runs through here, and a call costs more than a branch
        self, table: Table[K, R], key: K, record: R, former: R | None = None
    ) -> None:
        """Insert or replace a record. Pass the `former` one if it is packed and already decoded.

        Raises OverflowError or TypeError if MessagePack cannot hold it.
        """
        rows: dict[K, Any] = table.rows
        old = rows.get(key, MISSING)
        row: Any
        if table.packed:
            packed = Raw(_encode(record))
            change = _encode((table.name, key, packed))
            row = bytes(packed)  # a copy, because msgspec over-allocates by up to half
        else:
            change = _encode((table.name, key, record))
            row = record
        self.digest = crc32(change, self.digest)
        self._undo_log.append((rows, key, old))
        rows[key] = row
        cost = table.cost
        if old is MISSING or old is None:
            if table.order is not None:
                self._reordered[table].append(key)
            if not cost.row:
                return
            owner, identity = self._charge(table, key, record, cost.row + len(change), 1)
        elif not cost.row:
            return
        else:
            size = cost.row + len(change)
            if table.packed:
                former = former or table.unpack(old)
                freed = size - len(row) + len(old)
            else:
                former = old
                freed = cost.row + len(_encode((table.name, key, old)))
            if size == freed and cost.is_same(key, former, record):
                return
            # Counting the objects of a payload can take 400 µs, and most changes keep it.
            differs = cost.payload is not None and cost.payload(former) is not cost.payload(record)
            self._charge(table, key, former, freed, -1, differs)
            owner, identity = self._charge(table, key, record, size, 1, differs)
            if size - freed <= MINOR_GROWTH:
                return
        if owner is not None or cost.account not in self.grown:
            self.grown[cost.account] = owner
        if identity:
            self.payers[identity] = None

    def delete(self, table: Table[K, R], key: K, record: R | None = None) -> None:
        """Delete an existing row. Pass its `record` if it is packed and already decoded."""
        rows: dict[K, Any] = table.rows
        old = rows[key]
        undo = (rows, key, old)
        self._undo_log.append(undo)
        self._tombstones.append(undo)
        rows[key] = None
        change = _encode((table.name, key))
        self.digest = crc32(change, self.digest)
        if table.order is not None:
            self._reordered[table].append(key)
        if overhead := table.cost.row:
            size = overhead + len(change)
            if table.packed:
                self._charge(table, key, record or table.unpack(old), size + len(old), -1)
            else:
                self._charge(table, key, old, size + len(_encode(old)), -1)

    def _charge(
        self,
        table: Table[K, R],
        key: K,
        record: R,
        size: int,
        sign: int,
        with_payload: bool = True,
    ) -> tuple[str | None, str | None]:
        """Charge a row to its account, or refund it if `sign` is -1. Return its owner and identity.

        Args:
            size: the result of `Table.size`.
        """
        cost, account = table.cost, table.account
        if cost.payload is not None and with_payload and (payload := cost.payload(record)):
            size += payload_bytes(payload)
        size = sign * (size if cost.extra is None else size + cost.extra(record))
        account.bytes += size
        self.bytes += size
        if cost.owner is None:
            owner = None
        else:
            owner = cost.owner(key, record)
            if held := account.by_owner.get(owner, 0) + size:
                account.by_owner[owner] = held
            else:
                del account.by_owner[owner]
        if identity := owner if cost.identity is None else cost.identity(key, record):
            if held := account.by_identity.get(identity, 0) + size:
                account.by_identity[identity] = held
            else:
                del account.by_identity[identity]
        return owner, identity

    def charge_loaded(self, table: Table[K, R]) -> Iterator[None]:
        """Charge the rows of a table that was loaded from a snapshot, in steps."""
        rows, paused_at = iter(table.rows.values()), self.bytes
        for keys, records in table.scan() if table.cost.row else ():
            for key, record, row in zip(keys, records, rows, strict=False):
                self._charge(table, key, record, table.size(key, row), 1)
                if self.bytes - paused_at > CHARGED_PER_YIELD:
                    paused_at = self.bytes
                    yield
            yield

    def set(self, rows: dict[K, Any], key: K, value: Any) -> None:
        """Set a key in an index: a dict that is derived from the tables and not in the digest.

        The value must not be None, which marks a deletion.
        """
        self._undo_log.append((rows, key, rows.get(key, MISSING)))
        rows[key] = value

    def unset(self, rows: dict[K, Any], key: K) -> None:
        """Remove a key from an index, if it is present."""
        old = rows.get(key)
        if old is not None:
            undo = (rows, key, old)
            self._undo_log.append(undo)
            self._tombstones.append(undo)
            rows[key] = None

    def add(self, counts: dict[K, Any], key: K, amount: int) -> None:
        """Add to a count in an index. A count of 0 is removed."""
        old = counts.get(key, MISSING)
        count = amount if old is MISSING or old is None else old + amount
        undo = (counts, key, old)
        self._undo_log.append(undo)
        if count:
            counts[key] = count
        else:
            self._tombstones.append(undo)
            counts[key] = None

    def set_ordered(self, index: Rows[K, bool], key: K, present: bool) -> None:
        """Add a key to an ordered index, or remove it."""
        if present:
            self.set(index.rows, key, True)
        else:
            self.unset(index.rows, key)
        self._reordered[index].append(key)

    def reorder(self, index: Rows[K, bool], key: K) -> None:
        """Let the order of an index have a key if its rows have it at the end of the entry.

        This logs no change, so a new index that shares the rows of another needs no feature level.
        """
        self._reordered[index].append(key)

    def keys_between(self, table: Rows[K, R], start: Any, end: Any, limit: int) -> list[K]:
        """Return the first keys of an ordered table from `start` up to, but not including, `end`.

        Unlike the table's `order`, this includes the changes of the current entry.
        """
        assert table.order is not None
        rows = table.rows
        committed = takewhile(end.__gt__, table.order.after(start))
        found: list[Any] = list(islice(filter(rows.get, committed), limit))
        others = (start, *self._reordered.get(table, ()))
        found += [key for key in others if start <= key < end and rows.get(key)]
        return sorted(dict.fromkeys(found))[:limit]

    def next(self, counter: str) -> int:
        """Increment a counter and return it, starting at 1."""
        counters = self.counters
        old = counters.get(counter, MISSING)
        self._undo_log.append((counters, counter, old))
        value = counters[counter] = 1 if old is MISSING else old + 1
        return value

    def emit(self, kind: str, key: str, data: Any) -> None:
        """Add an event to the current entry."""
        self.events.append(Event(kind, key, data))
        if key < FIRST_PUBLIC_KEY:
            self.has_internal_events = True

    def savepoint(self) -> Savepoint:
        """Return a savepoint that is valid until the next commit."""
        return len(self._undo_log), len(self.events), self.digest, self.clock

    def rollback(self, savepoint: Savepoint) -> None:
        """Restore the exact state at the savepoint."""
        undo_log = self._undo_log
        changes, events, self.digest, self.clock = savepoint
        tables = {id(table.rows): table for table in self.tables.values() if table.cost.row}
        while len(undo_log) > changes:
            rows, key, old = undo_log.pop()
            if (table := tables.get(id(rows))) is not None:
                for row, sign in ((rows[key], -1), (old, 1)):
                    if row is not None and row is not MISSING:
                        self._charge(table, key, table.unpack(row), table.size(key, row), sign)
            if old is MISSING:
                del rows[key]
            else:
                rows[key] = old
        del self.events[events:]

    def abort(self, digest: int, clock: int) -> None:
        """Roll back and end the current entry, which began with this digest and clock."""
        self.rollback((0, 0, digest, clock))
        self.time = clock
        self.commit()

    def hide(self) -> Callable[[], None]:
        """Undo the current entry's changes to all rows. Return the function that redoes them.

        Both directions keep the order of the rows. Nothing else may be changed in between.
        """
        self._free_some()
        undo_log, values = self._undo_log, []
        for rows, key, old in reversed(undo_log):
            values.append(rows[key])
            if old is MISSING:
                del rows[key]
            else:
                rows[key] = old

        def redo() -> None:
            for (rows, key, _), value in zip(undo_log, reversed(values), strict=True):
                rows[key] = value

        return redo

    def _free_some(self) -> None:
        del self._unfreed[: max(FREED, len(self._unfreed) - MAX_UNFREED)]

    def change_count(self) -> int:
        """Return the number of changes that the current entry has made."""
        return len(self._undo_log)

    def add_work(self, changes: int) -> None:
        """Count a computation that writes few rows as this many changes, for `work`."""
        self.scratch[_WORK] = self.scratch.get(_WORK, 0) + changes

    def work(self) -> int:
        """Return the current entry's changes, including those counted by `add_work`."""
        added: int = self.scratch.get(_WORK, 0)
        return len(self._undo_log) + added

    def commit(self) -> tuple[Event, ...]:
        """Make the entry's changes final and return its events."""
        if len(self._undo_log) > FREED:
            self._unfreed += self._undo_log
        self._undo_log = []
        if self._unfreed:
            self._free_some()
        for rows, key, _ in self._tombstones:
            if rows.get(key, MISSING) is None:  # not reinserted since
                del rows[key]
        self._tombstones = []
        while self._reordered:
            table, keys = self._reordered.popitem()
            if table.order is not None:
                table.order.update(keys, table.rows)
        self.scratch = {}
        events = tuple(self.events)
        self.events = []
        self.has_internal_events = False
        return events
