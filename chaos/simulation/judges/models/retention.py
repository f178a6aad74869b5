"""Decided transactions are kept for their retention period.

The period starts at the decision for an abort, and at the last acknowledgement for a commit. For a
tracked transaction, it starts when `SagaModel` awaits no more acknowledgements. Until it ends, no
other transaction gets the same key, even if the first has shrunk.
"""

from __future__ import annotations

from chaos.simulation.judges.applied_log import Entry
from chaos.simulation.judges.models.sagas import SagaModel
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    AcknowledgeTransaction,
    BeginTransaction,
    ForgetTransaction,
    TransactionAnswer,
    bounds,
)
from raftcoord.errors import Forgotten

DECISIONS = "decisions"


class _Retained:
    """A transaction's missing acknowledgements, and the length and start of its retention (ms)."""

    def __init__(self, waits_for: set[str], retention: int) -> None:
        self.waits_for = waits_for
        self.retention = retention
        self.committed = False
        self.since: int | None = None


class RetentionModel:
    """Model of transactions with participants. `forgotten` counts the deleted ones."""

    def __init__(self, sagas: SagaModel) -> None:
        self._sagas = sagas
        self.forgotten = 0
        self._all: dict[int, _Retained] = {}
        self._keys: dict[str, int] = {}

    def read(self, entry: Entry) -> None:
        command = None if entry.envelope is None or not entry.fresh else entry.envelope.command
        if isinstance(command, BeginTransaction) and isinstance(entry.reply, TransactionAnswer):
            retention = bounds.RETENTION if command.retention is None else command.retention
            self._all[entry.reply.id] = _Retained(set(command.participants), retention)
        for event in entry.events:
            if event.kind == "transaction.decided":
                known = self._all.get(int(event.key))
                if known is not None:
                    known.committed = event.data.decision == "commit"
                    known.since = None if known.committed else entry.clock
            elif event.kind == "transaction.forgotten" and not (
                isinstance(command, ForgetTransaction) and event.key == str(command.id)
            ):
                self._forget(entry, int(event.key))
        if isinstance(command, AcknowledgeTransaction) and isinstance(
            entry.reply, TransactionAnswer
        ):
            known = self._all.get(command.id)
            if known is not None and command.participant in known.waits_for:
                known.waits_for.discard(command.participant)
                if known.committed and not known.waits_for:
                    known.since = entry.clock
        self._follow_tracked(entry)
        if command is not None and isinstance(entry.reply, Forgotten):
            self._forget(entry, entry.reply.fields["id"])
        elif isinstance(command, BeginTransaction) and isinstance(entry.reply, TransactionAnswer):
            self._take_key(entry, command.key, entry.reply.id)

    def _take_key(self, entry: Entry, key: str | None, number: int) -> None:
        if key is None:
            return
        if (former := self._keys.get(key)) in self._all:
            text = f"entry {entry.number} runs the key {key} of transaction {former} again"
            raise Violation(DECISIONS, text)
        self._keys[key] = number

    def _follow_tracked(self, entry: Entry) -> None:
        for number, saga in self._sagas.changed.items():
            known = self._all[number]
            known.waits_for = set(saga.awaited)
            if known.waits_for:
                known.since = None
            elif known.since is None:
                known.since = entry.clock

    def _forget(self, entry: Entry, number: int) -> None:
        known = self._all.pop(number, None)
        if known is None:
            return
        self.forgotten += 1
        text = f"entry {entry.number} forgets transaction {number}"
        if known.since is None:
            names = ", ".join(sorted(known.waits_for))
            raise Violation(DECISIONS, f"{text}, which {names} did not acknowledge")
        early = known.since + known.retention - entry.clock
        if early > 0:
            raise Violation(DECISIONS, f"{text} {early} ms too early")
