"""Commands that report failed attempts, or that ask for the next attempt.

In an outage every transaction fails, and a whole history is twice as large as the rest of a run.
Reports are therefore bounded: under pressure a history keeps only its last attempt, and without
free space no history begins. An existing one is still updated, so that its attempts count.
A pause adds no history, and is never rejected.
"""

from raftcoord.commands import (
    OUTAGES,
    RUN_CLAIMS,
    AttemptReport,
    CallbackNote,
    CallbacksNoted,
    Envelope,
    NoteCallbacks,
    ReportFailure,
    RetryCallbacks,
    TransactionAnswer,
    TransactionBounds,
    Vote,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import Malformed
from raftcoord.machine.resource import Resource, handles
from raftcoord.machine.store.tables import Store
from raftcoord.machine.transactions import errors
from raftcoord.machine.transactions.attempts import History, attempt_of
from raftcoord.machine.transactions.owners import ACCOUNT
from raftcoord.machine.transactions.records import Transaction
from raftcoord.machine.transactions.transactions import Transactions
from raftcoord.shared.saga_keys import saga_prefix


class Reports(Resource):
    """Handlers that record failures, and abort a transaction after its last vote attempt."""

    def __init__(self, store: Store, transactions: Transactions) -> None:
        self._store = store
        self._transactions = transactions
        self._callbacks = transactions.callbacks

    @handles(RetryCallbacks)
    def retry(self, command: RetryCallbacks, envelope: Envelope) -> TransactionAnswer:
        """Make the pending callbacks and the reported failures due now."""
        number, progress = command.id, self._transactions.progress
        record = self._transactions.require(number)
        if record.decision is None and progress.ask(number) is None:
            raise errors.undecided(number, "retry")
        if record.decision is None or progress.delayed_until(number) <= self._store.time:
            self._callbacks.retry(number, record.names())
        if self._store.level >= RUN_CLAIMS:
            self._store.emit("transaction.due", str(number), None)
        return record.answer(number)

    @handles(NoteCallbacks)
    def note(self, command: NoteCallbacks, envelope: Envelope) -> CallbacksNoted:
        """Record failed attempts of callbacks."""
        return CallbacksNoted(
            sum(map(self._note, command.notes[: TransactionBounds.CALLBACK_NOTES]))
        )

    def _note(self, note: CallbackNote) -> bool:
        """Record a note, and return whether it is current. An obsolete one is only history."""
        number, name = note.id, note.participant
        record = self._transactions.stored.get(number)
        if record is None or record.is_bare or name not in record.names():
            return False
        if note.reports and (note.voting or record.decision) and self._has_room(number, name):
            self._add(number, name, None if note.voting else record.decision, *note.reports)
        if not self._callbacks.pending(number, [name]):
            return False
        if note.voting and (record.decision or name not in record.missing()):
            return False
        if self._callbacks.record_failure(note) and record.undoing:
            self._transactions.emit_progress(number, record)
        if note.voting:
            self._limit_attempts(number, note.attempts)
        return True

    @handles(ReportFailure)
    def report(self, command: ReportFailure, envelope: Envelope) -> TransactionAnswer:
        """Record a failed attempt, or a pause, of a participant without a callback."""
        number, name, decision = command.id, command.participant, command.decision
        record = self._transactions.require(number)
        if record.is_bare:
            return record.answer(number)
        participant = next((item for item in record.participants if item.name == name), None)
        if participant is None:
            raise errors.unknown_participant(number, name)
        done = participant.vote is not None if decision is None else participant.acked
        if done or decision != record.decision or self._callbacks.pending(number, [name]):
            return record.answer(number)
        if command.pause:
            return self._pause(command, record)
        if not self._has_room(number, name):
            raise self._transactions.budget.exhausted(ACCOUNT)
        if decision is None:
            self._end_pause(number, name, record)
        history = self._add(number, name, decision, command.report)
        if record.forget_at is None and self._transactions.progress.ask(number) is not None:
            self._callbacks.failures.record(number, name, history)
        if decision is None:
            self._limit_attempts(number, history.failed_votes)
        return self._transactions.require(number).answer(number)

    def _pause(self, command: ReportFailure, record: Transaction) -> TransactionAnswer:
        number, name, transactions = command.id, command.participant, self._transactions
        if record.forget_at is not None:  # an operator has forgotten it
            return record.answer(number)
        if transactions.progress.ask(number) != "in_order" or not saga_prefix(record.key):
            raise refuse(Malformed, field="pause", reason="pause", id=number)
        if record.decision is not None:  # storing a timeout later would delete the pause
            record = transactions.collected(number)
        self._callbacks.failures.drop(number, [name])
        self._callbacks.pauses.put(number, name, record.decision, self._store.time + command.pause)
        transactions.stored.windows.set_waiting(number, record, is_waiting=record.decision is None)
        transactions.emit_progress(number, record)
        return record.answer(number)

    def _end_pause(self, number: int, name: str, record: Transaction) -> None:
        """Let a wait that has failed be retried, or it would count as failing until its deadline.

        The pause of an undo must last: the failure can be a late one of the first undo.
        """
        pauses, now = self._callbacks.pauses, self._store.time
        if pauses.of(number, None).get(name, 0) > now:
            pauses.put(number, name, None, now)
            self._transactions.emit_progress(number, record)

    def _has_room(self, number: int, name: str) -> bool:
        """Return whether a participant has a history, or there is free space for one."""
        transactions = self._transactions
        if self._store.level < OUTAGES or transactions.budget.free(ACCOUNT) != 0:
            return True
        return transactions.progress.attempts.get((number, name)) is not None

    def _add(
        self, number: int, name: str, decision: Vote | None, *reports: AttemptReport
    ) -> History:
        now, latest = self._store.time, reports[-TransactionBounds.KEPT_ATTEMPTS :]
        attempts = [attempt_of(report, decision, now, failed=True) for report in latest]
        stored, budget = self._transactions.stored, self._transactions.budget
        is_short = self._store.level >= OUTAGES and budget.is_under_pressure(ACCOUNT)
        return stored.add_attempts(number, name, attempts, keeps_earlier=not is_short)

    def _limit_attempts(self, number: int, failed: int) -> None:
        if 0 < self._transactions.options(number).vote_attempts <= failed:
            self._transactions.abort(number, "attempts")
