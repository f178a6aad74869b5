"""Delivery state of the callbacks that notify participants of a decision.

A row exists from the start of its transaction until the participant acknowledges or the transaction
is deleted. The leader reads pending callbacks here and records each failure, so a new leader
continues with the same backoff and any node can report the progress. Failures are batched into at
most one entry per second, however many receivers are down.

Recording is best effort: an attempt that was not recorded is repeated.
"""

from msgspec import Struct

from raftcoord.commands import CallbacksNoted, Envelope, NoteCallbacks, bounds
from raftcoord.machine.handlers import handles
from raftcoord.machine.store.tables import Record, Store, Table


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


class CallbackView(Struct, frozen=True, gc=False):
    """Callback as shown to callers. `next_in` is in ms; 0 if an attempt may be in progress."""

    url: str
    attempts: int
    next_in: int
    error: str | None


class Callbacks:
    """The table of callbacks that are not acknowledged."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.table: Table[tuple[int, str], Callback] = Table("callbacks", tuple[int, str], Callback)

    def view(self, number: int, name: str) -> CallbackView | None:
        """Return the delivery state, or None if no callback is pending."""
        callback = self.table.get((number, name))
        if callback is None:
            return None
        next_in = max(callback.due - self._store.time, 0)
        return CallbackView(callback.url, callback.attempts, next_in, callback.error)

    def add(self, number: int, urls: dict[str, str]) -> None:
        """Register the callbacks of a new transaction."""
        for name, url in urls.items():
            self._store.put(self.table, (number, name), Callback(url))

    def drop(self, number: int, names: list[str]) -> None:
        """Delete the callbacks of these participants."""
        for name in names:
            if self.table.get((number, name)) is not None:
                self._store.delete(self.table, (number, name))

    def retry(self, number: int, names: list[str]) -> None:
        """Make the pending callbacks of these participants due now."""
        for name in names:
            callback = self.table.get((number, name))
            if callback is not None:
                now = Callback(callback.url, callback.attempts, self._store.time, callback.error)
                self._store.put(self.table, (number, name), now)
                self._store.emit("transaction.retry", str(number), name)

    @handles(NoteCallbacks)
    def note(self, command: NoteCallbacks, envelope: Envelope) -> CallbacksNoted:
        """Record failed attempts."""
        noted = 0
        for note in command.notes[: bounds.CALLBACK_NOTES]:
            key = (note.id, note.participant)
            callback = self.table.get(key)
            if callback is not None:
                due = self._store.time + note.pause
                error = note.error[: bounds.CALLBACK_ERROR]
                self._store.put(self.table, key, Callback(callback.url, note.attempts, due, error))
                noted += 1
        return CallbacksNoted(noted)
