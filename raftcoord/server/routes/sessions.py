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
from raftcoord.commands.elections import LOCK
from raftcoord.errors import UnknownSession
from raftcoord.machine.sessions import Revoked, Session
from raftcoord.server.api import fields, schemas
from raftcoord.server.api.request import Body, Request, whole_number
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import (
    MAX_REVISION,
    READ,
    AppContext,
    authorize,
    idempotency_key,
    left,
    page,
    page_size,
    read,
    seconds,
    settled,
    still_may,
    submit,
)
from raftcoord.server.gateway.outcomes import CommandResult

MAX_ID = MAX_REVISION


class _Open(Struct, forbid_unknown_fields=True, gc=False):
    ttl: float
    meta: dict[str, Any] | None = None


class _Nothing(Struct, forbid_unknown_fields=True, gc=False):
    pass


_OPEN = Body(_Open, {"ttl": "seconds, 2 to 86400", "meta": "a JSON object of at most 4096 bytes"})
NOTHING = Body(_Nothing, {})
"""Decoder for requests whose body has no fields."""


async def open_session(front: AppContext, call: Request) -> Response:
    """Open a session."""
    call.query()
    body = await call.body(_OPEN)
    ttl = fields.milliseconds("ttl", body.ttl, bounds.SESSION_TTL_MIN, bounds.SESSION_TTL)
    return settled(await submit(front, call, OpenSession(ttl, fields.meta(body.meta))), _opened)


async def keep_alive(front: AppContext, call: Request) -> Response:
    """Renew the lease of a session."""
    call.query()
    await call.body(NOTHING)
    session = session_id(call.names[0])
    await authorize(front, call, KeepAlive((session,)))
    if idempotency_key(call) is None:
        expires_in, revision = await front.gateway.keep_alive(session)
        still_may(front, call, KeepAlive((session,)))
        ended = CommandResult(KeptAlive((expires_in,)), revision)
    else:  # its response is stored under its key, so it cannot be merged with other keepalives
        ended = await submit(front, call, KeepAlive((session,)))
    return settled(ended, partial(kept_alive, front, session))


async def close_session(front: AppContext, call: Request) -> Response:
    """Close a session and release everything it holds."""
    call.query()
    command = CloseSession(session_id(call.names[0]))
    return settled(await submit(front, call, command), _closed)


async def get_session(front: AppContext, call: Request) -> Response:
    """Get a session."""
    asked = call.query(*READ)
    session = session_id(call.names[0])
    found = await read(front, asked, lambda: _view(front, front.machine.sessions.get(session)))
    return Response(found.value, found.revision, headers=found.headers)


async def list_sessions(front: AppContext, call: Request) -> Response:
    """List sessions."""
    asked = call.query("limit", "after", *READ)
    size = page_size(asked)
    after = whole_number(asked, "after", None, 0, MAX_ID)

    def query() -> dict[str, Any]:
        rows, following = page(
            front.machine.sessions.page(after, size + 1), size, lambda session: session.id
        )
        return {"sessions": [_view(front, session) for session in rows], "next": following}

    found = await read(front, asked, query)
    return Response(found.value, found.revision, headers=found.headers)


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


def kept_alive(front: AppContext, session: int, reply: KeptAlive) -> schemas.KeptAlive:
    """Build the response body of a keepalive. Raises UnknownSession if the session has ended."""
    (expires_in,) = reply.expires_in
    if expires_in is None:
        raise _unknown(session)
    revoked = front.machine.sessions.revoked_from(session)
    if revoked is None:
        return {"expires_in": seconds(expires_in)}
    return {"expires_in": seconds(expires_in), "revoked": [_revoked(one) for one in revoked]}


def _revoked(grant: Revoked) -> schemas.Revoked:
    kind = "elections" if grant.name.startswith(LOCK) else "locks"
    shown: schemas.Revoked = {
        "kind": kind,
        "name": grant.name.removeprefix(LOCK),
        "token": grant.token,
    }
    if grant.by:
        shown["by"] = grant.by
    return shown


def _closed(reply: SessionClosed) -> schemas.SessionClosed:
    return {"id": reply.id}


def _view(front: AppContext, session: Session) -> schemas.Session:
    view: schemas.Session = {
        "id": session.id,
        "ttl": seconds(session.ttl),
        "expires_in": left(front, front.machine.sessions.expires_in(session)),
    }
    if session.meta is not None:
        view["meta"] = session.meta
    return view


ROUTES = (
    Route("POST", "/v1/sessions", open_session, schemas.SessionOpened, _OPEN),
    Route("GET", "/v1/sessions", list_sessions, schemas.Sessions, query=("limit", "after", *READ)),
    Route("GET", "/v1/sessions/{id}", get_session, schemas.Session, query=READ),
    Route("DELETE", "/v1/sessions/{id}", close_session, schemas.SessionClosed),
    Route("POST", "/v1/sessions/{id}/keepalive", keep_alive, schemas.KeptAlive, NOTHING),
)
