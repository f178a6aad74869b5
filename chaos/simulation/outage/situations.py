"""Recognition of the situations in `OF_OUTAGE`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from chaos.simulation.judges.models.outages import is_above, is_withholding
from chaos.simulation.observer import AppliedEntry, Observer, World
from chaos.simulation.situations import Situation
from raftcoord.commands import BeginTransaction, ReportFailure, RunClaimed, TransactionAnswer
from raftcoord.errors import LimitReached

if TYPE_CHECKING:
    from raftcoord.machine.machine import Applied, Machine


class OutageSituations(Observer):
    """Observer that adds the situations of a full cluster to `reached`."""

    def __init__(self, reached: set[Situation]) -> None:
        self._reached = reached
        self._world: World = None
        self._applied = 0
        self._late_from: dict[int, int] = {}  # queued run → its begin plus its timeout

    def _note(self, situation: Situation, is_reached: object) -> None:
        if is_reached:
            self._reached.add(situation)

    def began(self, world: World) -> None:
        self._world = world

    def role(self, time: float, member: str, role: str, term: int) -> None:
        machine = self._world.hosts[member].machine
        if role == "leader" and machine is not None:
            self._note(Situation.ELECTION_BEYOND_BUDGET, is_above(machine, 100))

    def restored(self, time: float, member: str, machine: Machine) -> None:
        self._note(Situation.SNAPSHOT_BEYOND_BUDGET, is_above(machine, 100))
        self._note(Situation.QUEUED_RUN_IN_SNAPSHOT, _has_queued_run(machine))

    def tick(self, time: float, world: World) -> None:
        for member in world.members.values():
            if member.gateway is not None and member.gateway.is_open:
                is_withheld = is_withholding(member.machine) and member.gateway.due_runs.waiters
                self._note(Situation.NEW_RUNS_WITHHELD, is_withheld)

    def applied(self, entry: AppliedEntry) -> None:
        if entry.index > self._applied:
            self._applied = entry.index
            for single in entry.result.each():
                self._note_command(single, entry.machine)

    def _note_command(self, applied: Applied, machine: Machine) -> None:
        command, reply = applied.envelope and applied.envelope.command, applied.reply
        if isinstance(reply, LimitReached):
            self._note(Situation.WINDOW_FULL, reply.fields.get("reason") == "window")
            self._note(Situation.REPORT_REJECTED, isinstance(command, ReportFailure))
        elif isinstance(command, BeginTransaction) and isinstance(reply, TransactionAnswer):
            if command.queued:
                self._late_from[reply.id] = machine.clock + command.timeout
        elif isinstance(reply, RunClaimed) and reply.id:
            late_from = self._late_from.pop(reply.id, machine.clock)
            self._note(Situation.LATE_FIRST_CLAIM, machine.clock > late_from)
            self._note(Situation.CLAIM_BEYOND_BUDGET, is_above(machine, 100))
        if any(event.kind == "session.opened" for event in applied.events):
            self._note(Situation.SESSION_BEYOND_BUDGET, is_above(machine, 100))


def _has_queued_run(machine: Machine) -> bool:
    return any(record.is_queued for record in machine.transactions.table.rows.values())
