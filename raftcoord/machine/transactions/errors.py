"""How a transaction says no: the errors of `transactions`, with where it stands."""

from msgspec import to_builtins

from raftcoord.commands import bounds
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
    """It was given out, and its record is gone."""
    return refuse(Forgotten, id=number)


def lost(number: int, cluster: str) -> OutcomeLost:
    """It was open when the backup was made, or begun later."""
    return refuse(OutcomeLost, id=number, cluster=cluster)


def unknown(number: int) -> UnknownTransaction:
    """It was never given out."""
    return refuse(UnknownTransaction, id=number)


def exists(key: str | None, number: int, record: Transaction) -> TransactionExists:
    """The key names another."""
    return refuse(
        TransactionExists, key=key, id=number, state=record.state, decision=record.decision
    )


def contrary(number: int, record: Transaction) -> TransactionDecided:
    """It is decided otherwise, or it is too late."""
    fields = {} if record.failed is None else {"guard": to_builtins(record.failed)}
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
    """It has none of this name."""
    return refuse(UnknownParticipant, id=number, participant=name)


def conflict(number: int, record: Transaction, name: str, given: str | None) -> VoteConflict:
    """The participant voted the contrary before."""
    return refuse(VoteConflict, id=number, state=record.state, participant=name, vote=given)


def votes_missing(number: int, missing: list[str]) -> VotesMissing:
    """Not everybody has voted."""
    return refuse(VotesMissing, id=number, missing=missing)


def too_many_marks() -> LimitReached:
    """As many commits were given up as may be."""
    return refuse(LimitReached, field="marks", limit=bounds.FORGOTTEN_COMMITS, reason="marks")
