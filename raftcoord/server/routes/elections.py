"""/v1/elections: leader election. An election is a lock with a value that its leader publishes."""

from typing import Any

from msgspec import Struct

from raftcoord.commands import (
    AcquireCancelled,
    AcquireLock,
    CancelWait,
    ForceRelease,
    ForceReleased,
    Granted,
    Proclaimed,
    ProclaimValue,
    Refreshed,
    RefreshLock,
    Released,
    ReleaseLock,
    bounds,
)
from raftcoord.commands.locks import ELECTION_PREFIX, candidacy
from raftcoord.errors import Malformed
from raftcoord.machine.locks.elections import ElectionView, TermView
from raftcoord.server.api import fields
from raftcoord.server.api.request import Body, Request, parse_int
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import (
    LIST_PARAMS,
    MAX_REVISION,
    READ_PARAMS,
    AppContext,
    list_by_name,
    read,
    seconds,
    seconds_ago,
    seconds_left,
    submit,
    to_response,
)
from raftcoord.server.routes.locks import owner_of
from raftcoord.server.schemas import locks as schemas

_TTL = "seconds, 0.001 to 86400"
_VALUE = "a JSON value of at most 4096 bytes"
_LEADER = {
    "owner": fields.NAME_ALLOWED,
    "token": "the token of the term",
    "session": "the id of a session",
}


class _Campaign(Struct, forbid_unknown_fields=True, gc=False):
    owner: str
    session: fields.Id | None = None
    ttl: float | None = None
    wait: float = 0
    value: Any = None
    meta: dict[str, Any] | None = None


class _Resign(Struct, forbid_unknown_fields=True, gc=False):
    owner: str
    token: fields.Id
    session: fields.Id | None = None


class _Cancel(Struct, forbid_unknown_fields=True, gc=False):
    owner: str
    session: fields.Id | None = None


class _Refresh(Struct, forbid_unknown_fields=True, gc=False):
    owner: str
    token: fields.Id
    session: fields.Id | None = None
    ttl: float | None = None


class _Proclaim(Struct, forbid_unknown_fields=True, gc=False):
    owner: str
    token: fields.Id
    value: Any
    session: fields.Id | None = None


_CAMPAIGN = Body(
    _Campaign,
    {
        "owner": fields.NAME_ALLOWED,
        "session": "the id of a session",
        "ttl": _TTL,
        "wait": "seconds, 0, or 0.001 to 3600",
        "value": _VALUE,
        "meta": "a JSON object of at most 4096 bytes",
    },
)
_RESIGN = Body(_Resign, _LEADER)
_CANCEL = Body(_Cancel, _LEADER)
_REFRESH = Body(_Refresh, {**_LEADER, "ttl": _TTL})
_PROCLAIM = Body(_Proclaim, {**_LEADER, "value": _VALUE})


async def campaign(context: AppContext, request: Request) -> Response:
    """Become the leader of an election, optionally waiting in its queue."""
    name, body = await _parse(request, _CAMPAIGN)
    if body.session is None and body.ttl is None:
        raise Malformed("ttl is required without a session", field="ttl", allowed=_TTL)
    command = AcquireLock(
        ELECTION_PREFIX + name,
        fields.name("owner", body.owner),
        body.session,
        _ttl(body.ttl),
        fields.milliseconds("wait", body.wait, 0, bounds.WAIT),
        candidacy(fields.any_value("value", body.value), fields.meta(body.meta)),
    )
    return to_response(await submit(context, request, command), _elected)


async def resign(context: AppContext, request: Request) -> Response:
    """Resign as leader."""
    name, body = await _parse(request, _RESIGN)
    owner = fields.name("owner", body.owner)
    command = ReleaseLock(ELECTION_PREFIX + name, owner, body.token, body.session)
    return to_response(await submit(context, request, command), _resigned)


async def refresh(context: AppContext, request: Request) -> Response:
    """Renew the leader's lease."""
    name, body = await _parse(request, _REFRESH)
    owner = fields.name("owner", body.owner)
    command = RefreshLock(ELECTION_PREFIX + name, owner, body.token, body.session, _ttl(body.ttl))
    return to_response(await submit(context, request, command), _refreshed)


async def cancel(context: AppContext, request: Request) -> Response:
    """Withdraw a waiting candidate."""
    name, body = await _parse(request, _CANCEL)
    command = CancelWait(ELECTION_PREFIX + name, fields.name("owner", body.owner), body.session)
    return to_response(await submit(context, request, command), _cancelled)


async def depose(context: AppContext, request: Request) -> Response:
    """End the current leader's term by force."""
    params = request.query("token")
    name = fields.name("name", request.names[0])
    command = ForceRelease(
        ELECTION_PREFIX + name, parse_int(params, "token", None, 1, MAX_REVISION)
    )
    return to_response(await submit(context, request, command), _deposed)


async def proclaim(context: AppContext, request: Request) -> Response:
    """Publish a new value as leader."""
    name, body = await _parse(request, _PROCLAIM)
    owner, value = fields.name("owner", body.owner), fields.any_value("value", body.value)
    command = ProclaimValue(name, owner, body.token, value, body.session)
    return to_response(await submit(context, request, command), _proclaimed)


async def get_election(context: AppContext, request: Request) -> Response:
    """Get the leader, value and waiting candidates of an election."""
    params = request.query(*READ_PARAMS)
    name = fields.name("name", request.names[0])
    result = await read(
        context, params, lambda: _view(context, context.machine.elections.get(name))
    )
    return Response(result.value, result.revision, headers=result.headers)


async def list_elections(context: AppContext, request: Request) -> Response:
    """List elections."""

    def rows(*args: Any) -> list[ElectionView]:
        return context.machine.elections.page(*args)

    return await list_by_name(context, request, "elections", rows, _view)


async def _parse(request: Request, decoder: Body[Any]) -> tuple[str, Any]:
    request.query()
    return fields.name("name", request.names[0]), await request.body(decoder)


def _ttl(value: float | None) -> int | None:
    return None if value is None else fields.milliseconds("ttl", value, 1, bounds.LOCK_TTL)


def _elected(reply: Granted) -> schemas.Elected:
    leader: schemas.Owner = {"owner": reply.owner}
    if reply.session is not None:
        leader["session"] = reply.session
    return {
        "name": reply.name.removeprefix(ELECTION_PREFIX),
        "token": reply.token,
        "leader": leader,
        "expires_in": seconds(reply.expires_in),
    }


def _resigned(reply: Released) -> schemas.Led:
    return {"name": reply.name.removeprefix(ELECTION_PREFIX), "token": reply.token}


def _cancelled(reply: AcquireCancelled) -> schemas.Cancelled:
    return {"name": reply.name.removeprefix(ELECTION_PREFIX), "cancelled": reply.was == "waiting"}


def _deposed(reply: ForceReleased) -> schemas.Deposed:
    token = reply.tokens[0] if reply.tokens else None
    return {"name": reply.name.removeprefix(ELECTION_PREFIX), "token": token}


def _refreshed(reply: Refreshed) -> schemas.Refreshed:
    return {
        "name": reply.name.removeprefix(ELECTION_PREFIX),
        "token": reply.token,
        "expires_in": seconds(reply.expires_in),
    }


def _proclaimed(reply: Proclaimed) -> schemas.Led:
    return {"name": reply.name, "token": reply.token}


def _view(context: AppContext, election: ElectionView) -> schemas.Election:
    value_age = election.value_ago
    view: schemas.Election = {
        "name": election.name,
        "leader": None if election.leader is None else _term(context, election.leader),
        "last": None if election.last is None else _term(context, election.last),
        "value": election.value,
        "value_token": election.value_token,
        "value_ago": None if value_age is None else seconds_ago(context, value_age),
        "queue": election.queue,
    }
    if election.waiters:
        view["waiters"] = [owner_of(waiter) for waiter in election.waiters]
    return view


def _term(context: AppContext, term: TermView) -> schemas.Term:
    view: schemas.Term = {
        "owner": term.owner,
        "token": term.token,
        "elected_ago": seconds_ago(context, term.elected_ago),
    }
    if term.expires_in is not None:
        view["expires_in"] = seconds_left(context, term.expires_in)
    if term.ended_ago is not None:
        view["ended_ago"] = seconds_ago(context, term.ended_ago)
    if term.session is not None:
        view["session"] = term.session
    if term.meta is not None:
        view["meta"] = term.meta
    return view


ROUTES = (
    Route("GET", "/v1/elections", list_elections, schemas.Elections, query=LIST_PARAMS),
    Route("GET", "/v1/elections/{name}", get_election, schemas.Election, query=READ_PARAMS),
    Route("DELETE", "/v1/elections/{name}", depose, schemas.Deposed, query=("token",)),
    Route("POST", "/v1/elections/{name}/campaign", campaign, schemas.Elected, _CAMPAIGN),
    Route("POST", "/v1/elections/{name}/refresh", refresh, schemas.Refreshed, _REFRESH),
    Route("POST", "/v1/elections/{name}/resign", resign, schemas.Led, _RESIGN),
    Route("POST", "/v1/elections/{name}/cancel", cancel, schemas.Cancelled, _CANCEL),
    Route("POST", "/v1/elections/{name}/proclaim", proclaim, schemas.Led, _PROCLAIM),
)
