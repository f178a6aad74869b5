"""Table of transactions, indexed by id, state and caller-defined key.

Open, committed and undoing transactions have their own indexes, because operators look for them and
they are few among many finished ones. The indexes are derived from the table.
"""

from collections.abc import Iterator
from typing import Literal

from raftcoord.commands import TransactionState
from raftcoord.machine.store.tables import Rows, Store, Table
from raftcoord.machine.transactions.records import Lost, Transaction

Selection = Literal[TransactionState, "undoing", "lost"]
"""Filter of a listing."""
LISTED: tuple[Selection, ...] = ("open", "committed", "undoing")


def selection_of(record: Transaction) -> Selection:
    """Return the narrowest filter that matches a record."""
    return "undoing" if record.undoing else record.state


class TransactionTable:
    """Transactions and their indexes.

    Attributes:
        keys: caller-defined key → transaction id.
        lost: first id → range of ids with unknown outcomes.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self.table: Table[int, Transaction] = Table(
            store, "transactions", int, Transaction, survives_restore="committed", ordered=True
        )
        self.lists: dict[Selection | None, Rows[int, bool]] = {
            state: Rows(ordered=True) for state in LISTED
        }
        self.keys: dict[str, int] = {}
        self.lost: Table[int, Lost] = Table(
            store, "lost", int, Lost, survives_restore="committed", ordered=True
        )
        self._ranges: list[int] = []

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
        order = (self.lost if state == "lost" else self.lists.get(state, self.table)).order
        assert order is not None
        return order.after(number)

    def listed(self, state: Selection) -> Iterator[int]:
        """Yield the ids of the open, committed or undoing transactions, oldest first."""
        return self.after(state, None)

    def count(self) -> dict[str, int]:
        """Return the counts by state. "over" covers aborted and finished transactions."""
        listed = {str(state): len(self.lists[state]) for state in LISTED if state != "undoing"}
        return {**listed, "over": len(self.table) - sum(listed.values())}

    def count_of(self, state: Selection) -> int:
        """Return the number of open, committed, undoing or lost transactions."""
        return len(self.lost) - len(self._ranges) if state == "lost" else len(self.lists[state])

    def put(self, number: int, record: Transaction) -> None:
        """Insert or replace a record."""
        old = self.table.get(number)
        before, now = None if old is None else selection_of(old), selection_of(record)
        self._store.put(self.table, number, record)
        if old is None and record.key is not None:
            self._store.set(self.keys, record.key, number)
        if before != now:
            for state in (before, now):
                if state in self.lists:
                    self._store.set_ordered(self.lists[state], number, state == now)

    def delete(self, number: int, record: Transaction) -> None:
        """Delete a record. Its key may already belong to a newer transaction."""
        self._store.delete(self.table, number)
        if record.key is not None and self.keys.get(record.key) == number:
            self._store.unset(self.keys, record.key)

    def delete_lost(self, number: int, lost: Lost) -> None:
        """Delete a single lost transaction, and release its key."""
        self._store.delete(self.lost, number)
        if lost.key is not None:
            self._store.unset(self.keys, lost.key)

    def rebuild(self) -> None:
        """Rebuild the indexes from the table."""
        rows = self.table.rows.items()
        for state, index in self.lists.items():
            index.load({number: True for number, record in rows if selection_of(record) == state})
        lost = {item.key: number for number, item in self.lost.rows.items() if item.key is not None}
        known = {record.key: number for number, record in rows if record.key is not None}
        # An expired record may share its key with a newer transaction, even a lost one.
        self.keys = known | {key: max(number, known.get(key, 0)) for key, number in lost.items()}
        self._ranges = [first for first, lost in self.lost.rows.items() if lost.last != first]
