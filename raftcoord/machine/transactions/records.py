"""Stored records of transactions, and the views shown to callers."""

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
    """Vote and acknowledgement of one participant."""

    name: str
    vote: Vote | None
    acked: bool


class Named(Record, frozen=True):
    """Key and value of a transaction of the simple protocol."""

    key: str
    value: str


class Lost(Record, frozen=True):
    """Range of transaction ids with unknown outcomes, after a restore from a backup.

    Args:
        last: last id of the range.
        cluster: the original cluster, which issued these ids or may have.
        key: the caller's key, for a single transaction that was open at the backup.
        named: likewise, its key and value in the simple protocol.
    """

    last: int
    cluster: str
    key: str | None = None
    named: Named | None = None


class Transaction(Record, frozen=True):
    """A transaction. `deadline` and `forget_at` are in cluster time, `retention` in ms.

    Args:
        mark: the record is the permanent marker of a commit that an operator has forgotten.
        failed: the guard that failed at commit.
        key: caller-defined name.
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
        """Return whether one of these participants has acknowledged an abort."""
        if self.decision != "abort":
            return False
        return any(item.acked and item.name in names for item in self.participants)

    def names(self) -> list[str]:
        """Return the names of the participants."""
        return [item.name for item in self.participants]

    def missing(self) -> list[str]:
        """Return the participants that have not voted."""
        return [participant.name for participant in self.participants if participant.vote is None]


def new_transaction(command: BeginTransaction, time: int) -> Transaction:
    """Validate the command and return the record of a new transaction.

    Raises:
        Malformed: a field is out of range.
        UnknownParticipant: a vote or callback names an unlisted participant.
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
    """Participant as shown to callers. `callback` is set while its delivery is pending."""

    vote: Vote | None
    acked: bool
    callback: CallbackView | None = None


class TransactionView(Struct, frozen=True, gc=False):
    """A transaction as shown to callers; `expires_in` in ms, while it is open."""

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
    """Return the transaction as shown to callers at this time."""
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
