"""Reference model of the claims and steps of a saga's runs.

These commands have no state of their own. Each stands for some votes, acknowledgements, a release
and an acquire. This model derives those *parts* from the state of the other models, which then
check each part as if a client had sent it. In addition:

- A run has at most one holder, and a holder at most one run of a saga. A claim gets the holder's
  run, or else the named one exactly if that is unfinished and unlocked. A run with a gate
  goes only to a claim that knows it.
- A step is `exact` only if it has recorded the vote of the current step of an undecided run.
- Only the holder's last step releases a run, and claims the next.
- Once a second request has returned a run, the cancel of the first does not release it.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile

from chaos.simulation.judges.base import DECISIONS, ONE_HOLDER, SAGAS
from chaos.simulation.judges.models.locks import LockModel
from chaos.simulation.judges.models.model import Entry, Model, request_of
from chaos.simulation.judges.models.queues import Holder
from chaos.simulation.judges.models.sagas import SagaModel
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.judges.models.transactions import Transaction, TransactionModel
from chaos.simulation.violation import Violation
from chaos.workloads.runs import GATE, has_function, is_hook
from raftcoord.commands import (
    AcknowledgeTransaction,
    AcquireLock,
    ClaimRun,
    Released,
    ReleaseLock,
    RunClaimed,
    RunStepped,
    StepRun,
    TransactionAnswer,
    VoteTransaction,
)
from raftcoord.errors import SessionGone
from raftcoord.machine.events import Event

_NO_RUN = RunClaimed()
_CAUSED_BY_A_VOTE = (None, "vote", "guard")
"""Reasons of a decision."""


class _Events:
    """The events of a claim or a step, by the part that has caused them.

    Attributes:
        before: those up to the first that changes another model; mostly those of deadlines.
    """

    def __init__(self, entry: Entry) -> None:
        self.before: list[Event] = []
        self.vote: list[Event] = []
        self.release: list[Event] = []
        self.grant: list[Event] = []
        current, own = self.before, (request_of(entry.envelope),)
        for event in entry.events:
            if event.kind == "transaction.decided" and event.data.reason in _CAUSED_BY_A_VOTE:
                current = self.vote
            elif event.kind == "lock.released" and event.data.reason == "released":
                current = self.release
            elif event.kind == "lock.granted" and event.data.requests == own:
                current = self.grant
            current.append(event)


class RunModel(Model):
    """The division of claims and steps into their parts."""

    def __init__(
        self,
        sessions: SessionModel,
        locks: LockModel,
        sagas: SagaModel,
        transactions: TransactionModel,
    ) -> None:
        self._sessions = sessions
        self._locks = locks
        self._sagas = sagas
        self._transactions = transactions
        self._returned_again: set[int] = set()  # tokens

    def read(self, entry: Entry) -> None:
        for kind, name, data in entry.events if self._returned_again else ():
            if kind == "lock.released" and data.token in self._returned_again:
                if data.reason == "cancelled":
                    text = f"a cancel releases {name}, which a later request has returned too"
                    raise Violation(ONE_HOLDER, text)
                self._returned_again.remove(data.token)

    def parts(self, entry: Entry) -> Iterator[Entry]:
        """Yield a claim or step, and then its parts; or any other command unchanged.

        All models must read one before the next is requested, because it depends on their state.
        """
        command, reply = entry.command, entry.reply
        if not isinstance(reply, RunClaimed | RunStepped):
            yield entry
            return
        events = _Events(entry)
        yield entry._replace(events=tuple(events.before), last=False, backlog=True)
        part = entry._replace(command=None, reply=None, events=(), last=False, backlog=True)
        claimed: RunClaimed | None
        if isinstance(command, ClaimRun) and isinstance(reply, RunClaimed):
            if self._sessions.is_gone(command.session):
                raise Violation(ONE_HOLDER, f"{command} gets {reply}, not {SessionGone.slug}")
            if events.vote or events.release:
                raise Violation(SAGAS, f"{command} decides or releases a run")
            claimed, wanted = reply, self._named_by(command)
        elif isinstance(command, StepRun) and isinstance(reply, RunStepped):
            yield from self._record(part, command, reply, events)
            yield from self._release(part, command, reply, events)
            claimed, wanted = reply.next, command.next if events.release else 0
        else:
            raise Violation(SAGAS, f"{command} gets {reply}")
        if claimed is not None:
            self._check_claim(entry, command, wanted, claimed, events)
        last = part._replace(last=entry.last, backlog=entry.backlog)
        if claimed is None or not events.grant:
            yield last._replace(events=tuple(events.grant))
            return
        yield from self._vote_for_abort_hook(part, claimed.id)
        name = f"{command.prefix}{claimed.id}"
        acquire = AcquireLock(name=name, owner=command.owner, session=command.session)
        yield last._replace(
            command=acquire, reply=events.grant[0].data.reply, events=(*events.grant,)
        )

    # Claims.

    def _named_by(self, command: ClaimRun) -> int:
        return command.id if command.key is None else self._transactions.id_of(command.key)

    def _check_claim(
        self,
        entry: Entry,
        command: ClaimRun | StepRun,
        wanted: int,
        claimed: RunClaimed,
        events: _Events,
    ) -> None:
        """Check which run the holder gets. `wanted` is the one to lock if it has none."""
        prefix, holder = command.prefix, Holder.of(entry, command.session, command.owner)
        text = f"{command.owner} asks for run {wanted} of {prefix} and gets {claimed}"
        for name, token in self._locks.held_by(holder):
            known = self._run_of(prefix, name)
            if known is None:
                continue
            if claimed == RunClaimed(known.id, token) and not events.grant:
                self._returned_again.add(token)
                return
            if known.is_kept:  # the lock of a run may outlast its retention
                raise Violation(ONE_HOLDER, f"{text}, but holds {name} with token {token}")
        obstacle = self._why_not_free(prefix, wanted)
        is_unaware = isinstance(command, ClaimRun) and not command.knows_gate
        if obstacle is None and is_unaware and GATE in self._transactions.by_id[wanted].votes:
            obstacle = "that run has a gate"
        if claimed == _NO_RUN and not events.grant:
            # With a backlog, the machine may still have the grant of an expired session.
            if obstacle is None and not entry.backlog:
                raise Violation(SAGAS, f"{text}, but that run is free")
        elif obstacle is not None:
            raise Violation(ONE_HOLDER, f"{text}, but {obstacle}")
        elif not events.grant or claimed != RunClaimed(wanted, events.grant[0].data.reply.token):
            raise Violation(ONE_HOLDER, f"{text}, which is not the grant of that run")

    def _run_of(self, prefix: str, lock: str) -> Transaction | None:
        """Return the run of a saga that a lock is for, or None."""
        digits = lock.removeprefix(prefix)
        is_of_saga = lock.startswith(prefix) and digits.isdecimal()
        known = self._transactions.by_id.get(int(digits)) if is_of_saga else None
        return known if known is not None and (known.begin.key or "").startswith(prefix) else None

    def _why_not_free(self, prefix: str, number: int) -> str | None:
        if not self._is_unfinished(number):
            return "that run is not unfinished"
        if not (self._transactions.by_id[number].begin.key or "").startswith(prefix):
            return "that run belongs to another saga"
        return "that run is locked" if self._locks.is_in_use(f"{prefix}{number}") else None

    def _vote_for_abort_hook(self, part: Entry, number: int) -> Iterator[Entry]:
        missing = self._missing(number)
        if len(missing) > 1 and is_hook(missing[0]) and has_function(missing[0], "abort"):
            vote = VoteTransaction(number, {missing[0]: "commit"})
            yield part._replace(command=vote, reply=TransactionAnswer(number, "open", None, None))

    # Steps.

    def _record(
        self, part: Entry, step: StepRun, reply: RunStepped, events: _Events
    ) -> Iterator[Entry]:
        """Yield the vote or acknowledgement of a step, and the acknowledgements that follow."""
        number, name, answer = step.id, step.participant, reply.answer
        known = self._transactions.by_id.get(number)
        if known is None or not (known.begin.key or "").startswith(step.prefix):
            raise Violation(SAGAS, f"{step} is accepted for a run of another saga")
        missing, part = self._missing(number), part._replace(reply=answer)
        is_current = step.vote == "commit" and missing[:1] == [name]
        if step.vote is not None:
            voters = [name, *takewhile(is_hook, missing[1:] if is_current else ())]
            results = None if step.result is None else {name: step.result}
            vote = VoteTransaction(number, dict.fromkeys(voters, step.vote), results)
            yield part._replace(command=vote, events=tuple(events.vote))
        elif known.decision is None or step.decision not in (None, known.decision) or events.vote:
            text = f"run {number} accepts that {name} has applied {step.decision}"
            raise Violation(DECISIONS, f"{text}; its decision is {known.decision}")
        else:
            yield part._replace(command=AcknowledgeTransaction(number, name, step.decision))
        if reply.exact != (is_current and self._has_result(step)):
            text = f"the step {name} of run {number} has exact={reply.exact}"
            raise Violation(DECISIONS, f"{text}; the votes of {missing} were missing")
        # After a vote that ends in an abort, the holder may have a result for an undo.
        if step.vote is None or known.decision == "commit":
            for other in self._awaited(number):
                if not has_function(other, known.decision):
                    yield part._replace(command=AcknowledgeTransaction(number, other))
        # An abort that an operator has forgotten awaits nothing, but keeps the state "aborted".
        is_tracked = number in self._sagas.stored and not known.is_abandoned
        if is_tracked and (answer.state == "finished") == self._is_unfinished(number):
            text = f"run {number} is {answer.state} after a step"
            raise Violation(SAGAS, f"{text}, and awaits {self._awaited(number)}")

    def _has_result(self, step: StepRun) -> bool:
        """Return whether the run has kept the step's result, if it has one."""
        saga = self._sagas.latest.get(step.id)
        return step.result is None or bool(saga and saga.results.get(step.participant))

    def _release(
        self, part: Entry, step: StepRun, reply: RunStepped, events: _Events
    ) -> Iterator[Entry]:
        """Yield the release of a run that the step has left finished, if its caller holds it."""
        name = f"{step.prefix}{step.id}"
        is_settled = step.vote is None or reply.answer.decision == "commit"
        is_over = is_settled and not self._is_unfinished(step.id)
        holder = Holder.of(part, step.session, step.owner)
        must_release = is_over and (name, step.token) in self._locks.held_by(holder)
        if is_over != (reply.next is not None) or must_release != bool(events.release):
            text = f"a step of {step.owner} {'releases' if events.release else 'keeps'} {name}"
            state = "finished" if is_over else "unfinished"
            raise Violation(ONE_HOLDER, f"{text}, which is {state}, and returns {reply.next}")
        if must_release:
            yield part._replace(
                command=ReleaseLock(name, step.owner, step.token, step.session),
                reply=Released(name, step.token),
                events=tuple(events.release),
            )

    # The state of a run.

    def _is_unfinished(self, number: int) -> bool:
        known = self._transactions.by_id.get(number)
        return known is not None and (known.decision is None or bool(self._awaited(number)))

    def _missing(self, number: int) -> list[str]:
        """Return the participants that an undecided run still needs a vote of, in order."""
        known = self._transactions.by_id[number]
        return [name for name, vote in known.votes.items() if not vote and not known.decision]

    def _awaited(self, number: int) -> list[str]:
        """Return the participants that a decided run still needs an acknowledgement of."""
        known, saga = self._transactions.by_id[number], self._sagas.latest.get(number)
        if saga is not None:
            return saga.awaited
        return (
            sorted(known.awaited) if known.decision == "commit" and not known.is_abandoned else []
        )
