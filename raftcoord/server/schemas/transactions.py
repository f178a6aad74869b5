"""Response bodies for transactions."""

from typing import Any, NotRequired, TypedDict

from raftcoord.commands import Ask, Decide, Guard, TransactionState, Vote
from raftcoord.machine.transactions.views import ShownState


class Decided(TypedDict):
    """The state and decision of a transaction. `guard` is the guard that failed, if any."""

    id: int
    state: TransactionState
    decision: Vote | None
    reason: NotRequired[str]
    guard: NotRequired[Guard]


class Callback(TypedDict):
    """Pending requests to a participant. `active` is false while it is not its turn."""

    url: str
    attempts: int
    next_in: float
    error: str | None
    active: bool


class Participant(TypedDict):
    """A participant's vote and acknowledgement."""

    vote: Vote | None
    acked: bool
    callback: NotRequired[Callback]
    result: NotRequired[Any]
    result_dropped: NotRequired[bool]


class Transaction(TypedDict):
    """A transaction."""

    id: int
    state: ShownState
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
    ask: NotRequired[Ask]
    uid: NotRequired[str]
    age: NotRequired[float]
    step: NotRequired[str]
    undoing: NotRequired[bool]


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
