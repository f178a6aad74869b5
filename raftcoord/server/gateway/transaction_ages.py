"""Time that transactions have spent in their current state, for metrics and problems.

The replicated state has the begin of a tracked transaction, but not that of any other, and no time
of a decision. This node therefore notes the cluster time at which it applies them. Snapshots carry
these notes, so all nodes know the same ages; see `machine.run_notes`.

A backup has no notes, and neither has a snapshot below feature level 10. The transactions in such a
snapshot count from its time. Those ages are lower bounds; see `TransactionAges.may_exceed`.

A pause is no delay. A run has no age while it waits, and counts from the end of that wait or of
its pause. One that lacks only second undos counts from when the first of them is due.
"""

from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Final

from raftcoord.machine.machine import PRIORITY_GRACE, Machine
from raftcoord.machine.run_notes import RunNotes
from raftcoord.machine.transactions.table import LISTED, Selection, selection_of
from raftcoord.server.runs.watchlist import Watchlist

SCANNED: Final = 100
"""Transactions examined per state, oldest first; a stuck one is among them."""
SLACK: Final = 1_000
"""Timestamps kept in addition to those of unfinished transactions."""


class _OpenTransactions:
    """The oldest open transactions that do not wait.

    Any number of waiting runs can precede them, so a search continues where the last one ended. Of
    the ids that it has passed, only those in `_found` and `_resumed` can be open and not wait. The
    waiting ones are in `_waits`, by the ends of their pauses.
    """

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._passed = 0
        self._found: list[int] = []
        self._resumed: dict[int, None] = {}
        self._waits = Watchlist()

    def note_wait(self, number: int) -> None:
        """Note the end of a run's pause, if it is in a wait."""
        pauses = self._machine.transactions.callbacks.pauses
        if number <= self._passed and (ends := pauses.of(number, None)):
            self._waits.postpone(number, min(ends.values()))

    def resumed(self, number: int) -> None:
        """Note that the wait of a run has ended."""
        if number <= self._passed:
            self._waits.remove(number)
            self._resumed.pop(number, None)  # to keep them in the order of their ages
            self._resumed[number] = None

    def oldest(self, now: int) -> Iterator[int]:
        """Yield up to `SCANNED` each by their begin, the end of their wait and that of a pause."""
        transactions = self._machine.transactions
        is_open = transactions.stored.lists["open"].rows
        waiting = transactions.callbacks.pauses.table.rows
        self._found = [one for one in self._found if one in is_open and one not in waiting]
        self._resumed = {
            one: None for one in self._resumed if one in is_open and one not in waiting
        }
        for number in transactions.after("open", self._passed):
            if len(self._found) == SCANNED:
                break
            self._passed = number
            if number in waiting:
                self.note_wait(number)
            else:
                self._found.append(number)
        self._waits.resume(now, SCANNED - len(self._waits.pending))
        overdue = [one for one in self._waits.pending if one in is_open]
        return chain(self._found, islice(self._resumed, SCANNED), overdue)


class TransactionAges:
    """This node's notes on when transactions entered their states.

    Args:
        clock_lag: `Gateway.clock_lag`.

    Attributes:
        entered: by a transaction's id, the cluster time of its decision, or else of the end of its
            last wait, or else of its begin.
    """

    def __init__(self, machine: Machine, clock_lag: Callable[[], int]) -> None:
        self.entered: dict[int, int] = {}
        self._machine = machine
        self._clock_lag = clock_lag
        self._complete_since = machine.clock
        self._limit = SLACK
        self._timed_entry = -1
        self._entry_time = 0
        self._open = _OpenTransactions(machine)

    def record(self, key: str) -> None:
        """Record that the last entry has begun or decided a transaction."""
        if self._timed_entry != self._machine.applied:  # once for a batch, which saves 2 %
            self._timed_entry = self._machine.applied
            # A priority command leaves the clock behind the time of its entry.
            self._entry_time = self._machine.clock + min(self._clock_lag(), PRIORITY_GRACE)
        self.entered[int(key)] = self._entry_time
        if len(self.entered) > self._limit:
            self._forget()

    def progressed(self, key: str, *, has_resumed: bool) -> None:
        """Record that the last entry has ended the wait of a run, or else may have paused it."""
        if has_resumed:
            self.record(key)
            self._open.resumed(int(key))
        if self._machine.transactions.callbacks.pauses.table.rows:
            self._open.note_wait(int(key))

    def snapshot_installed(self, notes: RunNotes | None) -> None:
        """Continue the snapshot's notes. Without any, let its transactions count from now."""
        self.entered = {} if notes is None else notes.entered
        self._complete_since = self._machine.clock if notes is None else notes.complete_since
        self._limit = 2 * len(self.entered) + SLACK
        self._open = _OpenTransactions(self._machine)

    def longest(self, state: Selection) -> float:
        """Return the most seconds that a transaction has been in `state`, or 0 if none is."""
        number = self.oldest(state)
        return 0.0 if number is None else self._age(number, state, self._complete_since)

    def oldest(self, state: Selection) -> int | None:
        """Return the transaction that has been in `state` the longest, or None if none is."""
        return max(
            self._scanned(state),
            key=lambda number: self._age(number, state, self._complete_since),
            default=None,
        )

    def may_exceed(self, state: Selection, seconds: float) -> bool:
        """Return whether a transaction may be in `state` for longer, although `longest` is not."""
        if self.longest(state) > seconds:
            return False
        for number in self._scanned(state):
            tracked = self._machine.transactions.progress.table.get(number)
            earliest = 0 if tracked is None else tracked.begun
            if self._age(number, state, earliest) > seconds:
                return True
        return False

    def _scanned(self, state: Selection) -> Iterator[int]:
        now = self._machine.clock + self._clock_lag()
        if state == "open":
            return self._open.oldest(now)
        listed = self._machine.transactions.listed(state)
        return islice((number for number in listed if self._paused_until(number) <= now), SCANNED)

    def _age(self, number: int, state: Selection, assumed: int) -> float:
        """Return the seconds that a transaction has been in its state.

        Args:
            assumed: the cluster time at which it entered the state, if that is unknown.
        """
        progress = self._machine.transactions.progress
        tracked = progress.table.get(number)
        if tracked is not None and state == "open":
            ends = self._machine.transactions.callbacks.pauses.of(number, None)
            since = max(tracked.begun, self.entered.get(number, 0), min(ends.values(), default=0))
        else:
            # A delay that the caller has asked for does not count.
            since = max(self.entered.get(number, assumed), progress.delayed_until(number) or 0)
            since = max(since, self._paused_until(number))
        return max(self._machine.clock + self._clock_lag() - since, 0) / 1000

    def _paused_until(self, number: int) -> int:
        """Return the first end of a pause, if all that a decided run lacks has paused; or 0."""
        transactions = self._machine.transactions
        record = transactions.table[number]
        if not (ends := transactions.callbacks.pauses.of(number, record.decision)):
            return 0
        return min(ends.get(one.name, 0) for one in record.participants if not one.acked)

    def _forget(self) -> None:
        """Discard the timestamps of finished transactions."""
        table = self._machine.transactions.table
        entered = self.entered
        self.entered = {}
        for number, when in entered.items():
            record = table.get(number)
            if record is not None and selection_of(record) in LISTED:
                self.entered[number] = when
        self._limit = 2 * len(self.entered) + SLACK
