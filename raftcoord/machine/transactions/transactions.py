"""Two-phase commit: each transaction is decided in one entry, and the decision is final.

- A transaction commits only if every participant voted commit while it was open and every guard
  holds. The commit command decides, or with "auto" the last vote.
- An open transaction aborts on a failed guard, an abort vote, its timeout, a rollback, or the end
  of its session.
- Repeating the decision succeeds. Requesting the opposite fails with the current state.
- Presumed abort: an aborted transaction is deleted `retention` after the decision, a committed one
  `retention` after the last acknowledgement. An issued id without a record is "forgotten". An id
  that was never issued is "unknown", which does not mean aborted.
- A tracked transaction (`progress`) also keeps an abort until it is acknowledged: by all
  participants with `ask`, otherwise by those with a callback. They have work to undo.
- An operator may stop waiting for the acknowledgements of a commit. A permanent marker remains, so
  that the remaining participants do not presume an abort.
- Acknowledging an abort closes the participant's branch, whether or not it has voted. All its later
  votes are rejected, even repeated ones, so a prepare that arrives after the rollback cannot hold
  resources forever. Once the record is deleted, the vote fails as "forgotten".

A transaction counts as aborted as soon as its timeout or session expires, even before it is
collected: `find` returns each record as of the current clock.

Source: Mohan, Lindsay, Obermarck, Transaction Management in the R* Distributed Database Management
System (TODS 1986) §3.
"""

from collections.abc import Callable
from typing import Self

from msgspec.structs import replace

from raftcoord.commands import (
    AcknowledgeTransaction,
    Ask,
    BeginTransaction,
    CallbackOptions,
    CallbacksNoted,
    CommitTransaction,
    Envelope,
    ForgetTransaction,
    NoteCallbacks,
    ReportFailure,
    RetryCallbacks,
    RollbackTransaction,
    TransactionAnswer,
    Vote,
    VoteTransaction,
    bounds,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import Malformed
from raftcoord.machine.resource import Handler, Resource, handles
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Store
from raftcoord.machine.transactions import errors, steps
from raftcoord.machine.transactions.attempts import Attempt, History, attempt_of
from raftcoord.machine.transactions.callbacks import Callbacks
from raftcoord.machine.transactions.events import event_of
from raftcoord.machine.transactions.guards import Guards
from raftcoord.machine.transactions.options import DEFAULTS, validated
from raftcoord.machine.transactions.progress import ProgressTable
from raftcoord.machine.transactions.records import Lost, Named, Transaction, new_transaction
from raftcoord.machine.transactions.table import TransactionTable
from raftcoord.machine.transactions.views import TransactionView, lost_view_of, view_of


class Transactions(Resource):
    """Transaction commands and reads."""

    public_counters = ("transaction",)

    def __init__(
        self, store: Store, deadlines: Deadlines, sessions: Sessions, guards: Guards
    ) -> None:
        self._store = store
        self._deadlines = deadlines
        self._sessions = sessions
        self._guards = guards
        self._all = TransactionTable(store)
        self.table, self.lost = self._all.table, self._all.lost
        self.callbacks = Callbacks(store)
        self.progress = ProgressTable(store)
        self.count, self.count_of = self._all.count, self._all.count_of
        self.listed, self.after, self.put = self._all.listed, self._all.after, self._all.put
        self.on_forget: Callable[[int, Named], None] = lambda number, named: None
        sessions.on_end("transaction", self.session_ended)
        deadlines.on("transaction", self.expire, survives_restore="committed")

    def handlers(self) -> dict[type, Handler]:
        """Return command → handler, with the preparation of guards."""
        return self._guards.with_preparation(super().handlers(), self.table)

    # Reads.

    def get(self, number: int) -> TransactionView:
        """Return the transaction as of the current clock.

        Raises:
            UnknownTransaction: the id was never issued.
            Forgotten: the record has been deleted.
            OutcomeLost: the outcome is not in the backup that this cluster was restored from.
        """
        record = self.require(number)
        progress = self.progress.table.get(number)
        callbacks = self.callbacks.pending(number, record.names())
        histories = self.progress.histories(number, record.names())
        active, options = self.active(number), self.options(number)
        return view_of(
            number, record, progress, callbacks, active, self._store.time, options, histories
        )

    def options(self, number: int) -> CallbackOptions:
        """Return the options for the requests of a transaction, including its headers."""
        options = self.progress.options.get(number) or DEFAULTS
        plan = self.progress.plans.get(number)
        return options if plan is None else plan.callback_options(options)

    def get_lost(self, number: int) -> TransactionView:
        """Return what the backup knew about a transaction that was open at the time."""
        record, progress = self.progress.interrupted.get(number), self.progress.table.get(number)
        return lost_view_of(number, self.lost[number].key, record, progress, self._store.time)

    def active(self, number: int) -> list[str]:
        """Return the participants to which the leader must send a request, after their backoff."""
        record = self.table.get(number)
        if record is None or (record.decision is None and self._over(record) is not None):
            return []
        callbacks = self.callbacks.pending(number, record.names())
        return steps.active(record, self.progress.order(number, record.decision), callbacks)

    def named(self, key: str) -> int | None:
        """Return the id for a caller-defined key, or None. Raises OutcomeLost."""
        number = self._all.keys.get(key)
        return None if number is None or self.known(number) is None else number

    def known(self, number: int) -> Transaction | None:
        """Do the same as `find`, but raise OutcomeLost if a restore lost the outcome."""
        record = self.find(number)
        cluster = self._all.lost_with(number) if record is None else None
        if cluster is not None:
            raise errors.lost(number, cluster)
        return record

    def find(self, number: int) -> Transaction | None:
        """Return the record as of the current clock, or None."""
        record = self.table.get(number)
        if record is None:
            return None
        clock = self._store.clock
        if record.decision is None:
            reason = self._over(record)
            return record if reason is None else self._decided(number, record, "abort", reason)
        if record.forget_at is not None and record.forget_at <= clock:
            return None
        return record

    def require(self, number: int) -> Transaction:
        """Return the record as of the current clock. Raises the same errors as `get`."""
        record = self.known(number)
        if record is not None:
            return record
        if 0 < number <= self._store.counters.get("transaction", 0):
            raise errors.forgotten(number)
        raise errors.unknown(number)

    @property
    def ancestors(self) -> list[Lost]:
        """The clusters that this one was restored from, oldest first, each with its last id."""
        return self._all.ancestors

    def begun_in(self, number: int) -> str | None:
        """Return the ancestor that issued this id, or None for this cluster."""
        return next((lost.cluster for lost in self._all.ancestors if number <= lost.last), None)

    # Commands.

    @handles(BeginTransaction)
    def begin(self, command: BeginTransaction, envelope: Envelope) -> TransactionAnswer:
        """Open a transaction."""
        record = new_transaction(command, self._store.time)
        session, options = command.session, validated(command.options)
        if session is not None:
            self._sessions.require(session)
            self._sessions.check_capacity(session)
        self._guards.require(command.guards)
        other = None if command.key is None else self.named(command.key)
        if other is not None:
            raise errors.exists(command.key, other, self.require(other))
        tracked = envelope.v >= 2 and (command.ask is not None or command.callbacks)
        progress = self.progress.new(command, record) if tracked else None
        number = self.open(record)
        if progress is not None:
            self.progress.put(number, progress)
        if options is not None:
            self._store.put(self.progress.options, number, options)
        self.callbacks.add(number, command.callbacks)
        if not command.votes:
            return _answer(number, record)
        return self._count(number, record, command.votes)

    def open(self, record: Transaction) -> int:
        """Store a new open transaction and return its id."""
        number = self._store.next("transaction")
        self._all.put(number, record)
        self._deadlines.arm(("transaction", number), record.deadline)
        if record.session is not None:
            self._sessions.add_holding(record.session, ("transaction", number))
        self._emit("transaction.begun", number, record)
        return number

    @handles(VoteTransaction)
    def vote(self, command: VoteTransaction, envelope: Envelope) -> TransactionAnswer:
        """Record votes atomically."""
        number, votes = command.id, command.votes
        record = self.require(number)
        if not votes:
            raise refuse(Malformed, field="votes", reason="no-votes")
        if record.mark:
            return self._of_mark(number, record, *votes.values())
        given = {participant.name: participant.vote for participant in record.participants}
        for name in votes:
            if name not in given:
                raise errors.unknown_participant(number, name)
        if record.closed(votes):
            raise errors.already_decided(number, record)
        if all(given[name] == vote for name, vote in votes.items()):
            return _answer(number, record)
        if record.decision is not None:
            raise errors.already_decided(number, record)
        for name, vote in votes.items():
            if given[name] not in (None, vote):
                raise errors.conflict(number, record, name, given[name])
        offered = command.results or {}
        results = {name: offered[name] for name in votes if name in offered and given[name] is None}
        if results:
            self.progress.add_results(number, results)
        if command.report is not None and len(votes) == 1:
            [(name, vote)] = votes.items()
            attempt = attempt_of(
                command.report, None, self._store.time, failed=False, text=vote == "abort"
            )
            self._add_attempts(number, name, [attempt])
        return self._count(number, record, votes)

    @handles(CommitTransaction)
    def commit(self, command: CommitTransaction, envelope: Envelope) -> TransactionAnswer:
        """Decide commit."""
        number, record = command.id, self.require(command.id)
        if record.decision == "commit":
            return _answer(number, record)
        if record.decision == "abort":
            raise errors.already_decided(number, record)
        missing = record.missing()
        if missing:
            raise errors.votes_missing(number, missing)
        return self._commit(number, record)

    @handles(RollbackTransaction)
    def rollback(self, command: RollbackTransaction, envelope: Envelope) -> TransactionAnswer:
        """Decide abort."""
        number, record = command.id, self.require(command.id)
        if record.decision == "abort":
            return _answer(number, record)
        if record.decision == "commit":
            raise errors.already_decided(number, record)
        return self._decide(number, record, "abort", "rollback")

    @handles(AcknowledgeTransaction)
    def acknowledge(self, command: AcknowledgeTransaction, envelope: Envelope) -> TransactionAnswer:
        """Record that a participant has applied the decision."""
        number, name = command.id, command.participant
        record = self.require(number)
        if record.mark:
            return self._of_mark(number, record, command.decision or "commit")
        acked = {participant.name: participant.acked for participant in record.participants}
        if name not in acked:
            raise errors.unknown_participant(number, name)
        if record.decision is None:
            raise errors.undecided(number, "ack")
        if command.decision not in (None, record.decision):
            raise errors.already_decided(number, record)
        if acked[name]:
            return _answer(number, record)
        if command.report is not None:
            attempt = attempt_of(
                command.report, record.decision, self._store.time, failed=False, text=False
            )
            self._add_attempts(number, name, [attempt])
        return self._acked(number, self._collected(number), name)

    @handles(RetryCallbacks)
    def retry(self, command: RetryCallbacks, envelope: Envelope) -> TransactionAnswer:
        """Retry the pending callbacks now."""
        number, record = command.id, self.require(command.id)
        if record.decision is None and self._ask(number) is None:
            raise errors.undecided(number, "retry")
        if record.decision is None or self.progress.delayed_until(number) <= self._store.time:
            self.callbacks.retry(number, record.names())
        return _answer(number, record)

    @handles(NoteCallbacks)
    def note(self, command: NoteCallbacks, envelope: Envelope) -> CallbacksNoted:
        """Record failed attempts."""
        noted = 0
        for note in command.notes[: bounds.CALLBACK_NOTES]:
            number, name = note.id, note.participant
            record = self.table.get(number)
            if record is None or name not in record.names():
                continue
            if note.reports and (note.voting or record.decision):
                decision, now = None if note.voting else record.decision, self._store.time
                reports = note.reports[-bounds.KEPT_ATTEMPTS :]
                attempts = [attempt_of(one, decision, now, failed=True) for one in reports]
                self._add_attempts(number, name, attempts)
            if not self.callbacks.pending(number, [name]):
                continue
            if note.voting and (record.decision or name not in record.missing()):
                continue
            noted += 1
            if self.callbacks.record_failure(note) and record.undoing:
                self._emit_progress(number, record)
            if note.voting:
                self._limit_attempts(number, record, note.attempts)
        return CallbacksNoted(noted)

    @handles(ReportFailure)
    def report(self, command: ReportFailure, envelope: Envelope) -> TransactionAnswer:
        """Record a failed attempt of a participant without a callback."""
        number, name, decision = command.id, command.participant, command.decision
        record = self.require(number)
        if record.mark:
            return _answer(number, record)
        participant = next((item for item in record.participants if item.name == name), None)
        if participant is None:
            raise errors.unknown_participant(number, name)
        done = participant.vote is not None if decision is None else participant.acked
        if done or decision != record.decision or self.callbacks.pending(number, [name]):
            return _answer(number, record)
        attempt = attempt_of(command.report, decision, self._store.time, failed=True)
        history = self._add_attempts(
            number, name, [attempt], int(decision is None and bool(attempt.failed))
        )
        if decision is None:
            self._limit_attempts(number, record, history.failed_votes)
        return _answer(number, self.require(number))

    def _add_attempts(
        self, number: int, name: str, attempts: list[Attempt], failed_votes: int = 0
    ) -> History:
        history = self.progress.attempts.get((number, name)) or History()
        history = history.extended(attempts, failed_votes)
        self._store.put(self.progress.attempts, (number, name), history)
        return history

    def _limit_attempts(self, number: int, record: Transaction, failed: int) -> None:
        """Abort an open transaction if a participant has no attempt left for its vote."""
        if 0 < self.options(number).vote_attempts <= failed:
            self._decide(number, record, "abort", self._over(record) or "attempts")

    @handles(ForgetTransaction)
    def forget(self, command: ForgetTransaction, envelope: Envelope) -> TransactionAnswer:
        """Stop waiting for acknowledgements, or drop a lost transaction."""
        number = command.id
        lost = self.lost.get(number)
        if lost is not None and lost.last == number:
            return self._forget_lost(number, lost)
        record = self.require(number)
        if record.decision is None:
            raise errors.undecided(number, "forget")
        if record.undoing:
            record = self._retained(self._collected(number))
            self._all.put(number, record)
            self.callbacks.drop(number, record.names())
            self._start_retention(number, record)
            self._emit("transaction.progress", number, record)
        if record.state != "committed":
            return _answer(number, record)
        if self._store.counters.get("mark", 0) >= bounds.FORGOTTEN_COMMITS:
            raise errors.too_many_marks()
        self._store.next("mark")
        self.callbacks.drop(number, record.names())
        self.progress.drop(number, record.names())
        bare = replace(record, participants=(), session=None, meta=None, guards=())
        mark = replace(bare, reason="forgotten", mark=True)
        self._all.put(number, mark)
        self._emit("transaction.forgotten", number, mark)
        return _answer(number, mark)

    # Expiry and the end of sessions.

    def expire(self, number: int) -> None:
        """Abort an open transaction at its timeout, or delete a decided one after its retention."""
        record = self.table.rows[number]
        if record.decision is None:
            self._decide(number, record, "abort", "timeout")
            return
        self._all.delete(number, record)
        self.callbacks.drop(number, record.names())
        self._deadlines.disarm(("transaction", number))
        self.progress.drop(number, record.names())
        if record.named is not None:
            self.on_forget(number, record.named)
        self._emit("transaction.forgotten", number, record)

    def session_ended(self, number: int) -> None:
        """Abort an open transaction because its session has ended."""
        self._decide(number, self.table.rows[number], "abort", "session-gone")

    def _forget_lost(self, number: int, lost: Lost) -> TransactionAnswer:
        self._all.delete_lost(number, lost)
        if self.progress.interrupted.get(number) is not None:
            self._store.delete(self.progress.interrupted, number)
        self.progress.drop(number, [])
        if lost.named is not None:
            self.on_forget(number, lost.named)
        return TransactionAnswer(number, "finished", None, "outcome-lost")

    def fork(self, ancestor: str, leap: int, certain: Self) -> None:
        """Mark the open transactions, and the ids that the restore skips, as lost."""
        certain.mark_lost(ancestor, self._store.counters.get("transaction", 0) + leap)

    def mark_lost(self, cluster: str, last: int) -> None:
        """Mark the open transactions, and all later ids up to `last`, as lost.

        The original `cluster` may have decided them after this state was forked from it.
        """
        for number, record in list(self.table.rows.items()):
            if record.decision is not None:
                continue
            reason = self._over(record)
            if reason is not None:
                self._decide(number, record, "abort", reason)
                continue
            self._all.delete(number, record)
            self.callbacks.drop(number, record.names())
            self._deadlines.disarm(("transaction", number))
            for name in self.progress.histories(number, record.names()):
                self._store.delete(self.progress.attempts, (number, name))
            if self.progress.options.get(number) is not None:
                self._store.delete(self.progress.options, number)
            if self.progress.table.get(number) is not None:
                self._store.put(self.progress.interrupted, number, record)
            lost = Lost(number, cluster, record.key, record.named)
            self._store.put(self.lost, number, lost)
        after = self._store.counters.get("transaction", 0) + 1
        self._store.put(self.lost, after, Lost(last, cluster))

    # Helpers.

    def _over(self, record: Transaction) -> str | None:
        """Return why an undecided record counts as aborted, or None if it is still open."""
        if record.session is not None and self._sessions.live(record.session) is None:
            return "session-gone"
        return "timeout" if record.deadline <= self._store.clock else None

    def _collected(self, number: int) -> Transaction:
        """Return the record of a decided transaction. If it has only expired, store its abort."""
        stored = self.table[number]
        if stored.decision is None:
            self._decide(number, stored, "abort", self._over(stored))
        return self.table[number]

    def _ask(self, number: int) -> Ask | None:
        progress = self.progress.table.get(number)
        return None if progress is None else progress.ask

    def _awaits_acks(self, number: int, record: Transaction) -> bool:
        """Return whether a decided transaction must be kept for a participant."""
        unacked = [item.name for item in record.participants if not item.acked]
        if record.decision == "commit" or self._ask(number) is not None:
            return bool(unacked)
        tracked = self.progress.table.get(number) is not None
        return tracked and bool(self.callbacks.pending(number, unacked))

    def _retained(self, record: Transaction) -> Transaction:
        return replace(record, forget_at=self._store.time + record.retention)

    def _start_retention(self, number: int, record: Transaction) -> None:
        assert record.forget_at is not None
        self._deadlines.arm(("transaction", number), record.forget_at)
        self.progress.release_reserve(number, record)

    def _decided(
        self, number: int, record: Transaction, decision: Vote, reason: str | None
    ) -> Transaction:
        record = replace(record, decision=decision, reason=reason)
        callbacks = self.callbacks.pending(number, record.names())
        order = self.progress.order(number, decision)
        if unaffected := steps.unaffected(record, order, callbacks):
            record = record.with_acks(unaffected)
        return record if self._awaits_acks(number, record) else self._retained(record)

    def _decide(
        self, number: int, record: Transaction, decision: Vote, reason: str | None
    ) -> TransactionAnswer:
        decided = self._decided(number, record, decision, reason)
        self._all.put(number, decided)
        if decided.forget_at is None:
            self._deadlines.disarm(("transaction", number))
        else:
            self._start_retention(number, decided)
        if record.session is not None:
            self._sessions.remove_holding(record.session, ("transaction", number))
        self._emit("transaction.decided", number, decided)
        if self._ask(number) is not None:
            self.callbacks.drop(number, [item.name for item in decided.participants if item.acked])
            self.callbacks.reset(number, decided.names())
            urls = steps.receivers(decided, self.progress.order(number, decision))
            self.callbacks.add(number, urls, self.progress.delayed_until(number))
            if decided.state == "finished":
                self._emit("transaction.finished", number, decided)
        return _answer(number, decided)

    def _count(self, number: int, record: Transaction, votes: dict[str, Vote]) -> TransactionAnswer:
        """Record validated votes, and decide if they settle the outcome."""
        record = record.with_votes(votes)
        if "abort" in votes.values():
            return self._decide(number, record, "abort", "vote")
        if record.decide == "auto" and not record.missing():
            return self._commit(number, record)
        self._all.put(number, record)
        if self._ask(number) is not None:
            self.callbacks.reset(number, list(votes))
            self._emit("transaction.progress", number, record)
        return _answer(number, record)

    def _commit(self, number: int, record: Transaction) -> TransactionAnswer:
        """Commit after a unanimous vote, unless a guard fails."""
        failed = self._guards.failed(record.guards)
        if failed is None:
            return self._decide(number, record, "commit", None)
        return self._decide(number, replace(record, failed=failed), "abort", "guard")

    def _of_mark(self, number: int, record: Transaction, *votes: Vote) -> TransactionAnswer:
        """Reply from the marker of a forgotten commit: accept any participant, but no abort."""
        if "abort" in votes:
            raise errors.already_decided(number, record)
        return _answer(number, record)

    def _acked(self, number: int, record: Transaction, name: str) -> TransactionAnswer:
        record = record.with_acks([name])
        if record.forget_at is None and not self._awaits_acks(number, record):
            record = self._retained(record)
            self._start_retention(number, record)
        self._all.put(number, record)
        self.callbacks.drop(number, [name])
        self._emit_progress(number, record)
        return _answer(number, record)

    def _emit_progress(self, number: int, record: Transaction) -> None:
        if record.state == "finished":
            self._emit("transaction.finished", number, record)
        elif self.progress.table.get(number) is not None:
            self._emit("transaction.progress", number, record)

    def _emit(self, kind: str, number: int, record: Transaction) -> None:
        self._store.emit(kind, str(number), event_of(record))

    def rebuild(self) -> None:
        """Rebuild the indexes and the sessions' holdings."""
        self._all.rebuild()
        self.progress.rebuild()
        for number, record in self.table.rows.items():
            if record.session is not None and record.decision is None:
                self._sessions.holdings[record.session]["transaction", number] = True


def _answer(number: int, record: Transaction) -> TransactionAnswer:
    return TransactionAnswer(number, record.state, record.decision, record.reason, record.failed)
