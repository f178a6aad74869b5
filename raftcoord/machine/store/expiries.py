"""Shared deadlines for rows that are many and are kept long, such as slots.

A deadline of its own costs a row 230 bytes. Here, rows that expire at about the same time share
one, and cost only their encoded key. A row is collected up to 1/1024 of its lifetime late, and
at most 66 s, so its resource must itself treat an expired row as absent.
"""

from collections.abc import Callable
from typing import Any, Final, Generic, TypeVar

from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import PackedTable, Store, Survival, Table

K = TypeVar("K", int, str)

CHUNK: Final = 32
"""Keys per row of the table, which bounds the work of one expiry."""
PRECISION: Final = 10
"""A lifetime is rounded up by less than 2^-PRECISION of itself. With 6, the 4,900 sagas of half a
minute expired together and delayed requests by 0.3 s."""
MAX_ROUNDING: Final = 1 << 16
"""Milliseconds."""


class Expiries(Generic[K]):
    """Keys by the time at which they are due. Use it only from feature level 4 on.

    Args:
        name: name of the timer, and prefix of the names of its tables.
        key: type of the keys.
        collect: called with a key that is due. A key cannot be withdrawn, so its row may have been
            deleted or renewed since.
        account: the account that is charged.
    """

    def __init__(
        self,
        store: Store,
        deadlines: Deadlines,
        name: str,
        key: Any,
        collect: Callable[[K], None],
        *,
        account: str,
        survives_restore: Survival,
    ) -> None:
        self._store = store
        self._deadlines = deadlines
        self._name = name
        self._collect: Callable[[K], None] = collect
        self.chunks: PackedTable[tuple[int, int], list[K]] = PackedTable(
            store,
            f"{name}-keys",
            tuple[int, int],
            list[key],
            survives_restore=survives_restore,
            cost=Cost(account, 150),
        )
        self._last_chunks: Table[int, int] = Table(
            store,
            f"{name}-times",
            int,
            int,
            survives_restore=survives_restore,
            cost=Cost(account, 400),
        )
        deadlines.on(name, self._expire, survives_restore=survives_restore)

    def add(self, key: K, ends: int) -> None:
        """Schedule a call of `collect` for the key, at or soon after this cluster time in ms."""
        store = self._store
        lifetime = max(ends - store.time, 0)
        rounding = min(1 << max(lifetime.bit_length() - 1 - PRECISION, 0), MAX_ROUNDING)
        due = ends + -ends % rounding
        last = self._last_chunks.get(due)
        if last is None:
            self._deadlines.arm((self._name, due), due)
        elif len(keys := self.chunks[due, last]) < CHUNK:
            keys.append(key)
            store.put(self.chunks, (due, last), keys)
            return
        last = 0 if last is None else last + 1
        store.put(self._last_chunks, due, last)
        store.put(self.chunks, (due, last), [key])

    def _expire(self, due: int) -> None:
        store, last = self._store, self._last_chunks[due]
        keys = self.chunks[due, last]
        store.delete(self.chunks, (due, last))
        if last:
            store.put(self._last_chunks, due, last - 1)
            self._deadlines.arm((self._name, due), due)
        else:
            store.delete(self._last_chunks, due)
            self._deadlines.disarm((self._name, due))
        for key in keys:
            self._collect(key)
