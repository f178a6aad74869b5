"""Commands for transactions: two-phase commit, sagas, TCC and reliable messages.

Source: Mohan, Lindsay, Obermarck, Transaction Management in R* (TODS 1986) §3, presumed abort; Gray
and Lamport, Consensus on Transaction Commit (TODS 2006) §3 for the decision in the log.
"""

from collections.abc import Iterable
from typing import Annotated, Any, ClassVar, Final, Literal

import msgspec
from msgspec import field

from raftcoord.commands import refusals
from raftcoord.commands.base import Command, Meta, Need, Reply, Verb
from raftcoord.commands.transaction_access import name_of_key, transaction_need


class TransactionBounds:
    """Limits on transactions and sagas, in the units of `bounds`."""

    PARTICIPANTS: Final = 64
    GUARDS: Final = 64
    GUARDED_RINGS: Final = 4
    """Rings with key guards per transaction. The cache must hold the points of all of them."""
    GUARD_KEY: Final = 1_024
    """Characters in a guarded ring key, which is stored in the log."""
    CALLBACK_URL: Final = 1_024
    """Characters in a callback URL."""
    CALLBACK_ERROR: Final = 200
    CALLBACK_NOTES: Final = 1_024
    TRANSACTION_TIMEOUT: Final = 86_400_000
    ASK_TIMEOUT: Final = 2_592_000_000
    """Timeout of a transaction in which the leader requests the votes."""
    RESULT_BYTES: Final = 1_024
    RESULTS_BYTES: Final = 16_384
    """Results of all participants of a transaction, as JSON."""
    TRANSACTION_META_BYTES: Final = 64 << 10
    STEP_RESULT_BYTES: Final = 16 << 10
    STEP_RESULTS_BYTES: Final = 64 << 10
    """These three replace `META_BYTES`, `RESULT_BYTES` and `RESULTS_BYTES` from level 4 on."""
    KEPT_ATTEMPTS: Final = 8
    """Latest attempts that are kept per participant."""
    CALLBACK_HEADERS_BYTES: Final = 8 << 10
    """Names and values of the `headers` of a transaction."""
    TRACE_BYTES: Final = 1_024
    """Names and values of the trace context of a transaction."""
    VOTE_ATTEMPTS: Final = 1_000_000
    REQUEST_TIMEOUT: Final = 600_000
    RETRY_INTERVAL: Final = 86_400_000
    TRACKED_BYTES: Final = 512 << 20
    """Memory for all transactions with `ask` or callbacks."""
    RETENTION: Final = 3_600_000
    """Default retention of a transaction."""
    RETENTION_MAX: Final = 2_592_000_000
    REMEMBERED: Final = 3_024_000_000
    """Retention of a transaction with `remember`: 35 days, which no caller can pass itself."""
    FORGOTTEN_COMMITS: Final = 100_000
    """Commits that operators may forget. Each leaves a permanent marker."""


Vote = Literal["commit", "abort"]
Decide = Literal["on_request", "auto"]
TransactionState = Literal["open", "committed", "aborted", "finished"]
Ask = Literal["in_order", "at_once"]
Undo = Literal["overtake", "in_order"]

DROPPED_RESULT: Final = b""
"""Placeholder for a participant's result that exceeded a limit."""

Number = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class Guard(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """Condition that must hold when the commit is decided.

    It has `lock` and `token`; `ring` and `version`; `ring`, `key` and `member`; or `session`.
    The guard on a partition has `ring`, `key` and `token`; see `of_partition`.

    Args:
        lock: a lock that must be held with `token`.
        token: the fencing token of a grant, or of a partition, that must still be valid.
        ring: the ring that the other fields refer to.
        version: the version that the ring must have.
        key: a key that `member` must own, with no handoff of it pending.
        member: the id of the member that must own `key`.
        session: the id of a session that must be open.
    """

    lock: str | None = None
    token: Number | None = None
    ring: str | None = None
    version: Number | None = None
    key: str | None = None
    member: str | None = None
    session: Number | None = None

    @staticmethod
    def of_partition(ring: str, partition: int | str, token: int) -> "Guard":
        """Return the guard that the API calls `{ring, partition, token}`.

        Guards are part of a released row type, which cannot get another field. So `key` holds the
        partition, as JSON to tell the number 7 from the name "7".
        """
        return Guard(ring=ring, key=msgspec.json.encode(partition).decode(), token=token)

    def guarded_partition(self) -> int | str | None:
        """Return the partition's number or name, or None if this is another kind of guard."""
        if self.key is None or self.token is None:
            return None
        try:
            return _PARTITION.decode(self.key)
        except msgspec.DecodeError:
            return None

    def api_fields(self) -> Any:
        """Return the guard as the dict that responses and errors show."""
        if (partition := self.guarded_partition()) is not None:
            return {"ring": self.ring, "partition": partition, "token": self.token}
        return msgspec.to_builtins(self)

    @property
    def complete(self) -> bool:
        """Whether exactly one of the allowed combinations of fields is set."""
        given = tuple([name for name in self.__struct_fields__ if getattr(self, name) is not None])
        return given in _GUARDED or (
            given == ("token", "ring", "key") and self.guarded_partition() is not None
        )

    def needs(self) -> Iterable[Need]:
        """Return the permissions to use the guard: a reply reveals whether it holds."""
        if self.lock is not None:
            yield Need("read", "locks", self.lock)
        if self.ring is not None:
            yield Need("read", "rings", self.ring)

    def used_sessions(self) -> Iterable[tuple[int, Verb]]:
        """Return the guarded session, as `Command.used_sessions` does."""
        return () if self.session is None else ((self.session, "read"),)


_PARTITION: Final[msgspec.json.Decoder[int | str]] = msgspec.json.Decoder(Number | str)
_GUARDED = frozenset(
    (("lock", "token"), ("ring", "version"), ("ring", "key", "member"), ("session",))
)


class CallbackOptions(
    msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False
):
    """Options for the requests to the participants of one transaction. 0 selects the default.

    Args:
        retry_interval: milliseconds before the first retry; later intervals double.
        max_retry_interval: milliseconds at which the interval stops growing.
        vote_attempts: failed requests for a vote after which the transaction aborts. The
            delivery of a decision is never given up.
        request_timeout: milliseconds to wait for a response.
        headers: added to each request. They may contain credentials, so no read returns them.
        abort_on: see `validation.option_fields.OptionFields`.
        undo: with "in_order", an undo starts only after those of all later steps succeeded.
        trace: `traceparent` and `tracestate` of the request that began the transaction.
    """

    retry_interval: int = 0
    max_retry_interval: int = 0
    vote_attempts: int = 0
    request_timeout: int = 0
    headers: dict[str, str] = field(default_factory=dict)
    abort_on: tuple[int, ...] = ()
    undo: Undo = "overtake"
    trace: dict[str, str] = field(default_factory=dict)

    def __repr__(self) -> str:
        shown = msgspec.structs.asdict(self) | {"headers": dict.fromkeys(self.headers, ...)}
        return f"CallbackOptions({', '.join(f'{name}={it!r}' for name, it in shown.items())})"


class AttemptReport(
    msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False
):
    """Result of one attempt to get a vote or to deliver a decision.

    Args:
        status: HTTP status; 0 without a response, and for an in-process step.
        text: start of the response body, or the error; see `TransactionBounds.CALLBACK_ERROR`.
        ago: milliseconds from the end of the attempt until the command was sent.
        ongoing: the participant responded that it is still working, which is no failure.
    """

    status: int = 0
    text: str = ""
    ago: int = 0
    ongoing: bool = False


class BeginTransaction(Command, frozen=True, tag="transaction.begin"):
    """Command to begin a transaction.

    Args:
        participants: 1-64 distinct names; all must vote commit.
        timeout: milliseconds of cluster time after which an undecided transaction aborts.
        decide: with "on_request" the commit command decides, with "auto" the last vote.
        session: an undecided transaction aborts when this session ends.
        votes: participant → vote, for participants that have already voted.
        retention: milliseconds to keep the record once no participant depends on it; None means
            `TransactionBounds.RETENTION`.
        guards: at most 64 conditions that must hold now and at commit. If one fails at commit, the
            transaction aborts.
        callbacks: participant → URL to which the leader sends the decision.
        key: caller-defined name, valid as long as the record is kept.
        ask: the leader also requests the votes from the callback URLs, "in_order" (a saga) or
            "at_once" (TCC).
        nonce: random number for the transaction's `uid`; the state machine has no randomness.
        options: for the requests to participants.
        for_workers: it is a run that its caller does not execute, so it is due at once.
        queued: it is a run from an outbox. Its timeout starts at its first claim, and it is
            rejected while its saga's window is full.
        ignore_window: a queued run is not rejected for that reason.
        remember: without a `retention`, key and decision are kept for 35 days; see
            `machine.transactions.remembered`.

    Errors: session-gone, guard-failed, transaction-exists, unknown-participant, limit-reached,
    malformed.
    """

    participants: tuple[str, ...]
    timeout: int
    decide: Decide = "on_request"
    session: int | None = None
    meta: Meta | None = None
    votes: dict[str, Vote] = field(default_factory=dict)
    retention: int | None = None
    guards: tuple[Guard, ...] = ()
    callbacks: dict[str, str] = field(default_factory=dict)
    key: str | None = None
    ask: Ask | None = None
    nonce: int = 0
    options: CallbackOptions | None = None
    for_workers: bool = False
    queued: bool = False
    ignore_window: bool = False
    remember: bool = False

    def requested(self) -> "BeginTransaction":
        options = self.options and msgspec.structs.replace(self.options, trace={})
        chosen = None if options == CallbackOptions() else options
        return msgspec.structs.replace(
            self,
            nonce=0,
            options=chosen,
            for_workers=False,
            queued=False,
            ignore_window=False,
            remember=False,
        )

    def needs(self) -> Iterable[Need]:
        yield transaction_need("write", name_of_key(self.key))
        for guard in self.guards:
            yield from guard.needs()

    def used_sessions(self) -> Iterable[tuple[int, Verb]]:
        yield from super().used_sessions()
        for guard in self.guards:
            yield from guard.used_sessions()


class VoteTransaction(Command, frozen=True, tag="transaction.vote"):
    """Command to record the votes of one or more participants atomically.

    Args:
        results: participant → JSON to keep with its vote. A repeated vote keeps the first result.
        report: the attempt that produced the vote, if there is only one vote.

    Errors: unknown-transaction, forgotten, unknown-participant, vote-conflict, transaction-decided,
    limit-reached, malformed.
    """

    priority: ClassVar[bool] = True
    id: int
    votes: dict[str, Vote]
    results: dict[str, bytes] | None = None
    report: AttemptReport | None = None

    def needs(self) -> Iterable[Need]:
        return (transaction_need("write", self.id),)


class CommitTransaction(Command, frozen=True, tag="transaction.commit"):
    """Command to commit a transaction.

    Errors: unknown-transaction, forgotten, votes-missing, transaction-decided.
    """

    priority: ClassVar[bool] = True
    id: int

    def needs(self) -> Iterable[Need]:
        return (transaction_need("write", self.id),)


class RollbackTransaction(Command, frozen=True, tag="transaction.rollback"):
    """Command to abort a transaction.

    Errors: unknown-transaction, forgotten, transaction-decided.
    """

    priority: ClassVar[bool] = True
    id: int

    def needs(self) -> Iterable[Need]:
        return (transaction_need("write", self.id),)


class AcknowledgeTransaction(Command, frozen=True, tag="transaction.ack"):
    """Confirmation that a participant has applied the decision.

    Args:
        decision: the decision that it applied; None means the recorded one.
        report: the attempt that delivered the decision.

    Errors: unknown-transaction, forgotten, unknown-participant, transaction-open,
    transaction-decided (the recorded decision differs).
    """

    priority: ClassVar[bool] = True
    id: int
    participant: str
    decision: Vote | None = None
    report: AttemptReport | None = None

    def needs(self) -> Iterable[Need]:
        return (transaction_need("write", self.id),)


class ReportFailure(Command, frozen=True, tag="transaction.failure"):
    """Command by which a participant without a callback records a failed attempt of its step.

    An obsolete report is ignored.

    Args:
        decision: the decision that it tried to apply; None if it tried to vote.
        pause: milliseconds after which this function of a run is due again. Unless it is 0, the
            attempt has not failed, and `report` is ignored; see `machine.transactions.pauses`.

    Errors: unknown-transaction, forgotten, unknown-participant, malformed, and limit-reached for a
    participant's first failure if transactions have no free space.
    """

    essential: ClassVar[bool] = True
    id: int
    participant: str
    report: AttemptReport
    decision: Vote | None = None
    pause: int = 0

    def needs(self) -> Iterable[Need]:
        return (transaction_need("write", self.id),)


class ForgetTransaction(Command, frozen=True, tag="transaction.forget"):
    """Command to stop waiting for acknowledgements. A commit stays on record.

    From level 4 on, it shrinks a transaction that awaits none.

    Errors: unknown-transaction, forgotten, transaction-open, limit-reached.
    """

    essential: ClassVar[bool] = True
    id: int

    def needs(self) -> Iterable[Need]:
        return (transaction_need("admin", self.id),)


class RetryCallbacks(Command, frozen=True, tag="transaction.retry"):
    """Command to make pending callbacks and reported failures due now, skipping their backoff.

    Errors: unknown-transaction, forgotten, transaction-open.
    """

    essential: ClassVar[bool] = True
    id: int

    def needs(self) -> Iterable[Need]:
        return (transaction_need("write", self.id),)


class CallbackNote(
    msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False
):
    """Failed attempt to deliver a callback.

    Args:
        attempts: number of attempts so far. From level 4 on, one to which the participant responded
            that it is still working does not count.
        pause: milliseconds until the next attempt.
        voting: the callback requested a vote. Such a note is obsolete after the decision.
        reports: the latest attempts since the previous note, oldest first. Empty below level 4.
    """

    id: int
    participant: str
    attempts: int
    pause: int
    error: str
    voting: bool = False
    reports: tuple[AttemptReport, ...] = ()


class NoteCallbacks(Command, frozen=True, tag="transaction.callbacks"):
    """Command by which the leader records failed callbacks. Obsolete notes are ignored."""

    essential: ClassVar[bool] = True
    internal: ClassVar[bool] = True
    notes: tuple[CallbackNote, ...]


class CallbacksNoted(Reply, frozen=True, tag="transaction.callbacks-noted"):
    """Number of failures that were recorded."""

    count: int


class TransactionAnswer(Reply, frozen=True, tag="transaction.answer"):
    """State of a transaction.

    Args:
        reason: cause of an abort: vote, timeout, attempts, rollback, session-gone or guard. For a
            commit, "forgotten" if an operator stopped waiting for acknowledgements.
        guard: the guard that failed.
    """

    id: int
    state: TransactionState
    decision: Vote | None
    reason: str | None
    guard: Guard | None = None


def _guard_failed(fields: refusals.Fields) -> str:
    guard = fields["guard"]
    if "lock" in guard:
        what = "lock {lock} with token {token}"
    elif "partition" in guard:
        what = "partition {partition!r} of ring {ring} with token {token}"
    elif "member" in guard:
        what = "{member} as the owner of {key} in ring {ring}"
    else:
        what = "version {version} of ring {ring}" if "ring" in guard else "session {session}"
    return f"the guard on {what.format_map(guard)} does not hold; nothing was changed"


def _transaction_decided(fields: refusals.Fields) -> str:
    if "key" in fields:  # of the simple protocol
        return "{key} is already {state}".format_map(fields)
    why = f" ({fields['reason']})" if fields["reason"] else ""
    return f"transaction {fields['id']} is already decided: {fields['decision']}{why}"


def _votes_missing(fields: refusals.Fields) -> str:
    missing = ", ".join(fields["missing"])
    return f"transaction {fields['id']} lacks the votes of {missing}; commit after they have voted"


_SENTENCES: refusals.Sentences = {
    "already-prepared": "a value is already prepared under {key}; commit it or roll it back first",
    "forgotten": (
        "transaction {id} has ended and its record has expired; unfinished participants must roll"
        " back"
    ),
    "guard-failed": _guard_failed,
    "limit-reached:marks": (
        "{limit} commits have been forgotten, the maximum, and their markers are permanent;"
        " acknowledge this one instead"
    ),
    "limit-reached:results": (
        "the results of a transaction may have {limit} bytes together; vote with a smaller result"
    ),
    "limit-reached:tracked-bytes": (
        "transactions with ask or callbacks have reached the limit of {limit} bytes; retry later,"
        " resolve stuck ones, or pass a shorter retention"
    ),
    "limit-reached:window": (
        "the unfinished runs of {name} take half of the free space for transactions; nothing was"
        " changed; retry when some have finished"
    ),
    "malformed:abort-on": "abort_on may list only the statuses 400 to 599",
    "malformed:ask-timeout": "timeout must be 1 ms to 30 days",
    "malformed:callback-url": "a callback URL may have at most {limit} characters",
    "malformed:queued": (
        "only a run that a worker claims can be queued: it needs ask in_order, decide auto, a key"
        " with steps/NAME/, and no callbacks or votes"
    ),
    "malformed:dtm-branch": "this branch_id is taken, with other URLs or data; use a new one",
    "malformed:dtm-branches": "a dtm transaction may have at most {limit} branches",
    "malformed:dtm-bytes": (
        "the payloads, URLs and headers of a dtm transaction may have {limit} bytes together"
    ),
    "malformed:dtm-gid": (
        "the gid belongs to transaction {id}, which has another trans_type or was forgotten"
    ),
    "malformed:expire": "expire must be positive and at most 86400 seconds",
    "malformed:guard": (
        "a guard must have (lock, token), (ring, version), (ring, key, member),"
        " (ring, partition, token) or (session)"
    ),
    "malformed:guarded-rings": (
        "the guards cover keys of {rings} rings; at most {limit} are allowed"
    ),
    "malformed:guards": "at most {limit} guards are allowed",
    "malformed:headers": "the names and values of headers may have {limit} bytes together",
    "malformed:no-votes": "at least one vote is needed",
    "malformed:option-seconds": "{field} must be 1 ms to {limit} s",
    "malformed:participants": "participants must list 1 to 64 distinct names",
    "malformed:pause": "transaction {id} is no run of a Saga, so it cannot pause; omit pause",
    "malformed:result": "a result may have at most {limit} bytes as JSON",
    "malformed:result-without-ask": "only a transaction with ask keeps results; omit result",
    "malformed:retention": "retention must be 1 ms to 30 days",
    "malformed:retry-intervals": "max_retry_interval must be at least retry_interval",
    "malformed:rollback-value": 'the value "0" means rollback and cannot be prepared',
    "malformed:timeout": "timeout must be 1 ms to 86400 s",
    "malformed:vote-attempts": "vote_attempts must be 1 to {limit}",
    "not-prepared": "this value is not prepared under {key}",
    "outcome-lost": (
        "the outcome of transaction {id} of {cluster} is not in the data that this cluster was"
        " restored from; check how its participants finished, and finish the rest the same way"
    ),
    "transaction-decided": _transaction_decided,
    "transaction-exists": (
        "key {key} belongs to transaction {id}, which is {state}; use another key"
    ),
    "transaction-open:ack": "transaction {id} is not decided; acknowledge it after the decision",
    "transaction-open:forget": "transaction {id} is not decided; roll it back first",
    "transaction-open:retry": "transaction {id} is not decided; there is no decision to send yet",
    "unknown-participant": "transaction {id} has no participant {participant}",
    "unknown-participant:begin": "{participant} is not among the participants",
    "unknown-transaction:dtm-gid": "the gid was never prepared, or its record has expired",
    "unknown-transaction": (
        "transaction {id} was never begun in this cluster; do not treat it as aborted"
    ),
    "vote-conflict": "{participant} has already voted {vote}; a vote cannot be changed",
    "votes-missing": _votes_missing,
}
refusals.explain(_SENTENCES)
