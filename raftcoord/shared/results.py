"""Types of the dicts that the server sends and the client's reads return.

At run time they are plain dicts. /openapi.json publishes their docstrings, and their names without
the suffix `State`. JSON's null is None in Python.
"""

from typing import Any, Literal, NotRequired, TypedDict


class Holder(TypedDict):
    """A holder of a lock, with its mode and lease.

    Attributes:
        owner: its name. A Python client sends its own name, then that of the thread or task.
        token: the fencing token. A later grant has a higher one.
        mode: `exclusive`, `shared` or `semaphore`.
        expires_in: seconds until it ends, unless it is renewed.
        held_for: seconds since the grant.
        permits: the permits that it holds of a semaphore.
        session: the id of the session that it ends with.
        meta: the data that the client has attached.
    """

    owner: str
    token: int
    mode: str
    expires_in: float
    held_for: float
    permits: NotRequired[int]
    session: NotRequired[int]
    meta: NotRequired[dict[str, Any]]


class Owner(TypedDict):
    """The name of a holder or waiter, and its session if it has one.

    Attributes:
        owner: its name.
        session: the id of the session that it ends with.
    """

    owner: str
    session: NotRequired[int]


Waiter = Owner


class LockState(TypedDict):
    """The state of a lock; a free lock has no holders.

    Attributes:
        name: name of the lock.
        holders: the first 1,000 holders; in a list of locks, the first 16.
        queue: the number of waiters.
        waiters: the first three waiters, in order.
        taken: the permits of a semaphore that are in use, or the number of shared holders.
        limit: the total permits of a semaphore.
        opens_in: seconds until a lock that `delay` or `hold_at_least` has closed can be acquired.
    """

    name: str
    holders: list[Holder]
    queue: int
    waiters: NotRequired[list[Owner]]
    taken: NotRequired[int]
    limit: NotRequired[int]
    opens_in: NotRequired[float]


class TermState(TypedDict):
    """One leader's term.

    Attributes:
        owner: the name of the leader.
        token: the fencing token. A later grant has a higher one.
        elected_ago: seconds since the term began.
        expires_in: seconds until it ends, unless it is renewed.
        ended_ago: seconds since the term ended, if it has.
        session: the id of the session that it ends with.
        meta: the data that the client has attached.
    """

    owner: str
    token: int
    elected_ago: float
    expires_in: NotRequired[float]
    ended_ago: NotRequired[float]
    session: NotRequired[int]
    meta: NotRequired[dict[str, Any]]


class ElectionState(TypedDict):
    """The state of an election.

    Attributes:
        name: name of the election.
        leader: the current term, unless the election is vacant.
        last: the previous term, while the election is vacant.
        value: the value that a leader has published last. It outlives the term.
        value_token: the token of the term that set the value.
        value_ago: seconds since the value was set.
        queue: the number of waiters.
        waiters: the first three waiters, in order.
    """

    name: str
    leader: TermState | None
    last: TermState | None
    value: Any
    value_token: int | None
    value_ago: float | None
    queue: int
    waiters: NotRequired[list[Owner]]


class MemberState(TypedDict):
    """A member of a ring.

    Attributes:
        id: name under which the member joined.
        weight: multiplies its points, and so its share of the keys.
        state: `active`, or `draining` if it gets no keys.
        address: where clients reach it.
        zone: its failure domain.
        session: the id of the session that it ends with.
        meta: the data that the client has attached.
        partitions: the numbers or names of its partitions, if the ring has partitions.
    """

    id: str
    weight: float
    state: str
    address: NotRequired[str]
    zone: NotRequired[str]
    session: NotRequired[int]
    meta: NotRequired[dict[str, Any]]
    partitions: NotRequired[list[int | str]]


class Attempt(TypedDict):
    """An attempt to get a vote or to apply the decision.

    Attributes:
        decision: the decision that the participant was to apply, unless it was asked to vote.
        ago: seconds since the attempt ended.
        failed: it produced no vote or acknowledgement, and is not `ongoing`.
        ongoing: the participant responded that it is still working.
        status: the HTTP status of the response, if there was one.
        text: the first 200 characters of the response body or the error; empty after a success.
    """

    decision: Literal["commit", "abort"] | None
    ago: float
    failed: bool
    ongoing: bool
    status: int | None
    text: str


class CallbackState(TypedDict):
    """Pending requests to a participant.

    Attributes:
        url: address of the participant.
        attempts: the number of failed requests.
        next_in: seconds until the next request; 0 if one may be in progress.
        error: the error of the last request.
        active: false while it is not this participant's turn.
    """

    url: str
    attempts: int
    next_in: float
    error: str | None
    active: bool


class FailureState(TypedDict):
    """The failures that a participant without a URL has reported, such as a step of a `Saga`.

    Attributes:
        attempts: the number of failed attempts of its current step, undo or confirmation.
        next_in: most seconds until the next attempt is due; 0 if one may be in progress.
        error: the error of the last attempt.
        retry_requests: how often a caller has asked to skip the backoff since that attempt.
    """

    attempts: int
    next_in: float
    error: str
    retry_requests: int


class ParticipantState(TypedDict):
    """A participant's vote and acknowledgement.

    Attributes:
        vote: its vote, once it has voted.
        acked: whether it has acknowledged the decision.
        callback: the leader's requests to its URL, until it acknowledges.
        result: the result that came with its vote.
        result_dropped: it had a result, which could not be stored.
        attempts: its latest 8 attempts, oldest first.
        failure: its reported failures in a saga or TCC transaction, until it succeeds.
        pause: seconds until a `Saga`'s wait, or its second undo, is due. It stays 0 from then
            until the participant's vote, the decision, or its acknowledgement.
    """

    vote: Literal["commit", "abort"] | None
    acked: bool
    callback: NotRequired[CallbackState]
    result: NotRequired[Any]
    result_dropped: NotRequired[bool]
    attempts: NotRequired[list[Attempt]]
    failure: NotRequired[FailureState]
    pause: NotRequired[float]


class Call(TypedDict):
    """A step, an undo or a hook of a `Saga` whose turn it is. The run's `decision` tells which.

    Attributes:
        participant: the name of the step or hook.
        due_in: seconds until its backoff or pause ends; 0 if the lock's holder may call it now.
        last: true if its success finishes the run.
    """

    participant: str
    due_in: float
    last: NotRequired[bool]


TransactionProblem = Literal["failing", "overdue", "unattended"]


class TransactionFields(TypedDict):
    """The fields of a transaction, except those whose structure only the server knows."""

    id: int
    state: Literal["open", "committed", "aborted", "finished", "lost"]
    decision: Literal["commit", "abort"] | None
    decide: Literal["on_request", "auto"]
    participants: dict[str, ParticipantState]
    reason: NotRequired[str]
    key: NotRequired[str]
    expires_in: NotRequired[float]
    session: NotRequired[int]
    meta: NotRequired[dict[str, Any]]
    ask: NotRequired[Literal["in_order", "at_once"]]
    uid: NotRequired[str]
    age: NotRequired[float]
    step: NotRequired[str]
    undoing: NotRequired[bool]
    shrunk: NotRequired[bool]
    queued: NotRequired[bool]
    holders: NotRequired[int]
    saga: NotRequired[str]
    locks: NotRequired[list[str]]
    calls: NotRequired[list[Call]]
    problems: NotRequired[list[TransactionProblem]]


class TransactionState(TransactionFields):
    """A transaction.

    Attributes:
        id: id of the transaction.
        state: `open` until the decision, then `committed` or `aborted`, and `finished` once all
            participants have acknowledged. A `lost` one was open in the backup that the cluster was
            restored from.
        decision: the outcome, once it is decided. A decision never changes.
        decide: whether a `commit` request decides (`on_request`), or the last vote (`auto`).
        participants: by name.
        reason: why it aborted: `vote`, `timeout`, `attempts`, `rollback`, `session-gone` or
            `guard`. For a commit, `forgotten` if an operator stopped waiting for acknowledgements.
        key: the client's own name for it.
        guards: its conditions, as far as the caller may read them.
        guard: the guard that failed, if the caller may read it.
        expires_in: seconds until it aborts, while it is open.
        session: the id of the session whose end aborts it while it is open.
        meta: the data that the client has attached.
        ask: `in_order` for a saga, `at_once` for TCC.
        uid: identifies it even if the cluster is recreated under the same name.
        age: seconds since it began.
        step: the participant that a saga waits for, to do its step or to undo it.
        undoing: it has aborted, and participants have work left to undo.
        options: the `StepOptions` that it began with, without `headers`.
        shrunk: its participants and `meta` have been deleted to free memory.
        queued: it is a run from an outbox that no worker has claimed, so its timeout has not
            started, and it has no `expires_in`.
        holders: how often a process has locked this open run of a `Saga`. Only a read of one
            transaction has it, from a node that has been running since the run began.
        saga: the name of the `Saga` whose run it is. Reads and lists have it.
        locks: with `saga`, the name of the run's lock. There are several candidates if the key
            contains `steps/` more than once.
        calls: the next functions of an unfinished run, in the order in which to call them. Claims
            and reads of one transaction have it.
        problems: `failing` if a participant's last attempt has failed, `overdue` if a function of a
            `Saga` has been running for too long, `unattended` if no worker takes the run. Only a
            list that was asked for them has it, and only if there is one.
    """

    guards: NotRequired[list[dict[str, Any]]]
    guard: NotRequired[dict[str, Any]]
    options: NotRequired[dict[str, Any]]
