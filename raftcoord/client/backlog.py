"""The unread changes of a watch, which its event loop can lend to reading threads.

A visit to the background thread takes about ten times as long as receiving a change, so one visit
must serve many reads. Two simpler ways fail:

- A visit returns a batch, which the reader keeps. An interrupted visit must then put its batch
  back, a second reader overtakes it, and the limit on unread changes does not count it.
- Readers take changes from the backlog under a lock. A signal handler that closes the watch waits
  for the background thread, which may wait for the lock that the interrupted reader holds.

So a visit removes nothing. It puts references to the oldest changes into a `Loan`, from whose left
end the readers take them. The backlog later drops as many changes as are missing from the loan. It
has one loan at a time, and recalls the rest of that loan from the right end, so a concurrent reader
still gets the oldest change. The threads share only one deque, whose pops are thread-safe.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import copy
from operator import itemgetter
from typing import Any, Final, Generic, TypeVar

LENT_AT_ONCE: Final = 500
"""Changes after which a loan gets no further unit."""
_T = TypeVar("_T")
_U = TypeVar("_U")


class Loan(Generic[_T, _U]):
    """The changes that threads may read without the event loop, in units such as commits.

    Args:
        split: turns changes into consecutive units, each with the number of its changes. An
            exception among them is a unit of its own.

    Attributes:
        units: the unread units, oldest first.
    """

    def __init__(
        self, split: Callable[[Iterator[_T]], Iterator[tuple[_U | Exception, int]]]
    ) -> None:
        self.split = split
        self.units: deque[_U | Exception] = deque()
        self._oldest: Iterator[_U | Exception] = iter(self.units.popleft, None)

    def take(self) -> _U:
        """Remove the oldest unit in any thread, and return or raise it. IndexError means none."""
        # A signal handler may raise after any call, and would lose the result of `popleft()`.
        # Between a step of a loop and its body, it does not run.
        for unit in self._oldest:
            if isinstance(unit, Exception):
                raise copy(unit)  # the backlog still has it, and would keep the traceback alive
            return unit
        raise AssertionError("a unit is never None")


class Backlog(Generic[_T]):
    """A queue of changes. Only its event loop may call its methods."""

    def __init__(self) -> None:
        self._changes: deque[tuple[_T, int]] = deque()  # each with its share of a message's bytes
        self._bytes = 0
        self._loan: Loan[_T, Any] | None = None
        self._lent: deque[int] = deque()  # for each lent unit, the number of its changes

    def __len__(self) -> int:
        self._drop_read()
        return len(self._changes)

    @property
    def size(self) -> int:
        """Bytes of the unread changes."""
        self._drop_read()
        return self._bytes

    def add(self, changes: list[_T], size: int) -> None:
        """Append the changes of one message, which has `size` bytes."""
        share = size // len(changes)
        self._changes += [(change, share) for change in changes]
        self._bytes += share * len(changes)

    def pop(self) -> _T:
        """Remove and return the oldest change. Use either this method and `take`, or `lend`."""
        assert self._loan is None, "a thread may be reading this change"
        change, size = self._changes.popleft()
        self._bytes -= size
        return change

    def take(self, is_wanted: Callable[[_T], bool]) -> list[_T]:
        """Remove and return the oldest changes, up to the first that is not wanted."""
        changes = []
        while self._changes and is_wanted(self._changes[0][0]):
            changes.append(self.pop())
        return changes

    def lend(self, loan: Loan[_T, Any]) -> None:
        """Fill a loan with the oldest unread changes, unless it still has some."""
        if loan.units:
            return
        self._recall()
        self._loan = loan
        units, total = [], 0
        for unit, count in loan.split(map(itemgetter(0), self._changes)):
            units.append(unit)
            self._lent.append(count)
            total += count
            if total >= LENT_AT_ONCE:
                break
        loan.units += units

    def _recall(self) -> None:
        """Empty the current loan. Its unread changes stay in the backlog."""
        with suppress(IndexError):  # a reader may take the last unit at any moment
            while self._loan is not None:
                self._loan.units.pop()
                self._lent.pop()
        self._drop_read()

    def _drop_read(self) -> None:
        if self._loan is not None:
            read = len(self._lent) - len(self._loan.units)
            count = sum([self._lent.popleft() for _ in range(read)])
            self._bytes -= sum([self._changes.popleft()[1] for _ in range(count)])
