"""Tables of transactions, indexed by id, state and caller-defined key.

Open, committed and undoing transactions have their own indexes, because operators look for them and
they are few among many finished ones. The indexes are derived from the tables.

A transaction has rows in several tables until it is packed into one row of `finished`.
"""

from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from operator import attrgetter
from typing import Any, Literal

from msgspec.structs import replace

from raftcoord.commands import BUDGETED, TransactionState
from raftcoord.machine.budget import Budget
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.rows import Rows
from raftcoord.machine.store.tables import Store, Table
from raftcoord.machine.transactions.attempts import Attempt, History
from raftcoord.machine.transactions.callbacks import Callbacks
from raftcoord.machine.transactions.finished import Details, FinishedTable
from raftcoord.machine.transactions.owners import ACCOUNT, Owners
from raftcoord.machine.transactions.progress import ProgressTable
from raftcoord.machine.transactions.records import Lost, Transaction, name_of
from raftcoord.machine.transactions.windows import Windows
from raftcoord.shared.saga_hooks import is_hook
from raftcoord.shared.saga_keys import KEY_MARK

Selection = Literal[TransactionState, "undoing", "lost"]
"""Filter of a listing."""
LISTED: tuple[Selection, ...] = ("open", "committed", "undoing")


def selection_of(record: Transaction) -> Selection:
    """Return the narrowest filter that matches a record."""
    return "undoing" if record.undoing else record.state


class TransactionTable:
    """Transactions and their indexes.

    Args:
        collect: called with the id of a packed transaction after its retention.

    Attributes:
        with_parts: the rows of the list of committed transactions, but with an order that has only
            those that may have prepared parts.
        keys: caller-defined key → transaction id.
        lost: first id → range of ids with unknown outcomes.
    """

    def __init__(
        self, store: Store, deadlines: Deadlines, budget: Budget, collect: Callable[[int], None]
    ) -> None:
        self._store = store
        self.owners = owners = Owners(store)
        cost = owners.cost(450, attrgetter("meta"), Transaction.object_bytes)
        self.table: Table[int, Transaction] = Table(
            store,
            "transactions",
            int,
            Transaction,
            survives_restore="committed",
            ordered=True,
            cost=cost,
        )
        self.lists: dict[Selection | None, Rows[int, bool]] = {
            state: Rows(ordered=True) for state in LISTED
        }
        self.with_parts: Rows[int, bool] = Rows(ordered=True)
        self.with_parts.rows = self.lists["committed"].rows
        self.keys: dict[str, int] = store.large_index()
        self.lost: Table[int, Lost] = Table(
            store,
            "lost",
            int,
            Lost,
            survives_restore="committed",
            ordered=True,
            cost=Cost(ACCOUNT, 300),
        )
        self._ranges: list[int] = []
        self.callbacks = Callbacks(store, owners)
        self.progress = ProgressTable(store, owners)
        self.finished = FinishedTable(store, deadlines, budget, collect)
        self.windows = Windows(store, owners)

    def get(self, number: int) -> Transaction | None:
        """Return the stored record, packed or not."""
        record = self.table.get(number)
        if record is None and (details := self.finished.get(number)) is not None:
            return details.record
        return record

    def name(self, number: int) -> str | None:
        """Return the name of a stored or lost transaction, or None for an id without a record."""
        record: Transaction | Lost | None = self.get(number)
        if record is None and number not in self._ranges:
            record = self.lost.get(number)
        return None if record is None else name_of(record)

    def details(self, number: int, record: Transaction) -> Details:
        """Return the details of a transaction with this record."""
        if (packed := self.finished.get(number)) is not None:
            return packed
        progress, attempts = self.progress, self.progress.attempts.rows
        histories = tuple([attempts.get((number, item.name)) for item in record.participants])
        return Details(
            record,
            progress.table.get(number),
            progress.plans.get(number),
            progress.options.get(number),
            histories if any(histories) else (),
        )

    def is_tracked(self, number: int) -> bool:
        """Return whether a transaction has a `Progress`."""
        packed = self.finished.get(number)
        return (self.progress.table.get(number) if packed is None else packed.progress) is not None

    def lost_with(self, number: int) -> str | None:
        """Return the ancestor cluster that knew the outcome of an id without a record, or None."""
        single = self.lost.get(number)
        if single is not None:
            return single.cluster
        for first in self._ranges:
            if first <= number <= self.lost.rows[first].last:
                return self.lost.rows[first].cluster
        return None

    @property
    def ancestors(self) -> list[Lost]:
        """The clusters that this one was restored from, oldest first."""
        return [self.lost.rows[first] for first in self._ranges]

    def after(self, state: Selection | None, number: int | None) -> Iterator[int]:
        """Yield the sorted ids above `number`. They may include transactions in other states."""
        tables: Sequence[Rows[int, Any]] = (self.table, self.finished.whole, self.finished.shrunk)
        if state == "lost" or state in self.lists:
            tables = (self.lists.get(state, self.lost),)
        return merge(*[table.order.after(number) for table in tables if table.order is not None])

    def with_parts_after(self, number: int | None) -> Iterator[int]:
        """Yield the sorted ids above `number` of the commits that may have prepared parts."""
        assert self.with_parts.order is not None
        return self.with_parts.order.after(number)

    def listed(self, state: Selection) -> Iterator[int]:
        """Yield the ids of the open, committed or undoing transactions, oldest first."""
        return self.after(state, None)

    def count(self) -> dict[str, int]:
        """Return the counts by state. "over" covers aborted and finished transactions."""
        listed = {str(state): len(self.lists[state]) for state in LISTED if state != "undoing"}
        return {**listed, "over": len(self.table) + len(self.finished) - sum(listed.values())}

    def count_of(self, state: Selection) -> int:
        """Return the number of open, committed, undoing or lost transactions."""
        return len(self.lost) - len(self._ranges) if state == "lost" else len(self.lists[state])

    def put(self, number: int, record: Transaction) -> None:
        """Insert or replace a record."""
        old = self.table.get(number)
        if old is None and self.finished.size(number):
            self.finished.update(number, record=record)
            return
        before, now = None if old is None else selection_of(old), selection_of(record)
        self._store.put(self.table, number, record)
        if old is None and record.key is not None:
            self._store.set(self.keys, record.key, number)
        if before != now:
            for state in (before, now):
                if state in self.lists:
                    self._store.set_ordered(self.lists[state], number, state == now)
            if before == "committed" or (now == "committed" and self._may_prepare(number, record)):
                self._store.reorder(self.with_parts, number)
            if now not in self.lists:
                self.windows.leave(number, record)

    def _may_prepare(self, number: int, record: Transaction) -> bool:
        """Return False for a run with hooks and for an outbox's message, which prepare no parts.

        These are the transactions that pile up as committed while a receiver is down.
        """
        if self.progress.ask(number) is not None:
            return not any(map(is_hook, record.names()))
        if KEY_MARK not in (record.key or ""):
            return True
        # A receiver may derive the key of its own two-phase commit from a message's.
        waiting = [one.name for one in record.participants if not one.acked]
        return len(self.callbacks.pending(number, waiting)) < len(waiting)

    def add_attempts(
        self,
        number: int,
        name: str,
        attempts: Sequence[Attempt],
        *,
        keeps_earlier: bool = True,
    ) -> History:
        """Extend the history of a participant, and return it."""
        packed = self.finished.get(number)
        if packed is None:
            history = self.progress.attempts.get((number, name)) or History()
            history = history.extended(attempts, keeps_earlier=keeps_earlier)
            self._store.put(self.progress.attempts, (number, name), history)
            return history
        known = packed.history()
        history = known.get(name, History()).extended(attempts, keeps_earlier=keeps_earlier)
        known[name] = history
        self.finished.update(number, histories=tuple(map(known.get, packed.record.names())))
        return history

    def pack(self, number: int, record: Transaction) -> None:
        """Replace all rows of a transaction without pending callbacks by one."""
        if record.key is not None and self.keys.get(record.key) == number:
            number = self.keys[record.key]  # sharing the object saves 32 bytes
        details, owner = self.details(number, record), self.owners.of(number)
        self._store.delete(self.table, number)
        self.progress.drop(number, record.names())
        self.owners.drop(number)
        self.finished.add(number, owner, details)

    def interrupt(self, number: int, record: Transaction) -> None:
        """Keep the details of a lost transaction for the operator, if it is tracked."""
        store, progress = self._store, self.progress
        details = self.details(number, record)
        if details.progress is None:
            progress.drop(number, record.names())
            return
        store.put(progress.interrupted, number, record)
        if details.options is not None:
            store.put(progress.options, number, replace(details.options, headers={}, trace={}))
        if details.plan is not None and store.level >= BUDGETED:
            store.put(progress.plans, number, details.plan.without_headers())

    def delete(self, number: int, record: Transaction) -> None:
        """Delete a record. Its key may already belong to a newer transaction."""
        if self.table.get(number) is None:
            self.finished.delete(number)
        else:
            self._store.delete(self.table, number)
            self.windows.leave(number, record)
        if record.key is not None and self.keys.get(record.key) == number:
            self._store.unset(self.keys, record.key)

    def delete_lost(self, number: int, lost: Lost) -> None:
        """Delete a single lost transaction, and release its key."""
        self._store.delete(self.lost, number)
        if lost.key is not None:
            self._store.unset(self.keys, lost.key)

    def rebuild(self) -> Iterator[None]:
        """Rebuild the indexes from the tables, in steps."""
        listed: dict[Selection | None, dict[int, bool]] = {state: {} for state in self.lists}
        with_parts: dict[int, bool] = {}
        for numbers, records in self.table.scan():
            for number, record in zip(numbers, records, strict=True):
                self._index_key(record.key, number)
                if (state := selection_of(record)) in listed:
                    listed[state][number] = True
                if state == "committed" and self._may_prepare(number, record):
                    with_parts[number] = True
            yield
        for selection, index in self.lists.items():
            yield from index.load_incrementally(listed[selection])
        yield from self.with_parts.load_incrementally(with_parts)
        self.with_parts.rows = self.lists["committed"].rows
        yield from self.windows.rebuild(self.table)
        yield from self.finished.remembered.rebuild()
        for keys in self.finished.named():
            for key, number in keys:
                self._index_key(key, number)
            yield
        for first, lost in self.lost.rows.items():
            self._index_key(lost.key, first)
        self._ranges = [first for first, lost in self.lost.rows.items() if lost.last != first]

    def _index_key(self, key: str | None, number: int) -> None:
        # An expired record may share its key with a newer transaction, even a lost one.
        if key is not None and number > self.keys.get(key, 0):
            self.keys[key] = number
