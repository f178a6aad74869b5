"""Owners of transactions: only an identity with a rule for a transaction's name may use it.

Its events carry that name, and its callbacks the identity that began it.
"""

from __future__ import annotations

from typing import Any

from chaos.history import Invoke, Result
from chaos.simulation.judges.base import ACCESS
from chaos.simulation.judges.models.access import BY_TRANSACTION, AccessModel
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    BUDGETED,
    TRANSACTION_PREFIXES,
    BeginTransaction,
    ForgetTransaction,
    SimpleAnswer,
    SimplePrepare,
    TransactionAnswer,
)
from raftcoord.commands.access import OPERATOR
from raftcoord.errors import Forbidden, TransactionDecided
from raftcoord.machine.events import TransactionEvent


class OwnerModel(Model):
    """The name of each transaction of the run, and the identity that began it."""

    def __init__(self, access: AccessModel) -> None:
        self._access = access
        self._level = 1
        self._names: dict[int, str] = {}
        self._identities: dict[int, str | None] = {}
        self._readers: dict[str, str] = {}

    def read(self, entry: Entry) -> None:
        command, reply, level = entry.command, entry.reply, entry.machine.level
        is_level_certain = level == self._level  # it may have risen in the middle of this entry
        if entry.last:
            self._level = level
        if isinstance(command, BeginTransaction) and isinstance(reply, TransactionAnswer):
            self._names[reply.id] = _name(command.key)
            if is_level_certain and level >= BUDGETED:
                self._identities[reply.id] = entry.envelope.identity or None
        elif isinstance(command, SimplePrepare) and isinstance(reply, SimpleAnswer):
            self._names[reply.transaction] = command.key
        if is_level_certain:
            self._check_command(entry)
            self._check_events(entry)

    def _check_command(self, entry: Entry) -> None:
        command, reply, identity = entry.command, entry.reply, entry.envelope.identity
        tables = self._access.since(entry.revision)[-1]
        if (
            not isinstance(command, BY_TRANSACTION)
            or not tables.credentials
            or identity == OPERATOR
        ):
            return
        if isinstance(command, BeginTransaction):
            name = self._visible(_name(command.key))
        else:
            name = self._visible(self._names.get(command.id, ""))
        verb = "admin" if isinstance(command, ForgetTransaction) else "write"
        may = name.startswith(tuple(tables.prefixes(identity, verb, "transactions")))
        text = f"{type(command).__name__} of {identity} for the name {name!r}"
        if not may and isinstance(reply, TransactionAnswer | TransactionDecided):
            raise Violation(ACCESS, f"{text} runs without permission")
        if may and isinstance(reply, Forbidden) and reply.fields.get("kind") == "transactions":
            raise Violation(ACCESS, f"{text} is forbidden, although a rule allows it")

    def _check_events(self, entry: Entry) -> None:
        for event in entry.events:
            if isinstance(event.data, TransactionEvent) and int(event.key) in self._names:
                expected = self._visible(self._names[int(event.key)])
                if event.data.name != expected:
                    text = (
                        f"{event.kind} of transaction {event.key} has the name {event.data.name!r}"
                    )
                    raise Violation(ACCESS, f"{text}; expected {expected!r}")

    def _visible(self, name: str) -> str:
        """Return a transaction's name as rules see it at the present level."""
        return name if self._level >= TRANSACTION_PREFIXES else ""

    # Responses to clients, and requests to participants.

    def invoked(self, time: float, line: Invoke) -> None:
        if line.kind == "rights.transaction":
            self._readers[line.id] = str(line.arguments["credential"]).partition(".")[0]

    def completed(self, time: float, line: Result) -> None:
        credential = self._readers.pop(line.id, None)
        if credential is None or line.status != 200 or line.revision is None:
            return
        number = line.answer["id"]
        for tables in self._access.since(line.revision):
            prefixes = tables.prefixes(
                tables.credentials.get(credential, ""), "read", "transactions"
            )
            if self._names[number].startswith(tuple(prefixes)):
                return
        text = f"transaction {number} is read at revision {line.revision} without permission"
        raise Violation(ACCESS, text)

    def notified(
        self,
        time: float,
        member: str,
        message: dict[str, Any],
        status: int | None,
        body: bytes = b"",
    ) -> None:
        number, named = message["transaction"], message.get("identity")
        if named != (expected := self._identities.get(number, named)):
            text = f"a callback of transaction {number} names the identity {named}"
            raise Violation(ACCESS, f"{text}, but {expected} began it")


def _name(key: str | None) -> str:
    return (key or "").removeprefix("dtm/")
