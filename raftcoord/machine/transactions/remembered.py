"""Remembered keys: what is left of a transaction with `remember` after its first hour.

A webhook can be repeated for days, and must not begin its run again. But keys that were charged to
the budget for 35 days would make it reject programs that fit with one hour. So they are not
charged, like the history of keys, and the oldest are deleted beyond a limit of their own.

That limit does not follow the free space. A cluster that fills up makes outbox rows wait, and a
repeat among those rows must still find its key.

Rows are deleted in the order of their ids, which is that of their begins. That needs no further
index and only one deadline, but an expired row can wait behind that of a slower transaction.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any, Final

from msgspec import Raw

from raftcoord.commands import TransactionBounds
from raftcoord.machine.budget import Budget
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.deadlines import NEVER, Deadlines
from raftcoord.machine.store.expiries import CHUNK, MAX_ROUNDING
from raftcoord.machine.store.rows import PER_YIELD
from raftcoord.machine.store.tables import PackedTable, Record, Store
from raftcoord.machine.transactions.owners import ACCOUNT

SPACE_DIVISOR: Final = 4
ROW_BYTES: Final = 160
"""Bytes counted for a row's objects and index entries. Its MessagePack counts twice, because the
index has a copy of the key. With a key of 40 characters that makes 330; CPython allocated 314 to
362."""
_LARGEST_ROW: Final = 1_536
"""Bytes. A key and a participant's name have at most 256 each."""
_NAME: Final = "remembered"
_TIMER: Final = (_NAME, 0)


class Remembered(Record, frozen=True):
    """Row of a remembered key.

    Args:
        body: the `finished.Remains`.
    """

    key: str | None
    forget_at: int
    body: Raw


class RememberedKeys:
    """The remembered keys by transaction id. The table is empty below level 10.

    Args:
        collect: called with the id of a row that must go. It calls `delete`.
    """

    def __init__(
        self, store: Store, deadlines: Deadlines, budget: Budget, collect: Callable[[int], None]
    ) -> None:
        self._store = store
        self._deadlines = deadlines
        self._budget = budget
        self._collect = collect
        self.table: PackedTable[int, Remembered] = PackedTable(
            store,
            _NAME,
            int,
            Remembered,
            survives_restore="committed",
            ordered=True,
            cost=Cost(row=0),
        )
        self._total = {"bytes": 0}
        deadlines.on(_NAME, self._trim, survives_restore="committed")

    # Reads.

    @property
    def size(self) -> int:
        """Bytes of all rows."""
        return self._total["bytes"]

    @property
    def limit(self) -> int:
        """Bytes beyond which the oldest rows are deleted."""
        return self._budget.largest_space(ACCOUNT) // SPACE_DIVISOR

    def reach(self) -> int:
        """Return the milliseconds for which a key now outlasts its transaction."""
        if self.size + _LARGEST_ROW <= self.limit:
            return TransactionBounds.REMEMBERED
        # The first row alone could be that of a transaction which was stuck for days.
        expires = min(self.table[number].forget_at for number in self._oldest())
        return TransactionBounds.REMEMBERED - max(expires - self._store.clock, 0)

    def _oldest(self) -> list[int]:
        return self._store.keys_between(self.table, 0, NEVER, CHUNK)

    # Changes.

    def add(self, number: int, row: Remembered) -> None:
        """Store a new row."""
        self._store.put(self.table, number, row)
        self._count(number, 1)
        self._schedule(row)

    def delete(self, number: int) -> None:
        """Delete a row."""
        self._count(number, -1)
        self._store.delete(self.table, number)

    def limit_changed(self) -> None:
        """Let the next entries delete the rows that exceed the limit."""
        if self.size > self.limit:
            self._deadlines.arm_by(_TIMER, self._store.clock)

    def _count(self, number: int, sign: int) -> None:
        packed: Any = self.table.rows[number]
        self._store.set(self._total, "bytes", self.size + sign * (ROW_BYTES + 2 * len(packed)))

    def _schedule(self, row: Remembered) -> None:
        """Make sure that `_trim` runs after a row has expired, and at once beyond the limit."""
        # The delay lets one entry delete the rows of a whole minute.
        due = self._store.clock if self.size > self.limit else row.forget_at + MAX_ROUNDING
        self._deadlines.arm_by(_TIMER, due)

    def _trim(self, _: int) -> None:
        """Delete a few of the oldest rows, if they have expired or exceed the limit."""
        self._deadlines.disarm(_TIMER)
        for number in self._oldest():
            row = self.table[number]
            if self.size <= self.limit and row.forget_at > self._store.clock:
                self._schedule(row)
                return
            self._collect(number)
        if self.size:
            self._deadlines.arm(_TIMER, self._store.clock)

    def rebuild(self) -> Iterator[None]:
        """Recompute the size from the table, in steps."""
        rows: Iterator[Any] = iter(self.table.rows.values())
        while batch := list(islice(rows, PER_YIELD)):
            self._total["bytes"] += ROW_BYTES * len(batch) + 2 * sum(map(len, batch))
            yield
