"""Reference model of the log as a whole: its clock, revisions and batches.

It divides each entry into commands, and passes them to the model of each subject. `RunModel`
divides the claim or step of a run further.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TypeVar

from chaos.simulation.judges.base import CRASH, SAFETY
from chaos.simulation.judges.models.access import AccessModel
from chaos.simulation.judges.models.allowances import BACKLOG_EVENTS, PRIORITY_LAG
from chaos.simulation.judges.models.budget import BudgetModel
from chaos.simulation.judges.models.deadlines import PRIORITY_COMMANDS, DeadlineModel
from chaos.simulation.judges.models.dedup import DedupModel
from chaos.simulation.judges.models.due_runs import DueRunModel
from chaos.simulation.judges.models.idempotency import IdempotencyModel
from chaos.simulation.judges.models.keys import KeyModel
from chaos.simulation.judges.models.locks import LockModel
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.judges.models.outages import OutageModel
from chaos.simulation.judges.models.owners import OwnerModel
from chaos.simulation.judges.models.partitions import PartitionModel
from chaos.simulation.judges.models.rings import RingModel
from chaos.simulation.judges.models.runs import RunModel
from chaos.simulation.judges.models.sagas import SagaModel
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.judges.models.slots import SlotModel
from chaos.simulation.judges.models.transactions import TransactionModel
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    AdvanceClock,
    Batch,
    BatchDone,
    ClusterFounded,
    Envelope,
    KeptAlive,
    SessionClosed,
)
from raftcoord.machine.events import Event, SessionEvent
from raftcoord.machine.machine import Applied, Machine

M = TypeVar("M", bound=Model)

_BLANK = Envelope("", 0, 0, 0, "", AdvanceClock(0))


class Models:
    """All models of one log.

    Args:
        backlog_events: number of events in one entry from which the machine may leave further
            expiries to the next entry.

    Attributes:
        all: the models, in the order in which they read a command.
        readers: functions that receive each command after the models.
    """

    def __init__(self, backlog_events: int = BACKLOG_EVENTS) -> None:
        self.all: list[Model] = []
        self.readers: list[Callable[[Entry], None]] = []
        self._backlog_events = backlog_events
        self._revision = 0
        self._dedup, self._keys = DedupModel(), IdempotencyModel()

        deadlines = self.deadlines = DeadlineModel()
        self.budget = BudgetModel()
        self._add(OwnerModel(self._add(AccessModel())))
        sessions = self._add(SessionModel(deadlines))
        locks = self._add(LockModel(deadlines, sessions))
        rings = self._add(RingModel(sessions))
        partitions = self._add(PartitionModel(sessions))
        sagas = self.sagas = self._add(SagaModel(self.budget))
        self.transactions = self._add(
            TransactionModel(deadlines, sessions, locks, rings, partitions, sagas)
        )
        self._runs = self._add(RunModel(sessions, locks, sagas, self.transactions))
        self.due_runs = self._add(DueRunModel(sagas))
        self._add(OutageModel(sagas))
        self._add(SlotModel())
        self._add(KeyModel(deadlines, sessions, self.transactions))
        self.all += (deadlines, self.budget)  # they check the result of all the others

    def _add(self, model: M) -> M:
        self.all.append(model)
        return model

    def start_from(self, machine: Machine) -> None:
        """Adopt a restored cluster's state: clock, counters, rings, budget, sessions and locks."""
        self._revision, self.deadlines.clock = machine.revision, machine.clock
        for model in self.all:
            model.start_from(machine)

    def check(
        self,
        index: int,
        term: int,
        stamp: int,
        payload: bytes,
        applied: Applied,
        machine: Machine,
        time: float = 0.0,
        member: str = "the machine",
    ) -> None:
        """Check the result of the log's next entry, which `machine` has just applied.

        The arguments are as in `AppliedEntry`, whose `result` is `applied`. Raises Violation.
        """
        try:
            now, due = max(self.deadlines.clock, stamp), machine.next_deadline()
            commands = list(self._divide(applied, term, now))
            _check_machine(applied, machine, commands[-1][1])
            is_repeated = self._dedup.begin(payload, applied, machine)
            self._check_revisions(applied, [result.revision for result, _ in commands], machine)
            is_behind = due is not None and due <= machine.clock
            for place, (result, clock) in enumerate(commands, 1):
                self.deadlines.clock = clock
                is_new = self._dedup.execute(result, is_repeated=is_repeated)
                envelope, reply = self._keys.execute(result, clock, is_new=is_new)
                last = place == len(commands)
                backlog = len(result.events) >= self._backlog_events and (is_behind or not last)
                entry = Entry(
                    time,
                    member,
                    index,
                    result.revision,
                    term,
                    clock,
                    now,
                    envelope or _BLANK,
                    None if envelope is None else envelope.command,
                    reply,
                    result.events,
                    machine,
                    last,
                    backlog,
                )
                for part in self._runs.parts(entry):
                    self._read(part)
        except Violation as violation:
            raise Violation(violation.judge, f"entry {index}: {violation.text}") from violation

    def _read(self, entry: Entry) -> None:
        if fired := _events_before_session_change(entry):
            # The models read sessions first, but these deadlines fired while it was unchanged.
            expiries = entry._replace(command=None, reply=None, events=entry.events[:fired])
            self._read(expiries._replace(last=False, backlog=True))
            entry = entry._replace(events=entry.events[fired:])
        for model in self.all:
            model.read(entry)
        if entry.term:  # no leader replicates the initial configuration: each founder writes it
            for read in self.readers:
                read(entry)

    def _divide(self, applied: Applied, term: int, now: int) -> Iterator[tuple[Applied, int]]:
        """Yield each command of an entry as if it were a separate entry, with the clock after it.

        A batch that is not executed advances the clock as its first command would.
        """
        clock, whole = self.deadlines.clock, applied.envelope
        if whole is not None and isinstance(whole.command, Batch):
            parts, reply = whole.command.parts, applied.reply
            answers = len(reply.replies) if isinstance(reply, BatchDone) else len(parts)
            if answers != len(parts) or len(applied.ends) not in (0, len(parts)):
                text = f"{len(applied.ends)} of {len(parts)} commands are executed"
                raise Violation(SAFETY, f"{text}, with {answers} replies")
            if not applied.ends:
                now = clock = max(clock, now - _lag(whole.split()[0], term, now))
        for command in applied.each():
            clock = max(clock, now - _lag(command.envelope, term, now))
            yield command, clock

    def _check_revisions(self, applied: Applied, revisions: list[int], machine: Machine) -> None:
        """Check that the executed commands have consecutive revisions."""
        first = self._revision + 1
        self._revision += max(1, len(applied.ends))
        expected = list(range(first, self._revision + 1))
        if len(revisions) == len(expected) and revisions != expected:
            raise Violation(SAFETY, f"the revisions are {revisions}; expected {expected}")
        if isinstance(applied.reply, ClusterFounded):
            self._revision += applied.reply.skipped
        if machine.revision != self._revision:
            text = f"the revision should be {self._revision}, not {machine.revision}"
            raise Violation(SAFETY, text)


def _check_machine(applied: Applied, machine: Machine, clock: int) -> None:
    """Check that the machine has the model's clock, and that no handler raised an exception."""
    if machine.clock != clock:
        raise Violation(SAFETY, f"the clock should be {clock} ms, not {machine.clock}")
    for event in applied.events:
        if event.kind == "alarm":
            raise Violation(CRASH, f"{event.key}: {event.data.error}\n{event.data.trace}")


def _events_before_session_change(entry: Entry) -> int:
    """Return the number of events before the command renews or closes a session; 0 for others."""
    if isinstance(entry.reply, SessionClosed):
        ending = Event("session.ended", str(entry.reply.id), SessionEvent("closed"))
        return entry.events.index(ending) if ending in entry.events else 0
    return len(entry.events) if isinstance(entry.reply, KeptAlive) else 0


def _lag(envelope: Envelope | None, term: int, now: int) -> int:
    """Return the milliseconds by which the clock may trail the entry's timestamp.

    An `AdvanceClock` from another term does not advance the clock at all.
    """
    if envelope is None:
        return 0
    command = envelope.command
    if type(command) is AdvanceClock:
        return 0 if command.term == term else now
    return PRIORITY_LAG if type(command) in PRIORITY_COMMANDS else 0
