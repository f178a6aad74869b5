"""/v1/transactions: two-phase commit, sagas, TCC and reliable messages."""

import asyncio
from functools import partial
from typing import Annotated, Any, cast, get_args

import msgspec
from msgspec import json, structs, to_builtins

from raftcoord.commands import (
    DROPPED_RESULT,
    TRACKED,
    AcknowledgeTransaction,
    Ask,
    BeginTransaction,
    CommitTransaction,
    Decide,
    ForgetTransaction,
    Guard,
    Need,
    RetryCallbacks,
    RollbackTransaction,
    TransactionAnswer,
    Vote,
    VoteTransaction,
    bounds,
)
from raftcoord.commands.access import Caller
from raftcoord.errors import (
    Forbidden,
    Forgotten,
    Malformed,
    TransactionDecided,
    UnknownTransaction,
)
from raftcoord.machine.transactions import errors, listing
from raftcoord.machine.transactions.table import LISTED, Selection, selection_of
from raftcoord.machine.transactions.views import ParticipantView, TransactionView
from raftcoord.server.context import (
    MAX_REVISION,
    READ_PARAMS,
    AppContext,
    ReadResult,
    page,
    page_size,
    read,
    read_paced,
    seconds,
    seconds_left,
    to_response,
)
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.handling import fields
from raftcoord.server.handling.bodies import Fields
from raftcoord.server.handling.fields import Allowed, Milliseconds
from raftcoord.server.handling.request import Request, parse_int
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.router import Route
from raftcoord.server.routes import declare
from raftcoord.server.saga_callbacks.urls import AllowList, InvalidUrl
from raftcoord.server.schemas import transactions as schemas

GUARD_BYTES = 2_048
"""Bytes of a page that a guard counts for if it must be checked against up to 64 roles."""
_PARTICIPANT = fields.NAME_ALLOWED
_RESULT = f"a JSON value of at most {bounds.RESULT_BYTES} bytes, with a single vote"
_GUARD = "{lock, token}, {ring, version}, {ring, key, member}, {session}"


_VOTES = Allowed("an object: participant → commit or abort")
_Decision = Annotated[Vote | None, Allowed("commit, abort")]


class _Begin(Fields):
    """The body of `POST /v1/transactions`."""

    participants: Annotated[
        list[str], Allowed(f"a list of 1 to {bounds.PARTICIPANTS} different names")
    ]
    timeout: Annotated[float, Allowed("seconds, 0.001 to 86400; with ask, to 2592000")]
    ask: Annotated[Ask | None, Allowed("in_order (a saga), at_once (TCC)")] = None
    decide: Annotated[
        Decide | None,
        Allowed("on_request, auto; the default is auto with ask, otherwise on_request"),
    ] = None
    session: fields.Session = None
    meta: fields.Metadata = None
    votes: Annotated[dict[str, Vote], _VOTES] = msgspec.field(default_factory=dict)
    retention: Annotated[Milliseconds | None, fields.seconds(1, bounds.RETENTION_MAX)] = None
    key: Annotated[str | None, Allowed(fields.NAME_ALLOWED, fields.name)] = None
    callbacks: Annotated[
        dict[str, str],
        Allowed("an object: participant → URL within the operator's callbacks.allow"),
    ] = msgspec.field(default_factory=dict)
    guards: Annotated[list[Guard], Allowed(f"up to {bounds.GUARDS} of {_GUARD}")] = msgspec.field(
        default_factory=list
    )


def begin(context: AppContext, request: Request, body: _Begin) -> BeginTransaction:
    """Begin a transaction."""
    fields.number("participants", len(body.participants), 1, bounds.PARTICIPANTS)
    if len(set(body.participants)) < len(body.participants):
        raise Malformed(
            "participants contains a duplicate", field="participants", allowed="different names"
        )
    for field, given in (("votes", body.votes), ("callbacks", body.callbacks)):
        fields.number(field, len(given), 0, bounds.PARTICIPANTS)
    longest = bounds.ASK_TIMEOUT if body.ask else bounds.TRANSACTION_TIMEOUT
    command = BeginTransaction(
        tuple([fields.name("participants", name) for name in body.participants]),
        fields.milliseconds("timeout", body.timeout, 1, longest),
        body.decide or ("auto" if body.ask else "on_request"),
        body.session,
        body.meta,
        {fields.name("votes", name): given for name, given in body.votes.items()},
        body.retention,
        _guards(body.guards),
        _callbacks(context.callbacks, body.callbacks),
        body.key,
        body.ask,
    )
    if command.ask or (command.callbacks and context.machine.level >= TRACKED):
        return structs.replace(command, nonce=int.from_bytes(context.random_bytes(7)))
    return command


def _guards(given: list[Guard]) -> tuple[Guard, ...]:
    fields.number("guards", len(given), 0, bounds.GUARDS)
    for guard in given:
        if not guard.complete:
            raise Malformed(f"a guard is one of {_GUARD}", field="guards", allowed=_GUARD)
        for name in (guard.lock, guard.ring, guard.member):
            if name is not None:
                fields.name("guards", name)
        fields.number("guards", len(guard.key or ""), 0, bounds.GUARD_KEY)
    return tuple(given)


def _callbacks(allowed: AllowList, given: dict[str, str]) -> dict[str, str]:
    for name, url in given.items():
        fields.name("callbacks", name)
        check_url(allowed, "callbacks", name, url)
    return given


def check_url(allowed: AllowList, field: str, name: str, url: str) -> None:
    """Validate the callback URL of `name`. Raises Malformed, Forbidden."""
    fields.number(field, len(url), 1, bounds.CALLBACK_URL)
    try:
        fits = allowed.allows(url)
    except InvalidUrl as error:
        raise Malformed(
            f"the URL of {name} {error}", field=field, allowed="http and https URLs"
        ) from None
    if not fits:
        raise Forbidden(
            f"the operator does not allow the URL of {name}; see callbacks.allow",
            field=field,
            reason="callbacks.allow",
        )


class _Votes(Fields):
    participant: Annotated[str | None, Allowed(_PARTICIPANT)] = None
    vote: _Decision = None
    result: Annotated[Any, Allowed(_RESULT)] = None
    votes: Annotated[dict[str, Vote] | None, _VOTES] = None


class _Ack(Fields):
    participant: fields.Name
    decision: _Decision = None


def vote(context: AppContext, request: Request, body: _Votes) -> VoteTransaction:
    """Record the votes of one or more participants."""
    number, votes = _transaction_id(request), _votes(body)
    return VoteTransaction(number, votes, _results(body.result, votes))


def _results(result: Any, votes: dict[str, Vote]) -> dict[str, bytes] | None:
    if result is None:
        return None
    if len(votes) > 1:
        raise Malformed("a result belongs to a single vote", field="result", allowed=_RESULT)
    encoded = json.encode(fields.any_value("result", result))
    if len(encoded) > bounds.RESULT_BYTES:
        text = f"result has {len(encoded)} bytes as JSON, at most {bounds.RESULT_BYTES} are allowed"
        raise Malformed(text, field="result", limit=bounds.RESULT_BYTES, allowed=_RESULT)
    return dict.fromkeys(votes, encoded)


def _votes(body: _Votes) -> dict[str, Vote]:
    if body.votes is not None:
        if body.participant is not None or body.vote is not None:
            raise Malformed(
                "votes cannot be combined with participant or vote",
                field="votes",
                allowed="one of the two",
            )
        fields.number("votes", len(body.votes), 1, bounds.PARTICIPANTS)
        return {fields.name("votes", name): given for name, given in body.votes.items()}
    if body.participant is None:
        raise Malformed("participant is missing", field="participant", allowed=_PARTICIPANT)
    if body.vote is None:
        raise Malformed("vote is missing", field="vote", allowed="commit, abort")
    return {fields.name("participant", body.participant): body.vote}


def commit(context: AppContext, request: Request, body: Fields) -> CommitTransaction:
    """Commit a transaction after all participants have voted to commit."""
    return CommitTransaction(_transaction_id(request))


def rollback(context: AppContext, request: Request, body: Fields) -> RollbackTransaction:
    """Abort a transaction."""
    return RollbackTransaction(_transaction_id(request))


def retry(context: AppContext, request: Request, body: Fields) -> RetryCallbacks:
    """Retry the pending callbacks of a transaction now."""
    return RetryCallbacks(_transaction_id(request))


def forget(context: AppContext, request: Request, body: Fields) -> ForgetTransaction:
    """Stop waiting for acknowledgements. A commit stays on record."""
    return ForgetTransaction(_transaction_id(request))


def acknowledge(context: AppContext, request: Request, body: _Ack) -> AcknowledgeTransaction:
    """Acknowledge that a participant has applied the decision."""
    return AcknowledgeTransaction(_transaction_id(request), body.participant, body.decision)


async def get_transaction(context: AppContext, request: Request) -> Response:
    """Get a transaction, optionally waiting until it is decided or finished."""
    params = request.query("wait", "until", *READ_PARAMS)
    number = _transaction_id(request)
    timeout = _wait(params)
    until = _choice(params, "until", ("decided", "finished"))
    pending = LISTED if until == "finished" else ("open",)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout
    while True:
        result = await _read(context, request, params, number)
        state = "undoing" if "undoing" in result.value else result.value["state"]
        if state not in pending or (remaining := deadline - loop.time()) <= 0:
            return Response(result.value, result.revision, headers=result.headers)
        record = context.machine.transactions.find(number)
        if record is None or selection_of(record) not in pending:
            continue  # it changed before this task resumed, so its event has already passed
        await context.gateway.decisions.wait(number, remaining)
        request.waited += remaining - (deadline - loop.time())


async def _read(
    context: AppContext, request: Request, params: dict[str, str], number: int
) -> ReadResult:
    def query() -> schemas.Transaction:
        if context.machine.founding.skipped_transaction(number):
            raise errors.unknown(number)
        return _view(context, request.caller, context.machine.transactions.get(number))

    try:
        return await read(context, params, query)
    except (UnknownTransaction, Forgotten):
        # Participants act on "unknown" and "forgotten", so these must never come from stale state.
        return await read(context, {**params, "consistency": "linearizable"}, query)


@declare.lists("transactions", by_prefix=False)
async def list_transactions(context: AppContext, request: Request) -> Response:
    """List transactions."""
    params = request.query("state", "key", "prefix", "limit", "after", *READ_PARAMS)
    size = page_size(params)
    after = parse_int(params, "after", None, 0, MAX_REVISION)
    state = cast(Selection | None, _choice(params, "state", get_args(Selection)))

    def query() -> schemas.Transactions:
        if "key" in params:
            return {"transactions": _of_key(context, request.caller, params["key"]), "next": None}
        rows, cursor = listing.page(
            context.machine.transactions, state, after, size, params.get("prefix", "")
        )
        view = partial(_view, context, request.caller)
        per_guard = GUARD_BYTES if context.machine.access.begun else 0
        entries, last = page(
            rows, size, lambda row: row.id, view, lambda row: per_guard * len(row.guards)
        )
        return {"transactions": entries, "next": cursor if last is None else last}

    result = await read_paced(context, request, params, query)
    return Response(result.value, result.revision, headers=result.headers)


def _choice(params: dict[str, str], field: str, choices: tuple[str, ...]) -> str | None:
    value, allowed = params.get(field), ", ".join(choices)
    if value is not None and value not in choices:
        raise Malformed(
            f"{field} is {value[:40]!r}; allowed: {allowed}", field=field, allowed=allowed
        )
    return value


def _of_key(context: AppContext, caller: Caller, key: str) -> list[schemas.Transaction]:
    number = context.machine.transactions.named(key)
    if number is None:
        return []
    return [_view(context, caller, context.machine.transactions.get(number))]


def _transaction_id(request: Request) -> int:
    text = request.names[0]
    if not (text.isascii() and text.isdigit() and len(text) <= 18):
        raise Malformed(
            f"{text[:40]!r} is not a transaction id", field="id", allowed="a whole number"
        )
    return int(text)


def _wait(params: dict[str, str]) -> float:
    return fields.duration("wait", params.get("wait", "0"), 0, bounds.WAIT) / 1000


def _respond(context: AppContext, request: Request, result: CommandResult) -> Response:
    """Build the response to a command, omitting a guard that the caller may not read."""
    # Commands report a skipped id as forgotten, as they do in commit 44adf4c, which may apply the
    # same log. A participant would take that for an abort.
    if isinstance(result.reply, Forgotten):
        number = result.reply.fields["id"]
        if context.machine.founding.skipped_transaction(number):
            result = structs.replace(result, reply=errors.unknown(number))
    response = to_response(result, _decided)
    guard = response.value.get("guard")
    if guard is not None and not _may_read(context, request.caller, guard):
        del response.value["guard"]
    return response


def _respond_to_commit(context: AppContext, request: Request, result: CommandResult) -> Response:
    if isinstance(result.reply, TransactionAnswer) and result.reply.decision == "abort":
        # A client that checks only the status code must not mistake this for a commit.
        details = _decided(result.reply)
        error = TransactionDecided(f"a guard of transaction {result.reply.id} failed", **details)
        result = structs.replace(result, reply=error)
    return _respond(context, request, result)


def _may_read(context: AppContext, caller: Caller, guard: dict[str, Any]) -> bool:
    """Return whether the caller may read the guarded resource, as setting the guard requires."""
    access = context.machine.access
    if not access.begun:
        return True
    if "lock" in guard:
        return access.allows(caller.identity, Need("read", "locks", guard["lock"]))
    if "ring" in guard:
        return access.allows(caller.identity, Need("read", "rings", guard["ring"]))
    session = context.machine.sessions.live(guard["session"])
    is_own = session is None or session.identity in ("", caller.identity)
    return is_own or access.allows(caller.identity, Need("read", "sessions"))


def _decided(reply: TransactionAnswer) -> schemas.Decided:
    response: schemas.Decided = {"id": reply.id, "state": reply.state, "decision": reply.decision}
    if reply.reason is not None:
        response["reason"] = reply.reason
    if reply.guard is not None:
        response["guard"] = to_builtins(reply.guard)
    return response


def _participant(context: AppContext, participant: ParticipantView) -> schemas.Participant:
    view: schemas.Participant = {"vote": participant.vote, "acked": participant.acked}
    callback = participant.callback
    if callback is not None:
        view["callback"] = {
            "url": callback.url,
            "attempts": callback.attempts,
            "next_in": seconds(max(callback.next_in - context.gateway.clock_lag(), 0)),
            "error": callback.error,
            "active": callback.active,
        }
    if participant.result == DROPPED_RESULT:
        view["result_dropped"] = True
    elif participant.result is not None:
        view["result"] = json.decode(participant.result)
    return view


def _view(context: AppContext, caller: Caller, transaction: TransactionView) -> schemas.Transaction:
    """Build the response body for a transaction, with only the guards that the caller may read."""
    view: schemas.Transaction = {
        "id": transaction.id,
        "state": transaction.state,
        "decision": transaction.decision,
        "decide": transaction.decide,
        "participants": {
            name: _participant(context, participant)
            for name, participant in transaction.participants.items()
        },
    }
    for field in ("reason", "key", "session", "meta", "ask", "uid", "step"):
        if (value := getattr(transaction, field)) is not None:
            view[field] = value
    guards = [one for one in to_builtins(transaction.guards) if _may_read(context, caller, one)]
    if guards:
        view["guards"] = guards
    if transaction.guard is not None and (failed := to_builtins(transaction.guard)) in guards:
        view["guard"] = failed
    if transaction.expires_in is not None:
        view["expires_in"] = seconds_left(context, transaction.expires_in)
    if transaction.age is not None:
        view["age"] = seconds(transaction.age + context.gateway.clock_lag())
    if transaction.undoing:
        view["undoing"] = True
    return view


_ONE = "/v1/transactions/{id}"

ROUTES = (
    declare.write("POST", "/v1/transactions", begin, schemas.Decided, _decided),
    Route(
        "GET",
        "/v1/transactions",
        list_transactions,
        schemas.Transactions,
        query=("state", "key", "prefix", "limit", "after", *READ_PARAMS),
    ),
    Route(
        "GET",
        _ONE,
        get_transaction,
        schemas.Transaction,
        query=("wait", "until", *READ_PARAMS),
    ),
    declare.write("POST", f"{_ONE}/votes", vote, schemas.Decided, respond=_respond),
    declare.write("POST", f"{_ONE}/commit", commit, schemas.Decided, respond=_respond_to_commit),
    declare.write("POST", f"{_ONE}/rollback", rollback, schemas.Decided, respond=_respond),
    declare.write("POST", f"{_ONE}/acks", acknowledge, schemas.Decided, respond=_respond),
    declare.write("POST", f"{_ONE}/retry", retry, schemas.Decided, respond=_respond),
    declare.write("POST", f"{_ONE}/forget", forget, schemas.Decided, respond=_respond),
)
