"""/v1/sessions: one lease for everything that a client holds."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Annotated, Any

from raftcoord.commands import (
    CloseSession,
    Command,
    KeepAlive,
    KeptAlive,
    Need,
    OpenSession,
    SessionBounds,
    SessionClosed,
    SessionOpened,
)
from raftcoord.commands.locks import ELECTION_PREFIX
from raftcoord.errors import Malformed, UnknownSession
from raftcoord.machine.sessions import Revoked, Session
from raftcoord.server.context import (
    AppContext,
    PageQuery,
    page,
    read_paced,
    seconds,
    seconds_left,
    to_response,
)
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.gateway.remaining import of_new_session
from raftcoord.server.handling import queries
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.route import Route
from raftcoord.server.routes import declare
from raftcoord.server.schemas import locks as schemas
from raftcoord.validation import fields
from raftcoord.validation.bodies import Fields
from raftcoord.validation.fields import Milliseconds

SCANNED = 10_000
"""Sessions that one page of the caller's own sessions examines."""
_READ_ALL = Need("read", "sessions")


class _Open(Fields):
    """A new session.

    Attributes:
        ttl: seconds that the session lasts without a keepalive. Everything that it holds ends with
            it.
    """

    ttl: Annotated[
        Milliseconds, fields.seconds(SessionBounds.SESSION_TTL_MIN, SessionBounds.SESSION_TTL)
    ]
    meta: fields.Metadata = None


def open_session(context: AppContext, request: Request, body: _Open) -> OpenSession:
    """Open a session."""
    return OpenSession(body.ttl, body.meta)


def keep_alive(context: AppContext, request: Request, body: Fields) -> KeepAlive:
    """Renew the lease of a session."""
    return KeepAlive((session_id(request),))


def close_session(context: AppContext, request: Request) -> CloseSession:
    """Close a session and release everything it holds."""
    return CloseSession(session_id(request))


def get_session(context: AppContext, request: Request) -> Callable[[], schemas.Session]:
    """Get a session. The caller's own needs no permission."""
    number = session_id(request)
    return lambda: _view(context, readable_session(context, request, number))


def readable_session(context: AppContext, request: Request, number: int) -> Session:
    """Return a session that the caller has opened, or may read by a rule.

    Raises:
        UnknownSession, Unauthenticated, Forbidden.
    """
    session, access = context.machine.sessions.get(number), context.machine.access
    if access.begun:
        context.auth.identify(access, request)  # access control may have begun during the read
        if session.identity != request.caller.identity:
            access.require(request.caller.identity, _READ_ALL)
    return session


class _List(PageQuery):
    """The parameters of a list of sessions.

    Attributes:
        own: `true` lists only the sessions that the caller's identity has opened, and needs no
            permission. A page may then be short or empty although it has a `next`. Default: false.
    """

    after: Annotated[int | None, queries.ID_CURSOR] = None
    own: Annotated[bool, queries.SWITCH] = False


def need_to_list(request: Request) -> Need | None:
    """Return the permission for a list of sessions or workers, which have the same parameters."""
    with suppress(Malformed):
        if queries.parser_of(_List).parse(request).own:
            return None
    return _READ_ALL


@declare.lists("sessions")
async def list_sessions(context: AppContext, request: Request, params: _List) -> Response:
    """List sessions."""

    def query() -> dict[str, Any]:
        found = context.machine.sessions.page(
            params.after, SCANNED if params.own else params.limit + 1
        )
        rows = [row for row in found if not params.own or row.identity == request.caller.identity]
        entries, cursor = page(rows, params.limit, lambda row: row.id, partial(_view, context))
        if cursor is None and len(found) == SCANNED:
            cursor = found[-1].id
        return {"sessions": entries, "next": cursor}

    return await read_paced(context, request, params, query)


def session_id(request: Request) -> int:
    """Parse the session id in the path. Raises UnknownSession if it is not a valid id."""
    text = request.names[0]
    if not (text.isascii() and text.isdigit() and len(text) <= 18):  # fits into MessagePack
        raise _unknown(text[:40])
    return int(text)


def _unknown(shown: int | str) -> UnknownSession:
    return UnknownSession(f"there is no session {shown}, or it has ended", id=shown)


def _respond_to_open(
    context: AppContext, request: Request, command: Command, result: CommandResult
) -> Response:
    return to_response(result, partial(_opened, context))


def _opened(context: AppContext, reply: SessionOpened) -> schemas.SessionOpened:
    left = of_new_session(reply, context.machine, context.gateway.clock_lag())
    return {"id": reply.id, "ttl": seconds(reply.ttl), "expires_in": seconds(left)}


def _respond_to_keepalive(
    context: AppContext, request: Request, command: Any, result: CommandResult
) -> Response:
    return to_response(result, partial(_kept_alive, context, command.ids[0]))


def _kept_alive(context: AppContext, session: int, reply: KeptAlive) -> schemas.KeptAlive:
    """Build the response body of a keepalive. Raises UnknownSession if the session has ended."""
    (expires_in,) = reply.expires_in
    if expires_in is None:
        raise _unknown(session)
    revoked = context.machine.sessions.revoked_from(session) or ()
    term = context.gateway.term
    return {"expires_in": seconds(expires_in), "revoked": [*map(_revoked, revoked)], "term": term}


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
    if session.identity:
        view["identity"] = session.identity
    if session.meta is not None:
        view["meta"] = session.meta
    return view


_SESSION = "/v1/sessions/{id}"

of_sessions = declare.collection("sessions", id="The id that opening the session returned.")


def of_one_session(*routes: Route) -> tuple[Route, ...]:
    """Declare routes with a session in their path. A read must call `readable_session`."""
    return declare.group(*of_sessions(*routes), needs=None)


ROUTES = (
    *of_sessions(
        declare.write(
            "POST", "/v1/sessions", open_session, schemas.SessionOpened, respond=_respond_to_open
        )
    ),
    *declare.group(
        *of_sessions(declare.route("GET", "/v1/sessions", list_sessions, schemas.Sessions)),
        needs=need_to_list,
    ),
    *of_one_session(
        declare.query("GET", _SESSION, get_session, schemas.Session),
        declare.write("DELETE", _SESSION, close_session, schemas.SessionClosed, _closed),
        declare.write(
            "POST",
            f"{_SESSION}/keepalive",
            keep_alive,
            schemas.KeptAlive,
            respond=_respond_to_keepalive,
        ),
    ),
)
