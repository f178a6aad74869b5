"""The table of transactions, and the ways to find one in it: by id, by state, by its caller's key.

Open and committed ones are listed apart: few among many that are finished, and they are whom an
operator looks for. The lists follow from the table.
"""

from collections.abc import Iterator

from raftcoord.commands import TransactionState
from raftcoord.machine.store.tables import Store, Table
from raftcoord.machine.transactions.records import Lost, Transaction

LISTED: tuple[TransactionState, ...] = ("open", "committed")


class TransactionTable:
    """The table. keys: a caller's key → the transaction that it names. lost: the first id of each
    range of which not all is known → the range."""

    def __init__(self, ledger: Store) -> None:
        self._ledger = ledger
        self.table: Table[int, Transaction] = Table("transactions", int, Transaction, ordered=True)
        self.lists: dict[TransactionState | None, Table[int, bool]] = {
            state: Table(state, int, bool, ordered=True) for state in LISTED
        }
        self.keys: dict[str, int] = {}
        self.lost: Table[int, Lost] = Table("lost", int, Lost)
        self._ranges: list[int] = []

    def lost_with(self, number: int) -> str | None:
        """The cluster that alone knew what became of an id without a record."""
        single = self.lost.get(number)
        if single is not None:
            return single.cluster
        for first in self._ranges:
            if first <= number <= self.lost.rows[first].last:
                return self.lost.rows[first].cluster
        return None

    @property
    def ancestors(self) -> list[Lost]:
        """The clusters whose states this one comes from, the oldest first."""
        return [self.lost.rows[first] for first in self._ranges]

    def after(self, state: TransactionState | None, number: int | None) -> Iterator[int]:
        """Ids above that number, ascending; others than of this state may be among them."""
        order = self.lists[state].order if state in self.lists else self.table.order
        assert order is not None
        return order.after(number)

    def listed(self, state: TransactionState) -> Iterator[int]:
        """The open or the committed ones, in the order in which they were begun."""
        return self.after(state, None)

    def count(self) -> dict[str, int]:
        """How many there are by state; "over": aborted, or finished, and not forgotten yet."""
        listed = {str(state): len(self.lists[state]) for state in LISTED}
        return {**listed, "over": len(self.table) - sum(listed.values())}

    def put(self, number: int, record: Transaction) -> None:
        """Put a record, new or not."""
        old = self.table.get(number)
        before, now = None if old is None else old.state, record.state
        self._ledger.put(self.table, number, record)
        if old is None and record.key is not None:
            self._ledger.set(self.keys, record.key, number)
        if before != now:
            for state in (before, now):
                if state in self.lists:
                    self._ledger.enlist(self.lists[state], number, state == now)

    def delete(self, number: int, record: Transaction) -> None:
        """Take one out that is over; its key may be another's by now."""
        self._ledger.delete(self.table, number)
        if record.key is not None and self.keys.get(record.key) == number:
            self._ledger.unset(self.keys, record.key)

    def rebuild(self) -> None:
        """Make the lists from the table."""
        rows = self.table.rows.items()
        for state, index in self.lists.items():
            index.load({number: True for number, record in rows if record.state == state})
        lost = {item.key: number for number, item in self.lost.rows.items() if item.key is not None}
        known = {record.key: number for number, record in rows if record.key is not None}
        self.keys = lost | known
        self._ranges = [first for first, lost in self.lost.rows.items() if lost.last != first]
