"""The choice of the operations that a commit runs, and the limit on its work."""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from itertools import accumulate

from msgspec import Struct, field

from raftcoord.commands import (
    AddToKey,
    Choice,
    Comparison,
    DeleteKeys,
    KeyBounds,
    KeyOperation,
    PutKey,
    ReadKeys,
    Span,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import LimitReached
from raftcoord.machine.keys.records import ABSENT, Entry, Packed, unpack

Rows = Callable[[Span, int], dict[bytes, Packed]]
"""Returns the first keys of a span with their entries, up to a number."""
Action = PutKey | AddToKey | DeleteKeys | ReadKeys


class Plan(Struct):
    """The operations of one commit whose conditions hold.

    Attributes:
        actions: the operations to run, in order.
        failed: see `KeysCommitted`.
        version: the version that the changes get.
        spent_keys: keys that the commit has compared or changed.
        spent_bytes: size of their present entries.
    """

    version: int = 0
    actions: list[Action] = field(default_factory=list)
    failed: list[int] = field(default_factory=list)
    spent_keys: int = 0
    spent_bytes: int = 0

    @property
    def keys_left(self) -> int:
        """Further keys that the commit may compare or change."""
        return KeyBounds.COMMIT_KEYS - self.spent_keys

    def spend_on_first(self, sizes: list[int]) -> int:
        """Count as many keys with entries of these sizes as the limits allow. Return how many."""
        totals = list(accumulate(sizes[: self.keys_left], initial=self.spent_bytes))
        count = bisect_right(totals, KeyBounds.COMMIT_BYTES) - 1
        self.spent_keys += count
        self.spent_bytes = totals[count]
        return count

    def spend(self, size: int) -> None:
        """Count a key that is compared or changed. Raises LimitReached beyond the limits."""
        self.spent_keys += 1
        self.spent_bytes += size
        if self.spent_keys > KeyBounds.COMMIT_KEYS:
            raise refuse(
                LimitReached, field="keys", limit=KeyBounds.COMMIT_KEYS, reason="commit-keys"
            )
        if self.spent_bytes > KeyBounds.COMMIT_BYTES:
            limit = KeyBounds.COMMIT_BYTES
            raise refuse(LimitReached, field="keys", limit=limit, reason="commit-bytes")

    def choose(self, operations: Iterable[KeyOperation], rows: Rows) -> None:
        """Decide the conditions, and add the operations of the chosen branches."""
        for operation in operations:
            if isinstance(operation, Choice):
                numbered = enumerate(operation.conditions, 1)
                failed = next((at for at, one in numbered if not self._holds(one, rows)), 0)
                self.failed.append(failed)
                self.choose(operation.otherwise if failed else operation.then, rows)
            else:
                self.actions.append(operation)

    def _holds(self, comparison: Comparison, rows: Rows) -> bool:
        found = rows(comparison.span, self.keys_left + 1).values()
        for packed in found:
            self.spend(len(packed))
        if not found:
            return comparison.field != "value" and _meets(ABSENT, comparison)
        return all(_meets(unpack(packed), comparison) for packed in found)


def _meets(entry: Entry, comparison: Comparison) -> bool:
    actual = getattr(entry, comparison.field)
    wanted = (comparison.value,) if comparison.field == "value" else comparison.numbers
    if comparison.relation == "<":
        return all(actual < one for one in wanted)
    if comparison.relation == ">":
        return all(actual > one for one in wanted)
    return (actual in wanted) == (comparison.relation == "=")
