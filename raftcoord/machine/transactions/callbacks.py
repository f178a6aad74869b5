"""Callbacks: who is to be told of a decision at a URL, and how far that has got.

The rule: a row stands from the beginning of its transaction until the participant acknowledged, or
the transaction is forgotten. The leader reads here whom to tell, and notes each attempt that
failed: so another leader goes on where this one stopped, at the same pace, and every node can show
it. Notes that come together are one command: an entry a second at most, however many receivers are
down.

A note is no promise: an attempt that was made and not noted is made again.
"""

from msgspec import Struct

from raftcoord.commands import CallbacksNoted, Envelope, NoteCallbacks, bounds
from raftcoord.machine.store.tables import Record, Store, Table


class Callback(Record, frozen=True):
    """A participant that is to be told. `due`: not before, in cluster time; error: of the last
    attempt."""

    url: str
    attempts: int = 0
    due: int = 0
    error: str | None = None


class CallbackView(Struct, frozen=True, gc=False):
    """A callback as callers see it; `next_in` in ms, 0 where it may be under way."""

    url: str
    attempts: int
    next_in: int
    error: str | None


class Callbacks:
    """The table of callbacks that are not acknowledged."""

    def __init__(self, ledger: Store) -> None:
        self._ledger = ledger
        self.table: Table[tuple[int, str], Callback] = Table("callbacks", tuple[int, str], Callback)

    def view(self, number: int, name: str) -> CallbackView | None:
        """How far it has got; None where nobody is to be told, or was."""
        callback = self.table.get((number, name))
        if callback is None:
            return None
        next_in = max(callback.due - self._ledger.time, 0)
        return CallbackView(callback.url, callback.attempts, next_in, callback.error)

    def add(self, number: int, urls: dict[str, str]) -> None:
        """Participants of a new transaction want to be told."""
        for name, url in urls.items():
            self._ledger.put(self.table, (number, name), Callback(url))

    def drop(self, number: int, names: list[str]) -> None:
        """These need not be told any more."""
        for name in names:
            if self.table.get((number, name)) is not None:
                self._ledger.delete(self.table, (number, name))

    def retry(self, number: int, names: list[str]) -> None:
        """Those that were not told yet are to be told now."""
        for name in names:
            callback = self.table.get((number, name))
            if callback is not None:
                now = Callback(callback.url, callback.attempts, self._ledger.time, callback.error)
                self._ledger.put(self.table, (number, name), now)
                self._ledger.emit("transaction.retry", str(number), name)

    def note(self, command: NoteCallbacks, envelope: Envelope) -> CallbacksNoted:
        """Attempts have failed."""
        noted = 0
        for note in command.notes[: bounds.CALLBACK_NOTES]:
            key = (note.id, note.participant)
            callback = self.table.get(key)
            if callback is not None:
                due = self._ledger.time + note.pause
                error = note.error[: bounds.CALLBACK_ERROR]
                self._ledger.put(self.table, key, Callback(callback.url, note.attempts, due, error))
                noted += 1
        return CallbacksNoted(noted)
