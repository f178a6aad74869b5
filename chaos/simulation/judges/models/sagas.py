"""Reference model of tracked transactions: sagas, TCC and others with callbacks.

It derives from the log alone whose turn it is and which acknowledgements are missing, by the rules
of the manual. `TransactionModel` checks the decisions, and `service.sagas` compares requests
and reads with this model.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import msgspec

from chaos.simulation.judges.base import BOUNDS, LEVELS, SAGAS
from chaos.simulation.judges.models.budget import BudgetModel
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    BUDGETED,
    STEP_DETAILS,
    AcknowledgeTransaction,
    BeginTransaction,
    CallbackOptions,
    ForgetTransaction,
    NoteCallbacks,
    TransactionAnswer,
    TransactionBounds,
    VoteTransaction,
)
from raftcoord.machine.machine import Machine

LEVEL = 3


@dataclass(frozen=True)
class Saga:
    """State of a tracked transaction at one revision.

    Args:
        level: feature level at its begin.
        results: participant → JSON; empty bytes if the result was dropped.
        over_budget: participants that lost their result to an exceeded budget.
        attempts: participant → recorded failures of its current request.
        given_up: an operator has stopped waiting for acknowledgements.
        shrunk: an operator has deleted its details.
    """

    begin: BeginTransaction
    level: int
    votes: dict[str, str]
    results: dict[str, bytes] = field(default_factory=dict)
    over_budget: frozenset[str] = frozenset()
    attempts: dict[str, int] = field(default_factory=dict)
    decision: str | None = None
    acked: frozenset[str] = frozenset()
    given_up: bool = False
    shrunk: bool = False

    @property
    def options(self) -> CallbackOptions:
        return self.begin.options or CallbackOptions()

    @property
    def finished(self) -> bool:
        return self.decision is not None and not self.awaited

    @property
    def remaining(self) -> list[str]:
        """The participants without a commit vote. In a saga, the first is the current step."""
        return [name for name in self.begin.participants if self.votes.get(name) != "commit"]

    @property
    def awaited(self) -> list[str]:
        """The participants for whose acknowledgement the record must be kept."""
        everyone = self.begin.ask is not None or self.decision != "abort"
        names = [name for name in self.begin.participants if everyone or self._has_url(name)]
        return [] if self.given_up else [name for name in names if name not in self.acked]

    @property
    def undoing(self) -> bool:
        return self.decision == "abort" and bool(self.awaited)

    @property
    def active(self) -> list[str]:
        """The participants to which the leader may and must send a request."""
        ask = self.begin.ask
        if self.decision is None:
            names = {"in_order": self.remaining[:1], "at_once": self.remaining, None: []}[ask]
            return list(filter(self._has_url, names))
        names = list(filter(self._has_url, self.awaited))
        if ask != "in_order":
            return names
        if self.decision == "abort" and self.options.undo == "in_order":
            return list(filter(self._has_url, self.awaited[-1:]))
        return [name for at, name in enumerate(names, 1) if all(map(self.attempts.get, names[at:]))]

    def _has_url(self, name: str) -> bool:
        return name in self.begin.callbacks

    def after_vote(self, command: VoteTransaction, level: int) -> Saga:
        new = {name: vote for name, vote in command.votes.items() if name not in self.votes}
        results = dict(self.results)
        for name, data in (command.results or {}).items():
            room = TransactionBounds.STEP_RESULTS_BYTES - sum(map(len, results.values()))
            if name in new:
                results[name] = data if len(data) <= room or level < STEP_DETAILS else b""
        return replace(
            self,
            votes={**self.votes, **new},
            results=results,
            attempts=self.attempts | dict.fromkeys(new, 0),
        )

    def after_decision(self, decision: str) -> Saga:
        acked: set[str] = set()
        if self.begin.ask == "in_order":
            unstarted = set(self.remaining[1:]) - set(self.votes)
            acked = set(self.begin.callbacks) if decision == "commit" else unstarted
        return replace(self, decision=decision, acked=frozenset(acked), attempts={})


class SagaModel(Model):
    """All tracked transactions of the run.

    Attributes:
        latest: id → newest state, also of deleted transactions.
        stored: ids of those that are not deleted.
        changed: id → state, for those that the last command changed.
    """

    def __init__(self, budget: BudgetModel) -> None:
        self._budget = budget
        self.latest: dict[int, Saga] = {}
        self.stored: set[int] = set()
        self.changed: dict[int, Saga] = {}
        self._history: dict[int, list[tuple[int, Saga]]] = {}

    def at(self, number: int, revision: int) -> Saga | None:
        """Return the state at a revision, or None if there was no such tracked transaction."""
        states = reversed(self._history.get(number, ()))
        return next((saga for since, saga in states if since <= revision), None)

    def read(self, entry: Entry) -> None:
        self.changed = {}
        command = entry.command
        number = entry.reply.id if isinstance(entry.reply, TransactionAnswer) else 0
        if isinstance(command, BeginTransaction) and number:
            self._begin(entry, number, command)
        elif isinstance(command, VoteTransaction) and number in self.stored:
            self._vote(entry, command)
        for event in entry.events:
            if event.kind == "transaction.decided" and (decided := int(event.key)) in self.stored:
                self._put(entry, decided, self.latest[decided].after_decision(event.data.decision))
            elif event.kind == "transaction.forgotten":
                self.stored.discard(int(event.key))
        saga = self.latest.get(number)
        if isinstance(command, AcknowledgeTransaction) and saga:
            self._put(entry, number, replace(saga, acked=saga.acked | {command.participant}))
        elif isinstance(command, ForgetTransaction) and saga:
            shrunk = saga.finished and entry.machine.level >= BUDGETED
            given_up = bool(saga.given_up or saga.awaited)
            self._put(entry, number, replace(saga, given_up=given_up, shrunk=shrunk))
        elif isinstance(command, NoteCallbacks) and not isinstance(entry.reply, Exception):
            self._note(entry, command)
        if entry.last:
            self._check_rows(entry)

    def _put(self, entry: Entry, number: int, saga: Saga) -> None:
        self.latest[number] = self.changed[number] = saga
        self._history.setdefault(number, []).append((entry.revision, saga))

    def _begin(self, entry: Entry, number: int, command: BeginTransaction) -> None:
        if command.ask is None and not (command.callbacks and entry.envelope.v > 1):
            return
        if entry.machine.level < LEVEL:
            text = f"transaction {number} is tracked at level {entry.machine.level}"
            raise Violation(LEVELS, text)
        self.stored.add(number)
        self._put(entry, number, Saga(command, entry.machine.level, dict(command.votes)))

    def _vote(self, entry: Entry, command: VoteTransaction) -> None:
        saga, stored = self.latest[command.id], entry.machine.transactions.stored
        if self._budget.is_exceeded(entry) and (record := stored.get(command.id)):
            # The use within a batch is unknown, so the machine tells whether it dropped a result.
            progress = stored.details(command.id, record).progress
            kept = dict(progress.results if progress else ())
            dropped = {name: b"" for name in command.results or () if kept.get(name) == b""}
            saga = replace(saga, over_budget=saga.over_budget.union(dropped))
            command = msgspec.structs.replace(command, results=(command.results or {}) | dropped)
        self._put(entry, command.id, saga.after_vote(command, entry.machine.level))

    def _note(self, entry: Entry, command: NoteCallbacks) -> None:
        for note in command.notes:
            saga, name = self.latest.get(note.id), note.participant
            if saga and name in saga.active and note.voting == (saga.decision is None):
                if note.voting and 0 < saga.options.vote_attempts <= note.attempts:
                    text = f"transaction {note.id} stays open after {note.attempts} attempts"
                    raise Violation(SAGAS, f"{text} of {name}")
                attempts = saga.attempts | {name: note.attempts}
                self._put(entry, note.id, replace(saga, attempts=attempts))

    # Byte accounting.

    def _check_rows(self, entry: Entry) -> None:
        """Check which transactions have a row, and below level 4 that it is charged for its data.

        From level 4 on, a transaction is packed as it finishes, and `BudgetModel` checks the bytes.
        """
        rows = entry.machine.transactions.progress.table.rows
        packs = entry.machine.level >= BUDGETED
        wrong = rows.keys() - self.stored if packs else rows.keys() ^ self.stored
        for number, saga in self.changed.items():
            if saga.level >= BUDGETED and (number in rows) == saga.finished:
                wrong.add(number)
            results = sum(map(len, saga.results.values()))
            if results > (
                TransactionBounds.STEP_RESULTS_BYTES if packs else TransactionBounds.RESULTS_BYTES
            ):
                raise Violation(BOUNDS, f"transaction {number} has {results} bytes of results")
            if saga.awaited and number in rows and not packs:
                data = results + len(msgspec.json.encode([saga.begin.meta, saga.begin.callbacks]))
                if rows[number].size < data:
                    text = f"transaction {number} holds {data} bytes but is charged"
                    raise Violation(BOUNDS, f"{text} {rows[number].size}")
        if wrong:
            raise Violation(BOUNDS, f"the progress rows are wrong for transactions {sorted(wrong)}")
        _check_total(entry.member, entry.machine)

    def restored(self, time: float, member: str, machine: Machine) -> None:
        _check_total(member, machine)


def _check_total(member: str, machine: Machine) -> None:
    progress = machine.transactions.progress
    total = sum([row.size for row in progress.table.rows.values()])
    if not progress.bytes == total <= TransactionBounds.TRACKED_BYTES:
        text = f"{member} counts {progress.bytes} bytes for tracked transactions that have {total};"
        raise Violation(BOUNDS, f"{text} the limit is {TransactionBounds.TRACKED_BYTES}")
