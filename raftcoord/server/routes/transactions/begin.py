"""The request that begins a transaction."""

from typing import Annotated, Any

import msgspec
from msgspec import structs

from raftcoord.commands import (
    OUTAGES,
    Ask,
    BeginTransaction,
    CallbackOptions,
    Decide,
    TransactionBounds,
    Vote,
    begins_gated_run,
)
from raftcoord.errors import (
    Forbidden,
    Malformed,
)
from raftcoord.server.context import AppContext
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.gateway.request_ids import TRACE, TRACE_STATE, trace_context
from raftcoord.server.handling.guards import Guards
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.submit import submit
from raftcoord.server.saga_callbacks.urls import AllowList
from raftcoord.validation import fields
from raftcoord.validation.callback_urls import InvalidUrl
from raftcoord.validation.fields import Allowed, Milliseconds
from raftcoord.validation.option_fields import OptionFields

VOTES = Allowed("an object: participant → commit or abort")


class Begin(OptionFields):
    """A new transaction.

    Attributes:
        participants: the names of the participants, which must all vote to commit. In a saga, their
            order is that of the steps.
        timeout: seconds after which the transaction aborts if it is undecided.
        ask: makes the participants' votes steps that are requested, one after another or all
            together. Default: the participants vote on their own.
        decide: whether a `commit` request decides, or the last vote.
        session: an undecided transaction aborts when this session ends. Default: none.
        meta: your own data, which reads show and requests to participants contain.
        votes: votes to record at once. With `decide: auto`, one request can begin and decide.
        retention: seconds that the record is kept once it awaits no acknowledgement. Default:
            3,600.
        key: your own name for the transaction, unique among the stored ones. Another begin with it
            gets `transaction-exists`.
        callbacks: the URLs to which the leader sends the decision and, with `ask`, the requests to
            vote.
        guards: conditions on locks, rings or sessions. They must hold now and at the commit.
        remember: keeps the key and the decision for 35 days, and the rest for an hour. It needs a
            `key`, and no `retention`. It is ignored until an upgrade of the cluster has finished.
            Default: false.
    """

    participants: Annotated[
        list[str], Allowed(f"a list of 1 to {TransactionBounds.PARTICIPANTS} different names")
    ]
    timeout: Annotated[float, Allowed("seconds, 0.001 to 86400; with ask, to 2592000")]
    ask: Annotated[Ask | None, Allowed("in_order (a saga), at_once (TCC)")] = None
    decide: Annotated[
        Decide | None,
        Allowed("on_request, auto; the default is auto with ask, otherwise on_request"),
    ] = None
    session: fields.Session = None
    meta: Annotated[
        dict[str, Any] | None, fields.metadata(TransactionBounds.TRANSACTION_META_BYTES)
    ] = None
    votes: Annotated[dict[str, Vote], VOTES] = msgspec.field(default_factory=dict)
    retention: Annotated[
        Milliseconds | None, fields.seconds(1, TransactionBounds.RETENTION_MAX)
    ] = None
    key: Annotated[str | None, Allowed(fields.NAME_ALLOWED, fields.name)] = None
    callbacks: Annotated[
        dict[str, str],
        Allowed("an object: participant → URL within the operator's callbacks.allow"),
    ] = msgspec.field(default_factory=dict)
    guards: Guards = ()
    remember: Annotated[bool, Allowed("true, false")] = False


def begin(context: AppContext, request: Request, body: Begin) -> BeginTransaction:
    """Begin a transaction."""
    fields.number("participants", len(body.participants), 1, TransactionBounds.PARTICIPANTS)
    if len(set(body.participants)) < len(body.participants):
        raise Malformed(
            "participants contains a duplicate", field="participants", allowed="different names"
        )
    for field, given in (("votes", body.votes), ("callbacks", body.callbacks)):
        fields.number(field, len(given), 0, TransactionBounds.PARTICIPANTS)
    if body.remember and (body.key is None or body.retention is not None):
        text = "remember needs a key, and no retention"
        raise Malformed(text, field="remember", allowed="true with a key and no retention; false")
    longest = TransactionBounds.ASK_TIMEOUT if body.ask else TransactionBounds.TRANSACTION_TIMEOUT
    return BeginTransaction(
        participants=tuple([fields.name("participants", name) for name in body.participants]),
        timeout=fields.milliseconds("timeout", body.timeout, 1, longest),
        decide=body.decide or ("auto" if body.ask else "on_request"),
        session=body.session,
        meta=body.meta,
        votes={fields.name("votes", name): given for name, given in body.votes.items()},
        retention=body.retention,
        guards=body.guards,
        callbacks=_callbacks(context.callbacks, body.callbacks),
        key=body.key,
        ask=body.ask,
        options=_options(body),
        remember=body.remember,
    )


async def execute(
    context: AppContext, request: Request, command: BeginTransaction, *, for_workers: bool = False
) -> CommandResult:
    """Submit a begin with a nonce for its callbacks, the trace context and `for_workers`."""
    if context.machine.level < OUTAGES:
        command = await within_level(context, command)
    options = command.options or CallbackOptions()
    if for_workers:
        command = structs.replace(command, for_workers=True)
    if command.ask or command.callbacks:
        command = structs.replace(command, nonce=int.from_bytes(context.random_bytes(7)))
    if command.callbacks and TRACE.title() not in options.headers:
        headers = request.headers
        if trace := trace_context(headers.get(TRACE, ""), headers.getall(TRACE_STATE, ())):
            command = structs.replace(command, options=structs.replace(options, trace=trace))
    return await submit(context, request, command)


async def within_level(context: AppContext, command: BeginTransaction) -> BeginTransaction:
    """Return a begin without the fields that the cluster lacks until its upgrade has finished."""
    if begins_gated_run(command):  # it is rejected unless the level has risen by then
        return command
    if command.queued or command.remember:
        await context.gateway.confirm()  # a node that is catching up has an outdated level
    if context.machine.level >= OUTAGES:
        return command
    return structs.replace(command, queued=False, ignore_window=False, remember=False)


def _options(body: Begin) -> CallbackOptions | None:
    """Return the options, or None if they are the defaults, which then take no space."""
    options = body.options(body.ask, has_urls=bool(body.callbacks))
    return None if options == CallbackOptions() else options


def _callbacks(allowed: AllowList, given: dict[str, str]) -> dict[str, str]:
    for name, url in given.items():
        fields.name("callbacks", name)
        check_url(allowed, "callbacks", name, url)
    return given


def check_url(allowed: AllowList, field: str, name: str, url: str) -> None:
    """Validate the callback URL of `name`. Raises Malformed, Forbidden."""
    fields.number(field, len(url), 1, TransactionBounds.CALLBACK_URL)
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
