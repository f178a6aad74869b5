"""etcd's routes for leases, which are sessions."""

from typing import Any, Final

from raftcoord.commands import (
    CloseSession,
    KeepAlive,
    KeptAlive,
    Need,
    OpenSession,
    SessionBounds,
    SessionClosed,
    SessionOpened,
    key_need,
)
from raftcoord.errors import Forbidden
from raftcoord.machine import Machine
from raftcoord.server.context import AppContext, seconds_left
from raftcoord.server.gateway.remaining import of_new_session
from raftcoord.server.handling.request import Request
from raftcoord.server.routes.etcd.encoding import Body, Encoding, encoding_of
from raftcoord.server.routes.etcd.wire import Code, Message, etcd_error, execute, header
from raftcoord.shared.incremental import Incremental

ETCD_MAX_TTL: Final = 9_000_000_000
"""Seconds above which etcd rejects a TTL, with the same error that clients expect from us."""
ROUNDING: Final = 999
"""Milliseconds that a lease lasts beyond its TTL.

Responses state the remaining time in whole seconds, rounded down, and etcd's Go client gives a
lease up after those. With this margin they state the whole TTL, and never more.
"""
LISTED_PER_YIELD: Final = 1_024
_READ_SESSIONS: Final = Need("read", "sessions")


async def grant(context: AppContext, request: Request, message: Message) -> Body:
    """Open a session. As in etcd, a TTL below the minimum is raised to it."""
    seconds, longest = message.integer("TTL"), SessionBounds.SESSION_TTL // 1000
    if message.integer("ID"):
        raise etcd_error(Code.UNIMPLEMENTED, "raftcoord chooses the ids of leases; omit ID")
    if seconds > longest:
        advice = "" if seconds > ETCD_MAX_TTL else f": raftcoord allows {longest} seconds"
        raise etcd_error(Code.OUT_OF_RANGE, f"too large lease TTL{advice}")
    ttl = max(seconds * 1000, SessionBounds.SESSION_TTL_MIN)
    command = OpenSession(min(ttl + ROUNDING, SessionBounds.SESSION_TTL))
    opened = await execute(context, request, command, SessionOpened)
    left = of_new_session(opened, context.machine, context.gateway.clock_lag())
    return {"header": header(context), "ID": str(opened.id), "TTL": str(left // 1000)}


async def keep_alive(context: AppContext, request: Request, message: Message) -> Body:
    """Renew a session. The response for one that has ended lacks `TTL`."""
    number = message.integer("ID")
    (left,) = (await execute(context, request, KeepAlive((number,)), KeptAlive)).expires_in
    ttl = {} if left is None else {"TTL": str(left // 1000)}
    return {"result": {**_about(context, number), **ttl}}


async def revoke(context: AppContext, request: Request, message: Message) -> Body:
    """Close a session."""
    number = message.integer("ID")
    await execute(context, request, CloseSession(number), SessionClosed)
    return {"header": header(context)}


async def time_to_live(context: AppContext, request: Request, message: Message) -> Body:
    """Get a session's remaining time and, on request, its keys."""
    number, lists_keys = message.integer("ID"), message.flag("keys")
    await context.gateway.read(lambda: None)
    if lists_keys:
        await request.next_turn()
    machine, body = context.machine, _about(context, number)
    session = machine.sessions.live(number)
    if session is None:
        return body | {"TTL": "-1"}
    keys = machine.key_store.held_by(number) if lists_keys else []
    if session.identity not in ("", request.caller.identity):
        _require(context, request, [_READ_SESSIONS])
    try:
        _require(context, request, [key_need("read", key) for key in keys])
    except Forbidden:  # its message would name the key
        raise Forbidden("the lease has a key that you may not read", reason="no-rule") from None
    if left := int(seconds_left(context, machine.sessions.expires_in(session))):
        body["TTL"] = str(left)
    body["grantedTTL"] = str(session.ttl // 1000)
    return body | ({"keys": keys} if keys else {})


async def list_leases(context: AppContext, request: Request, message: Message) -> Body:
    """List the ids of all sessions."""
    await context.gateway.read(lambda: _require(context, request, [_READ_SESSIONS]))
    listed = await context.pacer.run(_encoded_ids(context.machine, encoding_of(request)))
    return {"header": header(context), **({"leases": listed} if listed else {})}


def _encoded_ids(machine: Machine, encoding: Encoding) -> Incremental[list[Any]]:
    parts: list[Any] = []
    after = None
    while sessions := machine.sessions.page(after, LISTED_PER_YIELD):
        parts += [encoding.part("Lease", {"ID": str(session.id)}) for session in sessions]
        after = sessions[-1].id
        yield
    return parts


def _about(context: AppContext, number: int) -> dict[str, Any]:
    return {"header": header(context), **({"ID": str(number)} if number else {})}


def _require(context: AppContext, request: Request, needs: list[Need]) -> None:
    access = context.machine.access
    if access.begun:
        context.auth.identify(access, request)
        for need in needs:
            access.require(request.caller.identity, need)
