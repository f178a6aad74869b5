"""Delivery state of the callbacks that request votes and deliver decisions.

A row exists from the start of its transaction until the participant acknowledges or the transaction
is deleted. The leader reads pending callbacks here and records each failure, so a new leader
continues with the same backoff and any node can report the progress. Failures are batched into at
most one entry per second, however many receivers are down.

Recording is best effort: an attempt that was not recorded is repeated.
"""

from msgspec.structs import replace

from raftcoord.commands import STEP_DETAILS, CallbackNote, TransactionBounds
from raftcoord.machine.store.tables import Record, Store, Table
from raftcoord.machine.transactions.failures import Failures
from raftcoord.machine.transactions.owners import Owners
from raftcoord.machine.transactions.pauses import Pauses


class Callback(Record, frozen=True):
    """Pending callback.

    Args:
        due: earliest cluster time for the next attempt.
        error: error of the last attempt.
    """

    url: str
    attempts: int = 0
    due: int = 0
    error: str | None = None


class Callbacks:
    """The table of callbacks that are not acknowledged.

    Attributes:
        failures: those of the participants without a callback. `drop`, `reset` and `retry` apply to
            both tables.
        pauses: `drop` and `reset` apply to these too. A retry ends no pause: one that is meant for
            a failing undo must not hasten the second undo of a later step.
    """

    def __init__(self, store: Store, owners: Owners) -> None:
        self._store = store
        self.table: Table[tuple[int, str], Callback] = Table(
            store,
            "callbacks",
            tuple[int, str],
            Callback,
            survives_restore="committed",
            cost=owners.participant_cost(220),
        )
        self.failures = Failures(store, owners)
        self.pauses = Pauses(store, owners)

    def pending(self, number: int, names: list[str]) -> dict[str, Callback]:
        """Return the callbacks of those participants that have one, in the given order."""
        rows = self.table.rows
        if not rows:
            return {}
        return {name: row for name in names if (row := rows.get((number, name))) is not None}

    def add(self, number: int, urls: dict[str, str], due: int = 0) -> None:
        """Register callbacks, with the earliest cluster time for their first attempt."""
        for name, url in urls.items():
            self._store.put(self.table, (number, name), Callback(url, due=due))

    def drop(self, number: int, names: list[str]) -> None:
        """Delete the callbacks of these participants."""
        self.failures.drop(number, names)
        if self.pauses.table.rows:
            self.pauses.drop(number, names)
        for name in self.pending(number, names):
            self._store.delete(self.table, (number, name))

    def reset(self, number: int, names: list[str]) -> None:
        """Clear the failures of these participants, whose votes are no longer requested."""
        self.failures.drop(number, names)
        if self.pauses.table.rows:
            self.pauses.drop(number, names)
        for name, callback in self.pending(number, names).items():
            if callback.attempts or (callback.error and self._store.level >= STEP_DETAILS):
                self._store.put(self.table, (number, name), Callback(callback.url))

    def retry(self, number: int, names: list[str]) -> None:
        """Make the pending callbacks of these participants due now."""
        self.failures.retry(number, names)
        for name, callback in self.pending(number, names).items():
            self._store.put(self.table, (number, name), replace(callback, due=self._store.time))
            self._store.emit("transaction.retry", str(number), name)

    def record_failure(self, note: CallbackNote) -> bool:
        """Record a failed attempt of a pending callback. Return whether it is the first."""
        key = (note.id, note.participant)
        callback = self.table[key]
        due, error = self._store.time + note.pause, note.error[: TransactionBounds.CALLBACK_ERROR]
        self._store.put(self.table, key, Callback(callback.url, note.attempts, due, error))
        counted = self._store.level >= STEP_DETAILS
        return callback.attempts == 0 < note.attempts if counted else callback.attempts == 0
