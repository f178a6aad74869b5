"""Rows by key, the base of tables and of sorted indexes."""

from collections.abc import Hashable, Iterable, Iterator
from typing import Any, Generic, TypeVar

from raftcoord.machine.store.sorted_keys import SortedKeys

K = TypeVar("K", bound=Hashable)
R = TypeVar("R")

PER_YIELD = 256
"""Records per step of an operation that must not block the event loop."""


def clear_incrementally(rows: dict[Any, Any]) -> Iterator[None]:
    """Empty a dict in steps. Freeing a million records at once would block the event loop."""
    while rows:
        for _ in range(min(len(rows), PER_YIELD)):
            rows.popitem()
        yield


class Rows(Generic[K, R]):
    """Rows by key. Unless they are a `Table`, they are an index, and not in snapshots.

    Args:
        ordered: also keep the keys sorted, for paginated listings.
    """

    __slots__ = ("order", "rows")

    def __init__(self, *, ordered: bool) -> None:
        self.rows: dict[K, R] = {}
        self.order: SortedKeys[K] | None = SortedKeys() if ordered else None

    def get(self, key: K) -> R | None:
        return self.rows.get(key)

    def __getitem__(self, key: K) -> R:
        return self.rows[key]

    def items(self) -> Iterable[tuple[K, R]]:
        """Return all keys and records, in insertion order."""
        return self.rows.items()

    def __len__(self) -> int:
        return len(self.rows)

    def with_prefix(self, prefix: str, after: str | None) -> Iterator[Any]:
        """Yield the sorted keys of an ordered table that have the prefix and follow `after`."""
        assert self.order is not None
        start: Any = after
        if prefix and (after is None or after < prefix):
            start = prefix
            if start in self.rows:
                yield prefix
        for name in self.order.after(start):
            if not str(name).startswith(prefix):
                return
            yield name

    def load_incrementally(self, rows: dict[K, R]) -> Iterator[None]:
        """Fill an empty table, in steps."""
        self.rows = rows
        if self.order is not None:
            yield from self.order.fill(rows)

    def free_incrementally(self) -> Iterator[None]:
        """Free the memory in steps. The table must not be used afterwards."""
        yield from clear_incrementally(self.rows)
        if self.order is not None:
            yield from self.order.free_incrementally()
