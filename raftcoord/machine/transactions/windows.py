"""Windows: the limit on the unfinished runs that relays have begun for one saga.

A backlog is safe in the outbox, whereas in the cluster it takes the memory of all other programs.
A queued begin is therefore rejected while its saga's runs weigh more than half of the free space
for transactions. The begin itself checks that, so the limit is exact for any number of relays.

A saga without such runs may always begin one, so a window delays rows but starves none. A run
weighs nothing during a wait, or else runs that wait for days would hold back all others. It weighs
again afterwards, even in a full window, because its later steps and its undos can fail too.
"""

from collections.abc import Iterator
from typing import Final

from msgspec.msgpack import encode

from raftcoord.commands.refusals import refuse
from raftcoord.errors import LimitReached
from raftcoord.machine.store.accounts import payload_bytes
from raftcoord.machine.store.tables import Store, Table
from raftcoord.machine.transactions.owners import ACCOUNT, Owners
from raftcoord.machine.transactions.records import Transaction
from raftcoord.shared.saga_keys import saga_prefix

RUN_WEIGHT: Final = 4_096
"""Bytes of a run without `meta`, once it has a whole history of failures."""


class Windows:
    """The weights of the unfinished runs that began queued.

    Attributes:
        table: id of a run → its weight in bytes; negated during a wait.
        weights: `saga_prefix` → the total weight of its runs that do not wait.
    """

    def __init__(self, store: Store, owners: Owners) -> None:
        self._store = store
        self.table: Table[int, int] = Table(
            store, "run-weights", int, int, survives_restore="committed", cost=owners.cost(80)
        )
        self.weights: dict[str, int] = {}

    def require_room(self, record: Transaction, free: int | None) -> None:
        """Raise LimitReached if the window for a new run is full.

        Args:
            free: bytes that transactions may still take, or None if nothing limits them.
        """
        saga = saga_prefix(record.key)
        if free is not None and (self.weights.get(saga) or 0) > free // 2:
            raise refuse(LimitReached, field=ACCOUNT, limit=free // 2, name=saga, reason="window")

    def enter(self, number: int, record: Transaction) -> None:
        """Count a new run in its saga's window."""
        weight = RUN_WEIGHT + len(encode(record.meta)) + payload_bytes(record.meta)
        self._store.put(self.table, number, weight)
        self._store.add(self.weights, saga_prefix(record.key), weight)

    def leave(self, number: int, record: Transaction) -> None:
        """Stop counting a transaction, if it is in a window."""
        if weight := self.table.rows.get(number):
            self._store.delete(self.table, number)
            if weight > 0:
                self._store.add(self.weights, saga_prefix(record.key), -weight)

    def set_waiting(self, number: int, record: Transaction, *, is_waiting: bool) -> None:
        """Stop counting a run for its wait, or count it again, if it is in a window."""
        weight = self.table.rows.get(number)
        if weight and is_waiting != (weight < 0):
            self._store.put(self.table, number, -weight)
            self._store.add(self.weights, saga_prefix(record.key), -weight)

    def rebuild(self, records: Table[int, Transaction]) -> Iterator[None]:
        """Recompute the totals, in steps."""
        self.weights = {}
        for numbers, weights in self.table.scan():
            for number, weight in zip(numbers, weights, strict=True):
                if weight < 0:
                    continue
                saga = saga_prefix(records[number].key)
                self.weights[saga] = self.weights.get(saga, 0) + weight
            yield
