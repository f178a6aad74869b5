"""Owners of transactions: the identities that the memory budget charges for their rows."""

from collections.abc import Callable
from typing import Any, Final

from raftcoord.commands import BUDGETED
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.tables import Store, Table

ACCOUNT: Final = "transactions"
_Part = Callable[[Any], Any]


class Owners:
    """Identity that began each unfinished transaction; "" without access control or below level 4.

    The other rows of a transaction are charged through this table, so its row here must be the
    first to be inserted and the last to be deleted.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        cost = Cost(ACCOUNT, 100, lambda _, owner: owner)
        self.table: Table[int, str] = Table(
            store, "transaction-owners", int, str, survives_restore="committed", cost=cost
        )

    def of(self, number: int) -> str:
        """Return the owner of a transaction."""
        return self.table.rows.get(number) or ""

    def cost(self, row: int, payload: _Part | None = None, extra: _Part | None = None) -> Cost:
        """Return the cost of a table keyed by transaction id."""
        return Cost(ACCOUNT, row, lambda number, _: self.of(number), payload, extra)

    def participant_cost(self, row: int, extra: _Part | None = None) -> Cost:
        """Return the cost of a table keyed by transaction id and participant."""
        return Cost(ACCOUNT, row, lambda key, _: self.of(key[0]), extra=extra)

    def add(self, number: int, identity: str) -> None:
        """Record the owner of a new transaction."""
        if identity and self._store.level >= BUDGETED:
            self._store.put(self.table, number, identity)

    def drop(self, number: int) -> None:
        """Delete the owner of a transaction that has no other rows left."""
        if self.of(number):
            self._store.delete(self.table, number)
