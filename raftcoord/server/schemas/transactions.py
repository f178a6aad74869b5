"""Response bodies for transactions."""

from typing import Any, NotRequired, TypedDict

from raftcoord.commands import Decide, Guard, TransactionState, Vote


class Decided(TypedDict):
    """The state and decision of a transaction. `guard` is the guard that failed, if any."""

    id: int
    state: TransactionState
    decision: Vote | None
    reason: NotRequired[str]
    guard: NotRequired[Guard]


class Callback(TypedDict):
    """A pending notification of a participant."""

    url: str
    attempts: int
    next_in: float
    error: str | None


class Participant(TypedDict):
    """A participant's vote and acknowledgement."""

    vote: Vote | None
    acked: bool
    callback: NotRequired[Callback]


class Transaction(TypedDict):
    """A transaction."""

    id: int
    state: TransactionState
    decision: Vote | None
    decide: Decide
    participants: dict[str, Participant]
    reason: NotRequired[str]
    key: NotRequired[str]
    guards: NotRequired[list[Guard]]
    guard: NotRequired[Guard]
    expires_in: NotRequired[float]
    session: NotRequired[int]
    meta: NotRequired[dict[str, Any]]


class Transactions(TypedDict):
    """A page of transactions."""

    transactions: list[Transaction]
    next: int | None


class SimpleTransaction(TypedDict):
    """The state of a transaction in the simple protocol."""

    key: str
    state: str
    transaction: int
    resource: str
