"""Reference model of two-phase commit.

A transaction commits only if every participant voted commit while it was open and every guard holds
at the deciding entry. An abort needs a valid cause. A decision never changes.
"""

from __future__ import annotations

from chaos.simulation.judges.applied_log import Entry
from chaos.simulation.judges.models.deadlines import DeadlineModel
from chaos.simulation.judges.models.locks import LockModel
from chaos.simulation.judges.models.rings import RingModel
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    AcknowledgeTransaction,
    BeginTransaction,
    CommitTransaction,
    Guard,
    NoteCallbacks,
    RollbackTransaction,
    SimpleAnswer,
    SimpleCommit,
    SimplePrepare,
    SimpleRollback,
    TransactionAnswer,
    VoteTransaction,
)
from raftcoord.errors import TransactionDecided, TransactionExists
from raftcoord.machine.events import TransactionEvent

DECISIONS = "decisions"


class _Transaction:
    __slots__ = (
        "attempts",
        "auto",
        "deadline",
        "decision",
        "guards",
        "named",
        "rolled_back",
        "session",
        "votes",
    )

    def __init__(
        self,
        votes: dict[str, str | None],
        deadline: int,
        *,
        auto: bool = False,
        session: int | None = None,
        named: tuple[str, str] | None = None,
        guards: tuple[Guard, ...] = (),
        attempts: int = 0,
    ) -> None:
        self.attempts = attempts
        self.guards = guards
        self.votes = votes
        self.deadline = deadline
        self.auto = auto
        self.session = session
        self.named = named
        self.decision: str | None = None
        self.rolled_back: set[str] = set()


class TransactionModel:
    """Model of all transactions of the run."""

    def __init__(
        self, due: DeadlineModel, sessions: SessionModel, locks: LockModel, rings: RingModel
    ) -> None:
        self._due = due
        self._sessions = sessions
        self._locks = locks
        self._rings = rings
        self._all: dict[int, _Transaction] = {}
        self._newest = 0

    def decided(self, number: int) -> str | None:
        """Return the transaction's decision, or None."""
        known = self._all.get(number)
        return None if known is None else known.decision

    def read(self, entry: Entry) -> None:
        command = None if entry.envelope is None or not entry.fresh else entry.envelope.command
        reply = entry.reply
        if type(command) is BeginTransaction and isinstance(reply, TransactionAnswer):
            votes: dict[str, str | None] = {
                name: command.votes.get(name) for name in command.participants
            }
            auto = command.decide == "auto"
            deadline = entry.now + command.timeout
            begun = _Transaction(
                votes,
                deadline,
                auto=auto,
                session=command.session,
                guards=command.guards,
                attempts=0 if command.options is None else command.options.vote_attempts,
            )
            self._begin(entry, reply.id, begun)
        elif type(command) is SimplePrepare and isinstance(reply, SimpleAnswer):
            named = (command.key, command.value)
            begun = _Transaction({}, entry.now + command.expire, named=named)
            self._begin(entry, reply.transaction, begun)
        elif type(command) is VoteTransaction and isinstance(reply, TransactionAnswer):
            self._vote(entry, command)
        for event in entry.events:
            if event.kind == "transaction.decided":
                self._decided(entry, int(event.key), event.data)
        if type(command) is AcknowledgeTransaction and isinstance(reply, TransactionAnswer):
            known = self._known(entry, command.id)
            if known.decision == "abort":
                known.rolled_back.add(command.participant)
        if command is not None:
            self._check_reply(entry)
        if self._sessions.ended:
            self._none_open(entry)

    def _begin(self, entry: Entry, number: int, begun: _Transaction) -> None:
        if number <= self._newest:
            raise Violation(DECISIONS, f"entry {entry.number} begins transaction {number} again")
        if begun.session is not None and not self._sessions.lives(begun.session, entry.clock):
            text = f"entry {entry.number} begins transaction {number} for a session that is gone"
            raise Violation(DECISIONS, text)
        self._newest = number
        self._all[number] = begun
        self._due.set(("transaction", number), begun.deadline)

    def _is_open(self, entry: Entry, known: _Transaction) -> bool:
        gone = known.session is not None and not self._sessions.lives(known.session, entry.clock)
        return known.decision is None and known.deadline > entry.clock and not gone

    def _vote(self, entry: Entry, command: VoteTransaction) -> None:
        known = self._known(entry, command.id)
        for name in command.votes:
            if name in known.rolled_back:
                text = f"entry {entry.number} accepts a vote of {name} in transaction {command.id},"
                raise Violation(DECISIONS, f"{text} which it has rolled back")
        if all(known.votes.get(name, "") == vote for name, vote in command.votes.items()):
            return
        if not self._is_open(entry, known):
            text = (
                f"entry {entry.number} accepts a vote of transaction {command.id}, which has ended"
            )
            raise Violation(DECISIONS, text)
        for name, vote in command.votes.items():
            if known.votes.get(name, "") not in (None, vote):
                text = f"entry {entry.number} accepts the vote {vote} of {name} in transaction"
                raise Violation(
                    DECISIONS, f"{text} {command.id}: conflicting vote or unknown voter"
                )
            known.votes[name] = vote

    def _known(self, entry: Entry, number: int) -> _Transaction:
        known = self._all.get(number)
        if known is None:
            text = f"entry {entry.number} refers to transaction {number}, which was never begun"
            raise Violation(DECISIONS, text)
        return known

    def _decided(self, entry: Entry, number: int, event: TransactionEvent) -> None:
        known = self._known(entry, number)
        if known.decision is not None:
            text = f"entry {entry.number} decides transaction {number} again: {event.decision},"
            raise Violation(DECISIONS, f"{text} after {known.decision}")
        if event.decision == "commit":
            why = self._why_not_commit(entry, number, known)
        else:
            why = self._why_not_abort(entry, number, known, event.reason)
        if why is not None:
            text = f"entry {entry.number} decides {event.decision} of transaction {number}"
            raise Violation(DECISIONS, f"{text} ({event.reason}): {why}")
        known.decision = event.decision
        self._due.drop(("transaction", number))

    def _why_not_commit(self, entry: Entry, number: int, known: _Transaction) -> str | None:
        missing = [name for name, vote in known.votes.items() if vote != "commit"]
        if missing:
            return f"without the votes of {', '.join(missing)}"
        if not self._is_open(entry, known):
            return f"it timed out at {known.deadline} ms, or its session ended"
        failed = self._failed(entry, known, unsure=True)
        if failed is not None:
            return f"the guard on {failed.words()} did not hold"
        command = None if entry.envelope is None or not entry.fresh else entry.envelope.command
        if isinstance(command, CommitTransaction) and command.id == number:
            return None
        if isinstance(command, SimpleCommit) and (command.key, command.value) == known.named:
            return None
        if isinstance(command, VoteTransaction) and command.id == number and known.auto:
            return None
        if isinstance(command, BeginTransaction) and number == self._newest and known.auto:
            return None
        return "no command requested it"

    def _failed(self, entry: Entry, known: _Transaction, *, unsure: bool) -> Guard | None:
        """Return the first guard that fails in the model after this entry's events.

        Args:
            unsure: the result to assume for a guard that `_holds` cannot evaluate.
        """
        return next(
            (guard for guard in known.guards if not self._holds(guard, entry, unsure=unsure)), None
        )

    def _holds(self, guard: Guard, entry: Entry, *, unsure: bool) -> bool:
        clock = entry.clock
        if guard.lock is not None and guard.token is not None:
            return self._locks.guards(guard.lock, guard.token, clock)
        if guard.ring is not None and guard.key is not None:
            # The ring checkers verify key ownership; here we only need the current owner. It is
            # unknown mid-batch, because later commands may have changed the machine's ring.
            if not entry.last:
                return unsure
            return entry.machine.rings.settled(guard.ring, guard.key) == guard.member
        if guard.ring is not None:
            return self._rings.version(guard.ring) == guard.version
        return guard.session is not None and self._sessions.lives(guard.session, clock)

    def _why_not_abort(
        self, entry: Entry, number: int, known: _Transaction, reason: str | None
    ) -> str | None:
        command = None if entry.envelope is None or not entry.fresh else entry.envelope.command
        if reason == "timeout":
            self._due.over(entry, ("transaction", number))
            return None
        if reason == "session-gone":
            session = known.session
            gone = session is not None and not self._sessions.lives(session, entry.clock)
            return None if gone else "its session is open"
        if reason == "guard":
            if any(vote != "commit" for vote in known.votes.values()):
                return "not all participants have voted commit"
            failed = self._failed(entry, known, unsure=False)
            return None if failed is not None else "all guards held"
        if reason == "vote":
            return None if "abort" in known.votes.values() else "no participant voted abort"
        if reason == "attempts":
            notes = command.notes if isinstance(command, NoteCallbacks) else ()
            exhausted = any(
                0 < known.attempts <= note.attempts and known.votes[note.participant] is None
                for note in notes
                if note.id == number and note.voting
            )
            return None if exhausted else "every missing vote has an attempt left"
        if reason == "rollback":
            if isinstance(command, RollbackTransaction) and command.id == number:
                return None
            named = known.named or ("", "")
            if isinstance(command, SimpleRollback) and command.key == named[0]:
                return None if command.prepared in (None, named[1]) else "the value differs"
            return "no command requested it"
        return "no cause"

    def _check_reply(self, entry: Entry) -> None:
        reply = entry.reply
        if isinstance(reply, TransactionAnswer):
            self._check_decision(entry, reply.id, reply.decision)
        elif isinstance(reply, SimpleAnswer):
            words = {"committed": "commit", "aborted": "abort", "prepared": None}
            self._check_decision(entry, reply.transaction, words[reply.state])
        elif isinstance(reply, TransactionDecided | TransactionExists):
            number = reply.fields.get("id", reply.fields.get("transaction"))
            if isinstance(number, int):
                self._check_decision(entry, number, reply.fields.get("decision"))

    def _check_decision(self, entry: Entry, number: int, decision: str | None) -> None:
        known = self._known(entry, number)
        expected = known.decision
        if expected is None and not self._is_open(entry, known):
            expected = "abort"
        if decision != expected:
            text = f"entry {entry.number} answers {decision} for transaction {number}; it is"
            raise Violation(DECISIONS, f"{text} {expected or 'open'}")

    def _none_open(self, entry: Entry) -> None:
        ended = self._sessions.ended
        for number, known in self._all.items():
            if known.decision is None and known.session in ended:
                text = f"after entry {entry.number} transaction {number} is open; its session is"
                raise Violation(DECISIONS, f"{text} gone")
