"""Response bodies for transactions."""

from typing import Annotated, NotRequired, TypedDict

from raftcoord.commands import TransactionState, Undo, Vote
from raftcoord.server.handling.guards import Guard
from raftcoord.server.schemas.common import Next
from raftcoord.shared import results
from raftcoord.validation.meanings import means

_Decision = Annotated[Vote | None, means("null while it is open. A decision never changes.")]
_Reason = Annotated[
    str,
    means(
        "why it aborted: `vote`, `timeout`, `attempts`, `rollback`, `session-gone` or `guard`."
        " For a commit, `forgotten` if an operator stopped waiting for acknowledgements."
    ),
]
_FailedGuard = Annotated[Guard, means("the guard that failed, if the caller may read it.")]
_STATE = means(
    "`open` until the decision, then `committed` or `aborted`, and `finished` once all participants"
    " have acknowledged. A `lost` one was open in the backup that the cluster was restored from."
)


class Decided(TypedDict):
    """The state and decision of a transaction."""

    id: int
    state: Annotated[TransactionState, _STATE]
    decision: _Decision
    reason: NotRequired[_Reason]
    guard: NotRequired[_FailedGuard]


class Options(TypedDict, total=False):
    """The options of a transaction that differ from their defaults. `headers` are never shown.

    Attributes:
        retry_interval: seconds before the first retry.
        max_retry_interval: seconds at which the doubling of that interval stops.
        vote_attempts: failed attempts of one step after which the transaction aborts.
        request_timeout: seconds to wait for a participant's response.
        abort_on: as in the request `POST /v1/transactions`.
        undo: `in_order` if a step is undone only after all later ones.
    """

    retry_interval: float
    max_retry_interval: float
    vote_attempts: int
    request_timeout: float
    abort_on: list[int]
    undo: Undo


class Transaction(results.TransactionFields):
    """`results.TransactionState`, with the structure of its guards and options."""

    guards: NotRequired[list[Guard]]
    guard: NotRequired[Guard]
    options: NotRequired[Options]


Transaction.__doc__ = results.TransactionState.__doc__


class Transactions(TypedDict):
    """A page of transactions.

    Attributes:
        incomplete: true if the request asks for problems, and the node may miss runs that are
            `overdue` or `unattended`, because it does not know when they last advanced.
    """

    transactions: list[Transaction]
    next: Next[int]
    incomplete: NotRequired[bool]


class ClaimedRun(TypedDict):
    """A run that the caller has locked.

    Attributes:
        token: the fencing token of its lock.
        transaction: its state, whose `calls` are the functions to call next.
        due: the participant for which the node has chosen the run, if it has. A worker that lacks
            its function reports a failure.
    """

    token: int
    transaction: Transaction
    due: NotRequired[str]


class Claimed(TypedDict):
    """The result of a claim.

    Attributes:
        run: the holder's run; null if it has none.
    """

    run: ClaimedRun | None


class Stepped(Decided):
    """The state of a run after a step, an undo or a hook.

    Attributes:
        exact: this request has recorded a vote to commit for the current step, with its result.
            After any other vote, read the transaction.
        expires_in: seconds until an open run times out.
        calls: the functions to call next, in that order. If an unfinished run lacks it, the run has
            changed in another way too: read the transaction.
        next: present once the run is finished and released: the holder's next run, or null.
    """

    exact: bool
    expires_in: NotRequired[float]
    calls: NotRequired[list[results.Call]]
    next: NotRequired[ClaimedRun | None]


class SimpleTransaction(TypedDict):
    """The state of a transaction in the simple protocol.

    Attributes:
        state: `prepared`, `committed` or `aborted`.
        transaction: the id of the transaction behind it.
        resource: the path of that transaction under /v1.
    """

    key: str
    state: str
    transaction: int
    resource: str
