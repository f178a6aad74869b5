"""Finished transactions: those that need no more requests. They are packed from level 4 on.

Each is one row of MessagePack until its retention ends. Shrinking it replaces the details by what
prevents a second run: the decision, and digests of the request. A transaction with
`remember` shrinks after the default retention, and moves to `remembered`.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache
from hashlib import blake2b
from itertools import islice
from typing import Any, Final

from msgspec import Raw, Struct, msgpack
from msgspec.structs import asdict, replace

from raftcoord.commands import (
    OUTAGES,
    Ask,
    BeginTransaction,
    CallbackOptions,
    Meta,
    TransactionBounds,
    Vote,
)
from raftcoord.machine.budget import Budget
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.expiries import Expiries
from raftcoord.machine.store.tables import PackedTable, Record, Store
from raftcoord.machine.transactions.attempts import History
from raftcoord.machine.transactions.dtm_plan import DtmPlan
from raftcoord.machine.transactions.options import public
from raftcoord.machine.transactions.owners import ACCOUNT
from raftcoord.machine.transactions.records import Named, Participant, Progress, Transaction
from raftcoord.machine.transactions.remembered import Remembered, RememberedKeys
from raftcoord.shared.saga_keys import saga_prefix

ROW_BYTES: Final = 190
"""Bytes charged for a row's objects and index entries, including those of a key."""
EXAMINED_AT_ONCE: Final = 256
"""Rows in one search for results."""
_CURSOR: Final = "shrink-cursor"


class Details(Record, frozen=True):
    """Everything about a transaction except its pending callbacks.

    Args:
        histories: one for each participant, or none at all.
    """

    record: Transaction
    progress: Progress | None = None
    plan: DtmPlan | None = None
    options: CallbackOptions | None = None
    histories: tuple[History | None, ...] = ()

    def history(self) -> dict[str, History]:
        """Return the attempts of those participants that have any."""
        pairs = zip(self.record.participants, self.histories, strict=False)
        return {item.name: history for item, history in pairs if history is not None}

    def without_secrets(self) -> "Details":
        """Return a copy without headers and trace context."""
        plan = self.plan and self.plan.without_headers()
        return Details(self.record, self.progress, plan, public(self.options), self.histories)

    def bare_meta(self) -> Meta | None:
        """Return the `meta` that outlasts the other details: the type of a dtm transaction."""
        return None if self.plan is None else self.record.meta


class _Head(Struct, array_like=True):
    """The start of `Details`, with the record left undecoded."""

    record: Raw
    progress: Progress | None


class Request(Record, frozen=True):
    """The parts of a request that its repetition must match. URLs and options may differ."""

    ask: Ask | None
    participants: bytes
    meta: bytes

    @classmethod
    def of(cls, ask: Ask | None, names: list[str], meta: Meta | None) -> "Request":
        return cls(ask, _digest(names if ask == "in_order" else sorted(names)), _digest(meta or {}))


class Remains(Record, frozen=True):
    """Decision and request of a shrunk transaction."""

    decision: Vote | None
    reason: str | None
    named: Named | None
    meta: Meta | None
    request: Request


class RefusedRemains(Remains, frozen=True):
    """The same for a saga that a step has refused, from level 10 on. It also decodes `Remains`.

    Without that step, a program that only checks `refused_by` would take an abort for a success.
    """

    refused_by: str | None = None


class Row(Record, frozen=True):
    """Row of either table. `body` is `Details` or `Remains`, which indexes need not decode."""

    owner: str
    key: str | None
    forget_at: int | None
    body: Raw


_encode: Callable[[Any], bytes] = msgpack.Encoder().encode
_details = msgpack.Decoder(Details).decode
_head = msgpack.Decoder(_Head).decode
_remains = msgpack.Decoder(RefusedRemains).decode
_row = msgpack.Decoder(Row).decode


@lru_cache(maxsize=1)  # a command reads its row up to three times, and it can have 65,000 objects
def _unpack_whole(packed: bytes) -> Details:
    row = _row(packed)
    details = _details(row.body)
    return replace(details, record=replace(details.record, key=row.key, forget_at=row.forget_at))


class FinishedTable:
    """The finished transactions, whole, shrunk and remembered. Its length omits the last kind.

    Args:
        collect: called with an id after its retention.
    """

    def __init__(
        self, store: Store, deadlines: Deadlines, budget: Budget, collect: Callable[[int], None]
    ) -> None:
        self._store = store
        self._collect = collect
        cost = Cost(ACCOUNT, ROW_BYTES, lambda _, row: row.owner)
        self.whole: PackedTable[int, Row] = PackedTable(
            store, "finished", int, Row, survives_restore="committed", ordered=True, cost=cost
        )
        self.shrunk: PackedTable[int, Row] = PackedTable(
            store, "shrunk", int, Row, survives_restore="committed", ordered=True, cost=cost
        )
        self._expiries: Expiries[int] = Expiries(
            store,
            deadlines,
            "transaction-ends",
            int,
            self._expire,
            account=ACCOUNT,
            survives_restore="committed",
        )
        self.remembered = RememberedKeys(store, deadlines, budget, collect)

    def __len__(self) -> int:
        return len(self.whole) + len(self.shrunk)

    def size(self, number: int) -> int:
        """Return the length of a transaction's row, or 0 if it has none."""
        packed: Any = self.whole.rows.get(number) or self.shrunk.rows.get(number)
        packed = packed or self.remembered.table.rows.get(number)
        return len(packed or b"")

    def get(self, number: int) -> Details | None:
        """Return a transaction, or None. A shrunk one has only a record, which `is_bare`."""
        packed: Any = self.whole.rows.get(number)
        if packed is not None:
            return _unpack_whole(packed)
        if (row := self._bare_row(number)) is None:
            return None
        left = _remains(row.body)
        refused_by = left.refused_by
        bare = Transaction(
            participants=() if refused_by is None else (Participant(refused_by, "abort", True),),
            decide="on_request",
            session=None,
            meta=left.meta,
            deadline=0,
            retention=0,
            named=left.named,
            decision=left.decision,
        )
        return Details(
            replace(bare, reason=left.reason, forget_at=row.forget_at, mark=True, key=row.key)
        )

    def _bare_row(self, number: int) -> Row | Remembered | None:
        return self.shrunk.get(number) or self.remembered.table.get(number)

    def compare(self, number: int, command: BeginTransaction) -> dict[str, bool]:
        """Return which parts of a command match a shrunk transaction; nothing for any other."""
        row = self._bare_row(number)
        if row is None:
            return {}
        first = _remains(row.body).request
        again = Request.of(first.ask, list(command.participants), command.meta)
        return {
            "shrunk": True,
            "same_ask": command.ask == first.ask,
            "same_participants": again.participants == first.participants,
            "same_meta": again.meta == first.meta,
        }

    def named(self) -> Iterator[Iterator[tuple[str | None, int]]]:
        """Yield the caller-defined key and the id of each transaction, in batches."""
        for table in (self.whole, self.shrunk, self.remembered.table):
            for numbers, rows in table.scan():
                yield zip([row.key for row in rows], numbers, strict=True)

    def add(self, number: int, owner: str, details: Details) -> None:
        """Store a transaction that has just finished."""
        due = details.record.forget_at
        assert due is not None
        if details.record.retention == TransactionBounds.REMEMBERED:
            due -= TransactionBounds.REMEMBERED - TransactionBounds.RETENTION
        self._put(number, owner, details.without_secrets())
        self._expiries.add(number, due)

    def _expire(self, number: int) -> None:
        """Collect a transaction. If its retention goes on, remember its key instead."""
        details = self.get(number)
        record = None if details is None else details.record
        if record is None or record.forget_at is None or record.forget_at <= self._store.clock:
            self._collect(number)
            return
        self.shrink(number)
        row = self.shrunk[number]
        self._store.delete(self.shrunk, number, row)
        self.remembered.add(number, Remembered(row.key, record.forget_at, row.body))

    def update(self, number: int, **changes: Any) -> None:
        """Replace fields in the `Details` of a whole transaction."""
        details = self.get(number)
        assert details is not None
        self._put(number, self.whole[number].owner, replace(details, **changes))

    def _put(self, number: int, owner: str, details: Details) -> None:
        record = details.record
        rest = replace(record, key=None, forget_at=None, deadline=0, retention=0)
        body = Raw(_encode(replace(details, record=rest)))
        self._store.put(self.whole, number, Row(owner, record.key, record.forget_at, body))

    def shrink(self, number: int) -> None:
        """Delete the details of a transaction, if it is whole."""
        row = self.whole.get(number)
        if row is None:
            return
        details = _details(row.body)
        record, ask = details.record, None if details.progress is None else details.progress.ask
        request = Request.of(ask, record.names(), record.meta)
        left = Remains(record.decision, record.reason, record.named, details.bare_meta(), request)
        refusing = [one.name for one in record.participants if one.vote == "abort"]
        if refusing and ask is not None and details.plan is None and self._store.level >= OUTAGES:
            left = RefusedRemains(**asdict(left), refused_by=refusing[0])
        self._store.delete(self.whole, number, row)
        self._store.put(self.shrunk, number, replace(row, body=Raw(_encode(left))))

    def shrink_oldest(self, count: int) -> None:
        """Shrink the whole transactions with the lowest ids."""
        assert self.whole.order is not None
        # The order still has those that the current entry has deleted.
        left = filter(self.whole.rows.get, self.whole.order.after(None))
        for number in list(islice(left, count)):
            self.shrink(number)

    def shrink_results(self, saga: str, owner: str, count: int) -> None:
        """Shrink some transactions with results, of one `Saga` or else of one owner.

        No index lists them, so each call examines the next few of all, in the order of their ids.

        Args:
            saga: their `saga_prefix`; empty for sagas of web services.
        """
        assert self.whole.order is not None
        counters = self._store.counters
        numbers = list(islice(self.whole.order.after(counters.get(_CURSOR)), EXAMINED_AT_ONCE))
        cursor = numbers[-1] if len(numbers) == EXAMINED_AT_ONCE else 0
        for number in numbers:
            row = self.whole.get(number)
            if row is None or saga_prefix(row.key) != saga or not (saga or row.owner == owner):
                continue
            if (progress := _head(row.body).progress) is not None and progress.results:
                self.shrink(number)
                count -= 1
                if not count:
                    cursor = number
                    break
        self._store.set(counters, _CURSOR, cursor)

    def delete(self, number: int) -> None:
        """Delete a transaction of any of the three kinds."""
        if self.remembered.table.rows.get(number):
            self.remembered.delete(number)
        else:
            self._store.delete(self.whole if self.whole.rows.get(number) else self.shrunk, number)


def _digest(value: Any) -> bytes:
    """Return 64 bits that identify a JSON value, whatever the order of its keys."""
    try:
        data = msgpack.encode(value, order="sorted")
    except TypeError:  # MessagePack allows keys that are not strings, and cannot sort them
        data = _encode(value)
    return blake2b(data, digest_size=8).digest()
