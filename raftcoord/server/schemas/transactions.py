"""Response bodies for transactions."""

from typing import Any, NotRequired, TypedDict

from raftcoord.commands import Ask, Decide, Guard, TransactionState, Undo, Vote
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


class Attempt(TypedDict):
    """An attempt to get a vote (`decision` is null) or to apply the decision, `ago` seconds ago.

    `text` is the start of the response body or, without a `status`, the error.
    """

    decision: Vote | None
    ago: float
    failed: bool
    ongoing: bool
    status: int | None
    text: str


class Options(TypedDict, total=False):
    """The options that a transaction began with. `headers` are never shown."""

    retry_interval: float
    max_retry_interval: float
    vote_attempts: int
    request_timeout: float
    abort_on: list[int]
    undo: Undo


class Participant(TypedDict):
    """A participant's vote and acknowledgement."""

    vote: Vote | None
    acked: bool
    callback: NotRequired[Callback]
    result: NotRequired[Any]
    result_dropped: NotRequired[bool]
    attempts: NotRequired[list[Attempt]]


class Transaction(TypedDict):
    """A transaction. If it is `shrunk`, its participants and `meta` have been deleted."""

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
    options: NotRequired[Options]
    shrunk: NotRequired[bool]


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
