"""The runs that health must examine. One that waits for its time costs no survey anything."""

from collections.abc import Iterable
from itertools import islice, takewhile

from raftcoord.machine.store.sorted_keys import SortedKeys


class Watchlist:
    """The unfinished runs, each either to be examined or postponed.

    Args:
        numbers: the transactions to examine first. Health removes those that are no runs.

    Attributes:
        pending: those to examine. Add a run whenever it changes.
    """

    def __init__(self, numbers: Iterable[int] = ()) -> None:
        self.pending: dict[int, None] = dict.fromkeys(numbers)
        self._due: dict[int, int] = {}
        self._order: SortedKeys[tuple[int, int]] = SortedKeys()

    def postpone(self, number: int, due: int) -> None:
        """Skip a run that is due at this cluster time, unless it changes."""
        self.remove(number)
        self._due[number] = due
        self._order.update([(due, number)], present=[(due, number)])

    def remove(self, number: int) -> None:
        """Forget a transaction."""
        self.pending.pop(number, None)
        if number in self._due:
            self._order.update([(self._due.pop(number), number)], present=())

    def resume(self, due_before: float, limit: int) -> int:
        """Make up to `limit` runs pending that were due before a time. Return their number."""
        early = takewhile(lambda entry: entry[0] < due_before, self._order.after(None))
        numbers = [number for _, number in islice(early, limit)]
        for number in numbers:
            self.remove(number)
            self.pending[number] = None
        return len(numbers)
