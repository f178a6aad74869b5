"""What stands in the table of transactions, and what callers see of it."""

from collections.abc import Container

from msgspec import Struct

from raftcoord.commands import (
    BeginTransaction,
    Decide,
    Guard,
    Meta,
    TransactionState,
    Vote,
    bounds,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import Malformed, UnknownParticipant
from raftcoord.machine.store.tables import Record
from raftcoord.machine.transactions.callbacks import Callbacks, CallbackView


class Participant(Record, frozen=True):
    """One who votes, and later acknowledges."""

    name: str
    vote: Vote | None
    acked: bool


class Named(Record, frozen=True):
    """The key and value of the simple protocol that a transaction stands for."""

    key: str
    value: str


class Lost(Record, frozen=True):
    """Ids up to `last` that `cluster` gave out, or may have, without it being known here what
    became of them. That cluster's state is what this one began with.

    key, named: of one that was open then.
    """

    last: int
    cluster: str
    key: str | None = None
    named: Named | None = None


class Transaction(Record, frozen=True):
    """A transaction. `deadline` and `forget_at` in cluster time; retention in ms.

    mark: of a commit that was given up waiting for; it says what was decided, for ever.
    failed: the guard that did not hold when commit was to be decided.
    key: the caller's own name for it.
    """

    participants: tuple[Participant, ...]
    decide: Decide
    session: int | None
    meta: Meta | None
    deadline: int
    retention: int
    named: Named | None
    decision: Vote | None = None
    reason: str | None = None
    forget_at: int | None = None
    mark: bool = False
    guards: tuple[Guard, ...] = ()
    failed: Guard | None = None
    key: str | None = None

    @property
    def state(self) -> TransactionState:
        """open → committed | aborted → finished."""
        if self.decision is None:
            return "open"
        if all(participant.acked for participant in self.participants):
            return "finished"
        return "committed" if self.decision == "commit" else "aborted"

    def closed(self, names: Container[str]) -> bool:
        """Whether one of them has rolled back, and said so: nothing of it may begin anew."""
        if self.decision != "abort":
            return False
        return any(item.acked and item.name in names for item in self.participants)

    def names(self) -> list[str]:
        """The participants."""
        return [item.name for item in self.participants]

    def missing(self) -> list[str]:
        """Who has not voted."""
        return [participant.name for participant in self.participants if participant.vote is None]


def begun(command: BeginTransaction, time: int) -> Transaction:
    """The record of a new transaction.

    Raises:
        Malformed: something is out of bounds. UnknownParticipant: somebody votes or is to be told
            who takes no part.
    """
    names = command.participants
    if not 1 <= len(names) <= bounds.PARTICIPANTS or len(set(names)) < len(names):
        raise refuse(Malformed, field="participants", reason="participants")
    if not 0 < command.timeout <= bounds.TRANSACTION_TIMEOUT:
        raise refuse(Malformed, field="timeout", reason="timeout")
    retention = bounds.RETENTION if command.retention is None else command.retention
    if not 0 < retention <= bounds.RETENTION_MAX:
        raise refuse(Malformed, field="retention", reason="retention")
    for name in (*command.votes, *command.callbacks):
        if name not in names:
            raise refuse(UnknownParticipant, participant=name, reason="begin")
    if any(len(url) > bounds.CALLBACK_URL for url in command.callbacks.values()):
        limit = bounds.CALLBACK_URL
        raise refuse(Malformed, field="callbacks", limit=limit, reason="callback-url")
    return Transaction(
        tuple([Participant(name, None, False) for name in names]),
        command.decide,
        command.session,
        command.meta,
        time + command.timeout,
        retention,
        None,
        guards=command.guards,
        key=command.key,
    )


class ParticipantView(Struct, frozen=True, gc=False):
    """A participant as callers see it; callback: while it is to be told."""

    vote: Vote | None
    acked: bool
    callback: CallbackView | None = None


class TransactionView(Struct, frozen=True, gc=False):
    """A transaction as callers see it; `expires_in` in ms, while it is open."""

    id: int
    state: TransactionState
    decision: Vote | None
    reason: str | None
    participants: dict[str, ParticipantView]
    expires_in: int | None
    decide: Decide
    session: int | None
    meta: Meta | None
    guards: tuple[Guard, ...]
    guard: Guard | None
    key: str | None


def view_of(number: int, record: Transaction, time: int, callbacks: Callbacks) -> TransactionView:
    """The record as callers see it at this time."""
    return TransactionView(
        number,
        record.state,
        record.decision,
        record.reason,
        {
            item.name: ParticipantView(item.vote, item.acked, callbacks.view(number, item.name))
            for item in record.participants
        },
        max(record.deadline - time, 0) if record.decision is None else None,
        record.decide,
        record.session,
        record.meta,
        record.guards,
        record.failed,
        record.key,
    )
