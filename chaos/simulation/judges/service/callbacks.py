"""Decision callbacks: only the leader sends them, with the true decision, until they succeed.

A participant with a callback URL is acknowledged only after its own 2xx response. No callback is
overdue at the end of a run.
"""

from __future__ import annotations

from typing import Any

from chaos.simulation.judges.applied_log import Entry
from chaos.simulation.judges.models.transactions import DECISIONS, TransactionModel
from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation
from raftcoord.commands import AcknowledgeTransaction, BeginTransaction, TransactionAnswer
from raftcoord.consensus.raft.core import LEADER

MAX_DELAY = 4_500
"""Allowed delay in ms; covers 3,000 for a hanging participant and 1,000 for batching failures."""

Key = tuple[int, str]


class Callbacks(Observer):
    """Record of which participants have a callback URL and which have responded."""

    def __init__(self, decisions: TransactionModel) -> None:
        self._decisions = decisions
        self._wanted: set[Key] = set()
        self._answered: set[Key] = set()
        self._world: Any = None

    def began(self, world: Any) -> None:
        self._world = world

    def read(self, entry: Entry) -> None:
        if entry.envelope is None or not isinstance(entry.reply, TransactionAnswer):
            return
        command = entry.envelope.command
        if isinstance(command, BeginTransaction):
            self._wanted.update((entry.reply.id, name) for name in command.callbacks)
        elif isinstance(command, AcknowledgeTransaction):
            key = (command.id, command.participant)
            if key in self._wanted and key not in self._answered:
                text = f"entry {entry.number} acknowledges transaction {command.id} for"
                raise Violation(DECISIONS, f"{text} {command.participant} without a 2xx response")

    def notified(
        self,
        time: float,
        member: str,
        message: dict[str, Any],
        status: int | None,
        body: bytes = b"",
    ) -> None:
        number, decision = message["transaction"], message["decision"]
        if status is not None:
            if decision is not None and 200 <= status < 300:
                self._answered.add((number, message["participant"]))
            return
        if decision not in (None, self._decisions.decided(number)):
            text = f"{member} sends {decision} for transaction {number}; the decision is"
            raise Violation(DECISIONS, f"{text} {self._decisions.decided(number)}")
        if self._world.hosts[member].node.core.role != LEADER:
            text = f"{member} sends a callback of transaction {number} but is not the leader"
            raise Violation(DECISIONS, text)

    def ended(self, time: float, world: Any) -> None:
        leader = world.members[world.leader()]
        transactions, now = leader.machine.transactions, leader.node.cluster_time
        for (number, name), callback in transactions.callbacks.table.rows.items():
            decided = transactions.table.rows[number].decision
            if decided is not None and callback.due + MAX_DELAY < now:
                text = f"{name} has waited since {callback.due} ms for the callback of"
                text += f" transaction {number} ({decided})"
                raise Violation("liveness", f"{text}; it is {now} ms now")
