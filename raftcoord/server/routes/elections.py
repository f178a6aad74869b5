"""/v1/elections: leader election. An election is a lock with a value that its leader publishes."""

from collections.abc import Callable
from typing import Annotated, Any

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
from raftcoord.machine.locks.elections import ElectionView, TermView
from raftcoord.server.context import (
    AppContext,
    ListQuery,
    list_by_name,
    seconds,
    seconds_ago,
    seconds_left,
)
from raftcoord.server.handling import queries
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.routes import declare
from raftcoord.server.routes.locks import (
    Cancel,
    NewTtl,
    Owner,
    Session,
    Ttl,
    Wait,
    owner_of,
    require_lease,
)
from raftcoord.server.schemas import locks as schemas
from raftcoord.shared import results
from raftcoord.validation import fields
from raftcoord.validation.bodies import Fields
from raftcoord.validation.fields import Allowed
from raftcoord.validation.meanings import means

_Value = Annotated[
    Any,
    Allowed(f"a JSON value of at most {bounds.META_BYTES} bytes", fields.any_value),
    means("the value to publish, such as an address. It outlives the term; null clears it."),
]


class _Campaign(Fields):
    """A candidate.

    Attributes:
        ttl: seconds that the term lasts unless it is refreshed. Required without a session.
        wait: seconds to wait in the queue of candidates. With 0, fail at once if there is a leader.
        value: a value to publish when elected, such as an address. Default: keep the present value.
    """

    owner: Owner
    session: Session = None
    ttl: Ttl = None
    wait: Wait = 0
    value: _Value = None
    meta: fields.Metadata = None


class _Resign(Fields):
    """A request of the leader.

    Attributes:
        token: the fencing token that the campaign returned.
    """

    owner: Owner
    token: Annotated[fields.Id, Allowed("the token of the term")]
    session: Session = None


class _Refresh(_Resign):
    ttl: NewTtl = None


class _Proclaim(_Resign, kw_only=True):
    value: _Value


def campaign(context: AppContext, request: Request, body: _Campaign) -> AcquireLock:
    """Become the leader of an election, optionally waiting in its queue."""
    require_lease(body.session, body.ttl)
    meta = candidacy(body.value, body.meta)
    return AcquireLock(_lock(request), body.owner, body.session, body.ttl, body.wait, meta)


def resign(context: AppContext, request: Request, body: _Resign) -> ReleaseLock:
    """Resign as leader."""
    return ReleaseLock(_lock(request), body.owner, body.token, body.session)


def refresh(context: AppContext, request: Request, body: _Refresh) -> RefreshLock:
    """Renew the leader's lease."""
    return RefreshLock(_lock(request), body.owner, body.token, body.session, body.ttl)


def cancel(context: AppContext, request: Request, body: Cancel) -> CancelWait:
    """Withdraw a waiting candidate."""
    return CancelWait(_lock(request), body.owner, body.session)


class _Depose(queries.Query):
    """The term that an operator ends.

    Attributes:
        token: end only the term with this token. Default: the current term.
    """

    token: Annotated[int | None, queries.integer(1)] = None


def depose(context: AppContext, request: Request, params: _Depose) -> ForceRelease:
    """End the current leader's term by force."""
    return ForceRelease(_lock(request), params.token)


def proclaim(context: AppContext, request: Request, body: _Proclaim) -> ProclaimValue:
    """Publish a new value as leader."""
    return ProclaimValue(request.names[0], body.owner, body.token, body.value, body.session)


def get_election(context: AppContext, request: Request) -> Callable[[], results.ElectionState]:
    """Get the leader, value and waiting candidates of an election."""
    return lambda: _view(context, context.machine.elections.get(request.names[0]))


@declare.lists("elections")
async def list_elections(context: AppContext, request: Request, params: ListQuery) -> Response:
    """List elections."""

    def rows(*args: Any) -> list[ElectionView]:
        return context.machine.elections.page(*args)

    return await list_by_name(context, request, params, "elections", rows, _view)


def _lock(request: Request) -> str:
    """Return the name of the lock that underlies the election."""
    return ELECTION_PREFIX + request.names[0]


def _elected(reply: Granted) -> schemas.Elected:
    return {
        "name": reply.name.removeprefix(ELECTION_PREFIX),
        "token": reply.token,
        "leader": owner_of(reply),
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


def _view(context: AppContext, election: ElectionView) -> results.ElectionState:
    value_age = election.value_ago
    view: results.ElectionState = {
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


def _term(context: AppContext, term: TermView) -> results.TermState:
    view: results.TermState = {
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


_ELECTION = "/v1/elections/{name}"

_of_elections = declare.collection("elections", name="The name of the election. It needs no setup.")

ROUTES = _of_elections(
    declare.route("GET", "/v1/elections", list_elections, schemas.Elections),
    declare.query("GET", _ELECTION, get_election, results.ElectionState),
    declare.write("DELETE", _ELECTION, depose, schemas.Deposed, _deposed),
    declare.write("POST", f"{_ELECTION}/campaign", campaign, schemas.Elected, _elected),
    declare.write("POST", f"{_ELECTION}/refresh", refresh, schemas.Refreshed, _refreshed),
    declare.write("POST", f"{_ELECTION}/resign", resign, schemas.Led, _resigned),
    declare.write("POST", f"{_ELECTION}/cancel", cancel, schemas.Cancelled, _cancelled),
    declare.write("POST", f"{_ELECTION}/proclaim", proclaim, schemas.Led, _proclaimed),
)
