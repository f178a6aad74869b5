"""Constructors for transaction errors."""

from raftcoord.commands import TransactionBounds
from raftcoord.commands.refusals import refuse
from raftcoord.errors import (
    Forgotten,
    LimitReached,
    OutcomeLost,
    TransactionDecided,
    TransactionExists,
    TransactionOpen,
    UnknownParticipant,
    UnknownTransaction,
    VoteConflict,
    VotesMissing,
)
from raftcoord.machine.transactions.records import Transaction


def forgotten(number: int) -> Forgotten:
    """Return the error for an id that was issued but has no record."""
    return refuse(Forgotten, id=number)


def lost(number: int, cluster: str) -> OutcomeLost:
    """Return the error for a transaction that was open at the backup, or begun after it."""
    return refuse(OutcomeLost, id=number, cluster=cluster)


def unknown(number: int) -> UnknownTransaction:
    """Return the error for an id that was never issued."""
    return refuse(UnknownTransaction, id=number)


def exists(
    key: str | None, number: int, record: Transaction, same: dict[str, bool]
) -> TransactionExists:
    """Return the error for a key that is in use. `same` is from `FinishedTable.compare`."""
    return refuse(
        TransactionExists, key=key, id=number, state=record.state, decision=record.decision, **same
    )


def already_decided(number: int, record: Transaction) -> TransactionDecided:
    """Return the error for a command that contradicts the decision or comes after it."""
    fields = {} if record.failed is None else {"guard": record.failed.api_fields()}
    return refuse(
        TransactionDecided,
        id=number,
        state=record.state,
        decision=record.decision,
        reason=record.reason,
        **fields,
    )


def undecided(number: int, reason: str) -> TransactionOpen:
    """Return the error of a command that needs a decision. reason: ack, retry or forget."""
    return refuse(TransactionOpen, id=number, state="open", reason=reason)


def unknown_participant(number: int, name: str) -> UnknownParticipant:
    return refuse(UnknownParticipant, id=number, participant=name)


def conflict(number: int, record: Transaction, name: str, given: str | None) -> VoteConflict:
    """Return the error for a participant that changes its vote."""
    return refuse(VoteConflict, id=number, state=record.state, participant=name, vote=given)


def votes_missing(number: int, missing: list[str]) -> VotesMissing:
    return refuse(VotesMissing, id=number, missing=missing)


def too_many_marks() -> LimitReached:
    """Return the error for reaching the limit on forgotten commits."""
    return refuse(
        LimitReached, field="marks", limit=TransactionBounds.FORGOTTEN_COMMITS, reason="marks"
    )
