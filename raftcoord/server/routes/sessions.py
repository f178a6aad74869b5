"""/v1/sessions: one lease for everything that a client holds."""

from functools import partial
from typing import Any

from msgspec import Struct

from raftcoord.commands import (
    CloseSession,
    KeepAlive,
    KeptAlive,
    OpenSession,
    SessionClosed,
    SessionOpened,
    bounds,
)
from raftcoord.commands.locks import ELECTION_PREFIX
from raftcoord.errors import UnknownSession
from raftcoord.machine.sessions import Revoked, Session
from raftcoord.server.api import fields
from raftcoord.server.api.request import Body, Request, parse_int
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import (
    MAX_REVISION,
    READ_PARAMS,
    AppContext,
    authorize,
    idempotency_key,
    page,
    page_size,
    read,
    read_paced,
    reauthorize,
    seconds,
    seconds_left,
    submit,
    to_response,
)
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.schemas import locks as schemas

MAX_ID = MAX_REVISION


class _Open(Struct, forbid_unknown_fields=True, gc=False):
    ttl: float
    meta: dict[str, Any] | None = None


class _Nothing(Struct, forbid_unknown_fields=True, gc=False):
    pass


_OPEN = Body(_Open, {"ttl": "seconds, 2 to 86400", "meta": "a JSON object of at most 4096 bytes"})
EMPTY_BODY = Body(_Nothing, {})
"""Decoder for a request body without fields."""


async def open_session(context: AppContext, request: Request) -> Response:
    """Open a session."""
    request.query()
    body = await request.body(_OPEN)
    ttl = fields.milliseconds("ttl", body.ttl, bounds.SESSION_TTL_MIN, bounds.SESSION_TTL)
    return to_response(
        await submit(context, request, OpenSession(ttl, fields.meta(body.meta))), _opened
    )


async def keep_alive(context: AppContext, request: Request) -> Response:
    """Renew the lease of a session."""
    request.query()
    await request.body(EMPTY_BODY)
    session = session_id(request.names[0])
    await authorize(context, request, KeepAlive((session,)))
    if idempotency_key(request) is None:
        expires_in, revision = await context.gateway.keep_alive(session)
        reauthorize(context, request, KeepAlive((session,)))
        result = CommandResult(KeptAlive((expires_in,)), revision)
    else:  # its response is stored under its key, so it cannot be merged with other keepalives
        result = await submit(context, request, KeepAlive((session,)))
    return to_response(result, partial(kept_alive, context, session))


async def close_session(context: AppContext, request: Request) -> Response:
    """Close a session and release everything it holds."""
    request.query()
    command = CloseSession(session_id(request.names[0]))
    return to_response(await submit(context, request, command), _closed)


async def get_session(context: AppContext, request: Request) -> Response:
    """Get a session."""
    params = request.query(*READ_PARAMS)
    session = session_id(request.names[0])
    result = await read(
        context, params, lambda: _view(context, context.machine.sessions.get(session))
    )
    return Response(result.value, result.revision, headers=result.headers)


async def list_sessions(context: AppContext, request: Request) -> Response:
    """List sessions."""
    params = request.query("limit", "after", *READ_PARAMS)
    size = page_size(params)
    after = parse_int(params, "after", None, 0, MAX_ID)

    def query() -> dict[str, Any]:
        rows = context.machine.sessions.page(after, size + 1)
        entries, cursor = page(rows, size, lambda session: session.id, partial(_view, context))
        return {"sessions": entries, "next": cursor}

    result = await read_paced(context, request, params, query)
    return Response(result.value, result.revision, headers=result.headers)


def session_id(text: str) -> int:
    """Parse the session id in a path. Raises UnknownSession if it is not a valid id."""
    if not is_id(text):
        raise _unknown(text[:40])
    return int(text)


def is_id(text: str) -> bool:
    """Return whether the text is a valid id. A longer number might not fit into MessagePack."""
    return text.isascii() and text.isdigit() and len(text) <= 18


def _unknown(shown: int | str) -> UnknownSession:
    return UnknownSession(f"there is no session {shown}, or it has ended", id=shown)


def _opened(reply: SessionOpened) -> schemas.SessionOpened:
    return {"id": reply.id, "ttl": seconds(reply.ttl)}


def kept_alive(context: AppContext, session: int, reply: KeptAlive) -> schemas.KeptAlive:
    """Build the response body of a keepalive. Raises UnknownSession if the session has ended."""
    (expires_in,) = reply.expires_in
    if expires_in is None:
        raise _unknown(session)
    revoked = context.machine.sessions.revoked_from(session)
    if revoked is None:
        return {"expires_in": seconds(expires_in)}
    return {"expires_in": seconds(expires_in), "revoked": [_revoked(one) for one in revoked]}


def _revoked(grant: Revoked) -> schemas.Revoked:
    kind = "elections" if grant.name.startswith(ELECTION_PREFIX) else "locks"
    shown: schemas.Revoked = {
        "kind": kind,
        "name": grant.name.removeprefix(ELECTION_PREFIX),
        "token": grant.token,
    }
    if grant.by:
        shown["by"] = grant.by
    return shown


def _closed(reply: SessionClosed) -> schemas.SessionClosed:
    return {"id": reply.id}


def _view(context: AppContext, session: Session) -> schemas.Session:
    view: schemas.Session = {
        "id": session.id,
        "ttl": seconds(session.ttl),
        "expires_in": seconds_left(context, context.machine.sessions.expires_in(session)),
    }
    if session.meta is not None:
        view["meta"] = session.meta
    return view


ROUTES = (
    Route("POST", "/v1/sessions", open_session, schemas.SessionOpened, _OPEN),
    Route(
        "GET",
        "/v1/sessions",
        list_sessions,
        schemas.Sessions,
        query=("limit", "after", *READ_PARAMS),
    ),
    Route("GET", "/v1/sessions/{id}", get_session, schemas.Session, query=READ_PARAMS),
    Route("DELETE", "/v1/sessions/{id}", close_session, schemas.SessionClosed),
    Route("POST", "/v1/sessions/{id}/keepalive", keep_alive, schemas.KeptAlive, EMPTY_BODY),
)
