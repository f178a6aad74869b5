"""Reference model of two-phase commit.

A transaction commits only if every participant voted commit while it was open and every guard holds
at the deciding entry. An abort needs a valid cause. A decision never changes.
The timeout of a queued run starts at its first claim.

A decided transaction is kept for its retention period. That starts at the decision for an abort,
and at the last acknowledgement for a commit. For a tracked transaction, it starts when `SagaModel`
awaits no more acknowledgements. Until it ends, no other transaction gets the same key, even if the
first has shrunk.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from chaos.simulation.judges.base import DECISIONS
from chaos.simulation.judges.models.deadlines import DeadlineModel
from chaos.simulation.judges.models.locks import LockModel
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.judges.models.partitions import PartitionModel
from chaos.simulation.judges.models.rings import RingModel
from chaos.simulation.judges.models.sagas import SagaModel
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    AcknowledgeTransaction,
    AcquireLock,
    BeginTransaction,
    ClaimRun,
    CommitTransaction,
    ForgetTransaction,
    Guard,
    NoteCallbacks,
    ReportFailure,
    RollbackTransaction,
    SimpleAnswer,
    SimpleCommit,
    SimplePrepare,
    SimpleRollback,
    StepRun,
    TransactionAnswer,
    TransactionBounds,
    VoteTransaction,
)
from raftcoord.errors import Forgotten, TransactionDecided, TransactionExists

_SIMPLE_DECISIONS = {"committed": "commit", "aborted": "abort", "prepared": None}


@dataclass
class Transaction:
    """One transaction.

    Attributes:
        votes: participant → its vote so far.
        prepared: key and value, for a transaction of the simple protocol.
        rolled_back: participants that have acknowledged an abort.
        awaited: participants that have not acknowledged.
        failed_votes: participant → the failures that it has reported before its vote.
        retained: cluster time at which its retention began, or None.
        is_kept: whether it is subject to retention and not deleted yet.
        is_abandoned: whether an operator has stopped the wait for acknowledgements.
        is_queued: whether it is open, and its timeout has not started.
    """

    id: int
    begin: BeginTransaction
    votes: dict[str, str | None]
    awaited: set[str]
    prepared: tuple[str, str] | None = None
    decision: str | None = None
    rolled_back: set[str] = field(default_factory=set)
    failed_votes: Counter[str] = field(default_factory=Counter)
    retained: int | None = None
    is_kept: bool = True
    is_abandoned: bool = False
    is_queued: bool = False

    def count_failure(self, report: ReportFailure) -> None:
        """Count a reported failure if it is that of a missing vote."""
        if report.decision is None and self.votes.get(report.participant) is None:
            self.failed_votes[report.participant] += 1


class TransactionModel(Model):
    """All transactions of the run. `by_id` includes the deleted ones."""

    def __init__(
        self,
        deadlines: DeadlineModel,
        sessions: SessionModel,
        locks: LockModel,
        rings: RingModel,
        partitions: PartitionModel,
        sagas: SagaModel,
    ) -> None:
        self._deadlines = deadlines
        self._sessions = sessions
        self._locks = locks
        self._rings = rings
        self._partitions = partitions
        self._sagas = sagas
        self.by_id: dict[int, Transaction] = {}
        self._by_key: dict[str, Transaction] = {}
        self._newest = 0

    def read(self, entry: Entry) -> None:
        command, reply = entry.command, entry.reply
        accepted = command if isinstance(reply, TransactionAnswer) else None
        if isinstance(command, BeginTransaction) and isinstance(reply, TransactionAnswer):
            self._begin(entry, reply.id, command)
        elif isinstance(command, SimplePrepare) and isinstance(reply, SimpleAnswer):
            begun = self._begin(entry, reply.transaction, BeginTransaction((), command.expire))
            begun.prepared, begun.is_kept = (command.key, command.value), False
        elif isinstance(accepted, VoteTransaction):
            self._vote(self._get(accepted.id), accepted)
        elif isinstance(accepted, ForgetTransaction):
            self._get(accepted.id).is_abandoned = True
        elif isinstance(accepted, ReportFailure) and not accepted.pause:
            self._get(accepted.id).count_failure(accepted)
        self._note_claim(entry)
        by_operator = command.id if isinstance(command, ForgetTransaction) else None
        for event in entry.events:
            if event.kind == "transaction.decided":
                data = event.data
                self._decide(entry, self._get(int(event.key)), data.decision, data.reason)
            elif event.kind == "transaction.forgotten" and int(event.key) != by_operator:
                self._forget(int(event.key))
        if isinstance(accepted, AcknowledgeTransaction):
            self._acknowledge(self._get(accepted.id), accepted.participant)
        for number, saga in self._sagas.changed.items():
            self._await(self.by_id[number], set(saga.awaited))
        if command is not None:
            self._check_reply(entry)
        if self._sessions.just_ended:
            self._check_ended_sessions()

    def _check_ended_sessions(self) -> None:
        for known in self.by_id.values():
            if known.decision is None and known.begin.session in self._sessions.just_ended:
                raise Violation(DECISIONS, f"transaction {known.id} is open; its session is gone")

    def id_of(self, key: str) -> int:
        """Return the id of the last transaction with this key, or 0."""
        return self._by_key[key].id if key in self._by_key else 0

    def _get(self, number: int) -> Transaction:
        if number not in self.by_id:
            raise Violation(DECISIONS, f"transaction {number} was never begun")
        return self.by_id[number]

    def _is_open(self, known: Transaction) -> bool:
        is_in_time = known.is_queued or self._deadlines.is_pending(f"transaction {known.id}")
        return is_in_time and not self._sessions.is_gone(known.begin.session)

    def _begin(self, entry: Entry, number: int, command: BeginTransaction) -> Transaction:
        if number <= self._newest:
            raise Violation(DECISIONS, f"transaction {number} is begun again")
        if self._sessions.is_gone(command.session):
            raise Violation(DECISIONS, f"transaction {number} begins for a session that is gone")
        votes: dict[str, str | None] = {one: command.votes.get(one) for one in command.participants}
        self._newest = number
        begun = self.by_id[number] = Transaction(number, command, votes, set(votes))
        if command.queued:
            begun.is_queued = True
        else:
            self._start_timeout(entry, begun)
        return begun

    def _note_claim(self, entry: Entry) -> None:
        """Start a queued run's timeout at the acquire that is part of a claim or a step."""
        whole, part = entry.envelope.command, entry.command
        if isinstance(whole, ClaimRun | StepRun) and isinstance(part, AcquireLock):
            known = self._get(int(part.name.removeprefix(whole.prefix)))
            if known.is_queued:
                self._start_timeout(entry, known)

    def _start_timeout(self, entry: Entry, known: Transaction) -> None:
        known.is_queued = False
        self._deadlines.set(f"transaction {known.id}", entry.now + known.begin.timeout)

    def _vote(self, known: Transaction, command: VoteTransaction) -> None:
        for name, vote in command.votes.items():
            text = f"transaction {known.id} accepts the vote {vote} of {name}"
            if name in known.rolled_back:
                raise Violation(DECISIONS, f"{text}, which has rolled back")
            # A commit that has shrunk to its decision confirms a commit vote under any name.
            may_have_shrunk = known.decision == "commit" and (
                known.is_abandoned or not known.awaited
            )
            if known.votes.get(name) == vote or (may_have_shrunk and vote == "commit"):
                continue
            if not self._is_open(known):
                raise Violation(DECISIONS, f"{text} after its end")
            if known.votes.get(name, "") is not None:
                raise Violation(DECISIONS, f"{text}: conflicting vote or unknown voter")
            known.votes[name] = vote

    def _check_reply(self, entry: Entry) -> None:
        reply = entry.reply
        if isinstance(reply, TransactionAnswer):
            self._check_decision(reply.id, reply.decision)
            if isinstance(entry.command, BeginTransaction) and entry.command.key is not None:
                self._take_key(entry.command.key, self.by_id[reply.id])
        elif isinstance(reply, SimpleAnswer):
            self._check_decision(reply.transaction, _SIMPLE_DECISIONS[reply.state])
        elif isinstance(reply, TransactionDecided | TransactionExists):
            number = reply.fields.get("id", reply.fields.get("transaction"))
            if isinstance(number, int):
                self._check_decision(number, reply.fields.get("decision"))
        if isinstance(reply, Forgotten):
            self._forget(reply.fields["id"])

    def _check_decision(self, number: int, decision: str | None) -> None:
        known = self._get(number)
        expected = known.decision or (None if self._is_open(known) else "abort")
        if decision != expected:
            text = f"the reply is {decision} for transaction {number}; it is {expected or 'open'}"
            raise Violation(DECISIONS, text)

    # Decisions.

    def _decide(self, entry: Entry, known: Transaction, decision: str, reason: str | None) -> None:
        if known.decision is not None:
            why: str | None = f"it is already decided: {known.decision}"
        elif decision == "commit":
            why = self._why_not_commit(entry, known)
        else:
            why = self._why_not_abort(entry, known, reason)
        if why is not None:
            text = f"transaction {known.id} is decided {decision} ({reason}), but {why}"
            raise Violation(DECISIONS, text)
        known.decision = decision
        known.is_queued = False
        known.retained = None if decision == "commit" else entry.clock
        self._deadlines.drop(f"transaction {known.id}")

    def _why_not_commit(self, entry: Entry, known: Transaction) -> str | None:
        if missing := [name for name, vote in known.votes.items() if vote != "commit"]:
            return f"it lacks the votes of {', '.join(missing)}"
        if not self._is_open(known):
            return "it timed out, or its session ended"
        for guard in known.begin.guards:
            if self.holds(entry, guard) is False:
                return f"the guard on {guard.api_fields()} did not hold"
        command, is_auto = entry.command, known.begin.decide == "auto"
        is_requested = False
        if isinstance(command, CommitTransaction):
            is_requested = command.id == known.id
        elif isinstance(command, VoteTransaction):
            is_requested = command.id == known.id and is_auto
        elif isinstance(command, BeginTransaction):
            is_requested = known.id == self._newest and is_auto
        elif isinstance(command, SimpleCommit):
            is_requested = (command.key, command.value) == known.prepared
        return None if is_requested else "no command requested it"

    def _why_not_abort(self, entry: Entry, known: Transaction, reason: str | None) -> str | None:
        command, begin = entry.command, known.begin
        if reason == "timeout":
            if known.is_queued:
                return "it is queued, and no worker has claimed it"
            self._deadlines.fire(f"transaction {known.id}")
            return None
        if reason == "session-gone":
            return None if self._sessions.is_gone(begin.session) else "its session is open"
        if reason == "guard":
            if any(vote != "commit" for vote in known.votes.values()):
                return "not all participants have voted commit"
            all_hold = all(self.holds(entry, guard) for guard in begin.guards)
            return "all guards held" if all_hold else None
        if reason == "vote":
            return None if "abort" in known.votes.values() else "no participant voted abort"
        if reason == "attempts":
            attempts = 0 if begin.options is None else begin.options.vote_attempts
            exhausted = any(
                0 < attempts <= note.attempts and known.votes[note.participant] is None
                for note in (command.notes if isinstance(command, NoteCallbacks) else ())
                if note.id == known.id and note.voting
            )
            if isinstance(command, ReportFailure) and command.id == known.id:
                exhausted = 0 < attempts <= known.failed_votes[command.participant]
            return None if exhausted else "every missing vote has an attempt left"
        if reason == "rollback":
            if isinstance(command, RollbackTransaction) and command.id == known.id:
                return None
            key, value = known.prepared or (None, None)
            if isinstance(command, SimpleRollback) and command.key == key:
                return None if command.prepared in (None, value) else "the value differs"
            return "no command requested it"
        return "there is no such cause"

    def holds(self, entry: Entry, guard: Guard) -> bool | None:
        """Return whether a guard holds after the entry's events, or None if that is unknown."""
        if guard.lock is not None and guard.token is not None:
            return self._locks.valid(guard.lock, guard.token) is not None
        if guard.ring is not None and guard.token is not None:
            return self._partitions.holds(guard.ring, guard.guarded_partition(), guard.token)
        if guard.ring is not None and guard.key is not None:
            # The ring checkers verify key ownership; here we only need the current owner. It is
            # unknown mid-batch, because later commands may have changed the machine's ring.
            if not entry.last:
                return None
            return entry.machine.rings.settled(guard.ring, guard.key) == guard.member
        if guard.ring is not None:
            return self._rings.versions.get(guard.ring) == guard.version
        return guard.session is not None and not self._sessions.is_gone(guard.session)

    # Retention.

    def _acknowledge(self, known: Transaction, name: str) -> None:
        if known.decision == "abort":
            known.rolled_back.add(name)
        elif name in known.awaited:
            self._await(known, known.awaited - {name})

    def _await(self, known: Transaction, names: set[str]) -> None:
        """Set the missing acknowledgements. The retention begins when there are none."""
        known.awaited = names
        if names:
            known.retained = None
        elif known.retained is None:
            known.retained = self._deadlines.clock

    def _take_key(self, key: str, begun: Transaction) -> None:
        former = self._by_key.get(key)
        if former is not None and former.is_kept:
            raise Violation(DECISIONS, f"the key {key} of transaction {former.id} runs again")
        self._by_key[key] = begun

    def _forget(self, number: int) -> None:
        known = self.by_id.get(number)
        if known is None or not known.is_kept:
            return
        known.is_kept, text = False, f"transaction {number} is forgotten"
        if known.retained is None:
            raise Violation(DECISIONS, f"{text}, but {sorted(known.awaited)} did not acknowledge")
        retention = (
            TransactionBounds.RETENTION if known.begin.retention is None else known.begin.retention
        )
        if (early := known.retained + retention - self._deadlines.clock) > 0:
            raise Violation(DECISIONS, f"{text} {early} ms too early")
