"""The identities that are charged for rows whose records name none, such as ring members.

A released record type cannot get a new field, so each such table has a second one: key → identity.
That stays empty without access control and below feature level 5; no identity pays for those rows.

The store looks up a row's payer whenever it charges or refunds the row, also in a rollback. The
payer must therefore be written before the row, be deleted after it, and not change in between.
"""

from collections.abc import Hashable
from typing import Any, Final, Generic, TypeVar

from raftcoord.commands import IDENTITY_SHARES
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.tables import Store, Table

K = TypeVar("K", bound=Hashable)
R = TypeVar("R")

ROW_BYTES: Final = 100


class Payers(Generic[K]):
    """Payer of each row of one table. Its rows must be inserted and deleted through this class.

    Args:
        name: name of the table of payers.
        key: type of the keys.
        account: the account that is charged.
        survives_restore: the same as for the other table.
    """

    def __init__(
        self, store: Store, name: str, key: Any, *, account: str, survives_restore: bool
    ) -> None:
        self._store = store
        cost = Cost(account, ROW_BYTES, identity=lambda _, identity: identity)
        self.table: Table[K, str] = Table(
            store, name, key, str, survives_restore=survives_restore, cost=cost
        )

    def of(self, key: K, record: object = None) -> str:
        """Return the payer of a row, or "". This method can serve as a `Cost.identity`."""
        return self.table.rows.get(key) or ""

    def put(self, table: Table[K, R], key: K, record: R, identity: str) -> None:
        """Insert or replace a row, and charge it to the identity; "" keeps its payer."""
        store = self._store
        if identity and identity != self.of(key) and store.level >= IDENTITY_SHARES:
            if table.get(key) is not None:
                store.delete(table, key)  # refunds the former payer
            store.put(self.table, key, identity)
        store.put(table, key, record)

    def delete(self, table: Table[K, R], key: K) -> None:
        """Delete an existing row and its payer."""
        self._store.delete(table, key)
        if self.of(key):
            self._store.delete(self.table, key)
