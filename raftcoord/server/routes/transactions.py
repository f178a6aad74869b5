"""/v1/transactions: two-phase commit."""

import asyncio
from collections.abc import Callable
from typing import Any, cast, get_args

from msgspec import Struct, to_builtins

from raftcoord.commands import (
    AcknowledgeTransaction,
    AnyCommand,
    CommitTransaction,
    ForgetTransaction,
    RetryCallbacks,
    RollbackTransaction,
    TransactionAnswer,
    TransactionState,
    Vote,
    VoteTransaction,
    bounds,
)
from raftcoord.commands.access import Caller
from raftcoord.errors import (
    Forgotten,
    Malformed,
    TransactionDecided,
    UnknownTransaction,
)
from raftcoord.machine.access.rights import Need
from raftcoord.machine.transactions.records import ParticipantView, TransactionView
from raftcoord.server.api import fields, schemas
from raftcoord.server.api.request import Body, Request, whole_number
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import (
    MAX_REVISION,
    READ,
    AppContext,
    Found,
    left,
    page_size,
    read,
    seconds,
    settled,
    submit,
)
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.routes.sessions import NOTHING
from raftcoord.server.routes.transaction_begin import BEGIN, command_of

_PARTICIPANT = fields.NAME_ALLOWED
_STATES = get_args(TransactionState)


class _Votes(Struct, forbid_unknown_fields=True, gc=False):
    participant: str | None = None
    vote: Vote | None = None
    votes: dict[str, Vote] | None = None


class _Ack(Struct, forbid_unknown_fields=True, gc=False):
    participant: str
    decision: Vote | None = None


_VOTES = Body(
    _Votes,
    {
        "participant": _PARTICIPANT,
        "vote": "commit, abort",
        "votes": "an object: participant → commit or abort",
    },
)
_ACK = Body(_Ack, {"participant": _PARTICIPANT, "decision": "commit, abort"})


async def begin(front: AppContext, call: Request) -> Response:
    """Begin a transaction."""
    call.query()
    command = command_of(await call.body(BEGIN), front.callbacks)
    return settled(await submit(front, call, command), _answer)


async def vote(front: AppContext, call: Request) -> Response:
    """Record the votes of one or more participants."""
    call.query()
    number = _number(call)
    command = VoteTransaction(number, _votes(await call.body(_VOTES)))
    return _told(front, call, await submit(front, call, command))


def _votes(body: _Votes) -> dict[str, Vote]:
    if body.votes is not None:
        if body.participant is not None or body.vote is not None:
            raise Malformed(
                "votes stands beside participant or vote", field="votes", allowed="one of the two"
            )
        fields.number("votes", len(body.votes), 1, bounds.PARTICIPANTS)
        return {fields.name("votes", name): given for name, given in body.votes.items()}
    if body.participant is None:
        raise Malformed("participant is missing", field="participant", allowed=_PARTICIPANT)
    if body.vote is None:
        raise Malformed("vote is missing", field="vote", allowed="commit, abort")
    return {fields.name("participant", body.participant): body.vote}


async def commit(front: AppContext, call: Request) -> Response:
    """Commit a transaction whose participants have all voted to commit."""
    ended = await _ask(front, call, CommitTransaction)
    if isinstance(ended.reply, TransactionAnswer) and ended.reply.decision == "abort":
        # A client that checks only the status code must not mistake this for a commit.
        said = _answer(ended.reply)
        refusal = TransactionDecided(f"a guard of transaction {ended.reply.id} failed", **said)
        ended = ended._replace(reply=refusal)
    return _told(front, call, ended)


async def rollback(front: AppContext, call: Request) -> Response:
    """Abort a transaction."""
    return _told(front, call, await _ask(front, call, RollbackTransaction))


async def retry(front: AppContext, call: Request) -> Response:
    """Retry the pending callbacks of a transaction now."""
    return _told(front, call, await _ask(front, call, RetryCallbacks))


async def forget(front: AppContext, call: Request) -> Response:
    """Finish a decided transaction without waiting for the remaining acknowledgements."""
    return _told(front, call, await _ask(front, call, ForgetTransaction))


async def _ask(
    front: AppContext,
    call: Request,
    make: Callable[[int], AnyCommand],
) -> CommandResult:
    call.query()
    await call.body(NOTHING)
    return await submit(front, call, make(_number(call)))


async def acknowledge(front: AppContext, call: Request) -> Response:
    """Acknowledge that a participant has applied the decision."""
    call.query()
    number = _number(call)
    body = await call.body(_ACK)
    name = fields.name("participant", body.participant)
    command = AcknowledgeTransaction(number, name, body.decision)
    return _told(front, call, await submit(front, call, command))


async def get_transaction(front: AppContext, call: Request) -> Response:
    """Get a transaction, optionally waiting for its decision."""
    asked = call.query("wait", *READ)
    number = _number(call)
    patience = _wait(asked)
    loop = asyncio.get_running_loop()
    until = loop.time() + patience
    while True:
        found = await _read(front, call, asked, number)
        undecided = found.value["decision"] is None
        if not undecided or (remaining := until - loop.time()) <= 0:
            return Response(found.value, found.revision, headers=found.headers)
        await front.gateway.decisions.wait(number, remaining)
        call.waited += remaining - (until - loop.time())


async def _read(front: AppContext, call: Request, asked: dict[str, str], number: int) -> Found:
    def query() -> schemas.Transaction:
        return _view(front, call.caller, front.machine.transactions.get(number))

    try:
        return await read(front, asked, query)
    except (UnknownTransaction, Forgotten):
        # Participants act on "unknown" and "forgotten", so these must never come from stale state.
        return await read(front, {**asked, "consistency": "linearizable"}, query)


async def list_transactions(front: AppContext, call: Request) -> Response:
    """List transactions."""
    asked = call.query("state", "key", "limit", "after", *READ)
    size = page_size(asked)
    after = whole_number(asked, "after", None, 0, MAX_REVISION)
    state = asked.get("state")
    if state is not None and state not in _STATES:
        raise Malformed(
            f"state is {state[:40]!r}; allowed: {', '.join(_STATES)}",
            field="state",
            allowed=", ".join(_STATES),
        )

    def query() -> schemas.Transactions:
        if "key" in asked:
            return {"transactions": _of_key(front, call.caller, asked["key"]), "next": None}
        rows, following = front.machine.transactions.page(
            cast(TransactionState | None, state), after, size
        )
        return {"transactions": [_view(front, call.caller, row) for row in rows], "next": following}

    found = await read(front, asked, query)
    return Response(found.value, found.revision, headers=found.headers)


def _of_key(front: AppContext, caller: Caller, key: str) -> list[schemas.Transaction]:
    number = front.machine.transactions.named(key)
    if number is None:
        return []
    return [_view(front, caller, front.machine.transactions.get(number))]


def _number(call: Request) -> int:
    text = call.names[0]
    if not (text.isascii() and text.isdigit() and len(text) <= 18):
        raise Malformed(
            f"{text[:40]!r} is no id of a transaction", field="id", allowed="a whole number"
        )
    return int(text)


def _wait(asked: dict[str, str]) -> float:
    return fields.duration("wait", asked.get("wait", "0"), 0, bounds.WAIT) / 1000


def _told(front: AppContext, call: Request, ended: CommandResult) -> Response:
    """Build the response to a command, omitting a guard that the caller may not read."""
    answer = settled(ended, _answer)
    guard = answer.value.get("guard")
    if guard is not None and not _may_read(front, call.caller, guard):
        del answer.value["guard"]
    return answer


def _may_read(front: AppContext, caller: Caller, guard: dict[str, Any]) -> bool:
    """Return whether the caller may read the guarded resource, as setting the guard requires."""
    access = front.machine.access
    if not access.begun:
        return True
    if "lock" in guard:
        return access.allows(caller.identity, Need("read", "locks", guard["lock"]))
    if "ring" in guard:
        return access.allows(caller.identity, Need("read", "rings", guard["ring"]))
    session = front.machine.sessions.live(guard["session"])
    his = session is None or session.identity in ("", caller.identity)
    return his or access.allows(caller.identity, Need("read", "sessions"))


def _answer(reply: TransactionAnswer) -> schemas.Decided:
    answer: schemas.Decided = {"id": reply.id, "state": reply.state, "decision": reply.decision}
    if reply.reason is not None:
        answer["reason"] = reply.reason
    if reply.guard is not None:
        answer["guard"] = to_builtins(reply.guard)
    return answer


def _participant(front: AppContext, participant: ParticipantView) -> schemas.Participant:
    view: schemas.Participant = {"vote": participant.vote, "acked": participant.acked}
    callback = participant.callback
    if callback is not None:
        view["callback"] = {
            "url": callback.url,
            "attempts": callback.attempts,
            "next_in": seconds(max(callback.next_in - front.gateway.behind(), 0)),
            "error": callback.error,
        }
    return view


def _view(front: AppContext, caller: Caller, transaction: TransactionView) -> schemas.Transaction:
    """Build the response body for a transaction, with only the guards that the caller may read."""
    view: schemas.Transaction = {
        "id": transaction.id,
        "state": transaction.state,
        "decision": transaction.decision,
        "decide": transaction.decide,
        "participants": {
            name: _participant(front, participant)
            for name, participant in transaction.participants.items()
        },
    }
    if transaction.reason is not None:
        view["reason"] = transaction.reason
    if transaction.key is not None:
        view["key"] = transaction.key
    guards = [one for one in to_builtins(transaction.guards) if _may_read(front, caller, one)]
    if guards:
        view["guards"] = guards
    if transaction.guard is not None and (failed := to_builtins(transaction.guard)) in guards:
        view["guard"] = failed
    if transaction.expires_in is not None:
        view["expires_in"] = left(front, transaction.expires_in)
    if transaction.session is not None:
        view["session"] = transaction.session
    if transaction.meta is not None:
        view["meta"] = transaction.meta
    return view


ROUTES = (
    Route("POST", "/v1/transactions", begin, schemas.Decided, BEGIN),
    Route(
        "GET",
        "/v1/transactions",
        list_transactions,
        schemas.Transactions,
        query=("state", "key", "limit", "after", *READ),
    ),
    Route(
        "GET", "/v1/transactions/{id}", get_transaction, schemas.Transaction, query=("wait", *READ)
    ),
    Route("POST", "/v1/transactions/{id}/votes", vote, schemas.Decided, _VOTES),
    Route("POST", "/v1/transactions/{id}/commit", commit, schemas.Decided, NOTHING),
    Route("POST", "/v1/transactions/{id}/rollback", rollback, schemas.Decided, NOTHING),
    Route("POST", "/v1/transactions/{id}/acks", acknowledge, schemas.Decided, _ACK),
    Route("POST", "/v1/transactions/{id}/retry", retry, schemas.Decided, NOTHING),
    Route("POST", "/v1/transactions/{id}/forget", forget, schemas.Decided, NOTHING),
)
