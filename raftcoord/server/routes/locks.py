"""/v1/locks: exclusive locks, shared locks and semaphores, granted first in, first out."""

from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any, Literal, TypeVar

import msgspec
from msgspec import Struct

from raftcoord.commands import (
    AcquireCancelled,
    AcquireLock,
    CancelWait,
    ForceRelease,
    ForceReleased,
    Granted,
    Refreshed,
    RefreshLock,
    Released,
    ReleaseLock,
    bounds,
)
from raftcoord.errors import Malformed, RaftcoordError
from raftcoord.machine.locks.grants import HolderView
from raftcoord.machine.locks.locks import LockView
from raftcoord.machine.locks.queue import Holder
from raftcoord.server.api import fields
from raftcoord.server.api.encoded import Encoded
from raftcoord.server.api.request import Body, Request, parse_int
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Handler, Route
from raftcoord.server.context import (
    LIST_PARAMS,
    MAX_REVISION,
    READ_PARAMS,
    AppContext,
    list_by_name,
    read,
    seconds,
    seconds_left,
    submit,
    to_response,
)
from raftcoord.server.schemas import locks as schemas
from raftcoord.steps import Steps

_B = TypeVar("_B")

FEW_HOLDERS = 8
SMALL_META = 128
HOLDER_BYTES = 256
"""Bytes of a page that each further holder of a lock counts for, besides its own."""

_TTL = "seconds, 0.001 to 86400"
_SESSION = "the id of a session"
_TOKEN = "the token of the grant"
_DELAY = "seconds, 0, or 0.001 to 3600"
_LIMIT = f"1 to {bounds.SEMAPHORE}, the permits of a semaphore"
_PERMITS = "1 to limit"


class _Acquire(Struct, forbid_unknown_fields=True, gc=False):
    owner: str
    session: fields.Id | None = None
    ttl: float | None = None
    wait: float = 0
    meta: dict[str, Any] | None = None
    mode: Literal["exclusive", "shared"] = "exclusive"
    permits: int | None = None
    limit: int | None = None
    delay: float = 0
    hold_at_least: float = 0
    max_hold: float | None = None
    reentrant: bool = False


class _Release(Struct, forbid_unknown_fields=True, gc=False):
    owner: str
    token: fields.Id
    session: fields.Id | None = None


class _Refresh(Struct, forbid_unknown_fields=True, gc=False):
    owner: str
    token: fields.Id
    session: fields.Id | None = None
    ttl: float | None = None


class _Cancel(Struct, forbid_unknown_fields=True, gc=False):
    owner: str
    session: fields.Id | None = None


class _Check(Struct, forbid_unknown_fields=True, gc=False):
    token: fields.Id


ALLOWED = {
    "owner": fields.NAME_ALLOWED,
    "session": _SESSION,
    "ttl": _TTL,
    "wait": "seconds, 0, or 0.001 to 3600",
    "meta": "a JSON object of at most 4096 bytes",
    "mode": "exclusive or shared",
    "permits": _PERMITS,
    "limit": _LIMIT,
    "delay": _DELAY,
    "hold_at_least": _DELAY,
    "max_hold": _TTL,
    "reentrant": "true or false",
}
"""Allowed values of the fields of an acquire."""

_ACQUIRE = Body(_Acquire, ALLOWED)
_RELEASE = Body(_Release, {"owner": fields.NAME_ALLOWED, "token": _TOKEN, "session": _SESSION})
_REFRESH = Body(
    _Refresh, {"owner": fields.NAME_ALLOWED, "token": _TOKEN, "session": _SESSION, "ttl": _TTL}
)
_CANCEL = Body(_Cancel, {"owner": fields.NAME_ALLOWED, "session": _SESSION})
_CHECK = Body(_Check, {"token": _TOKEN})


class Operation(Struct, frozen=True):
    """Definition of a lock write, shared by its handler and by `http.dispatch.DirectRequest`.

    Attributes:
        body: decoder of the request body.
        command: builds the command from the lock name and the decoded body.
        render: builds the response body from the state machine's reply.
        handler: the route's handler.
        plain: builds the command from the lock name, the raw body and whether that is MessagePack.
            Returns None unless the body is valid and has only the most common fields.
        reply: type of the state machine's reply on success.
    """

    body: Body[Any]
    command: Callable[[str, Any], Any]
    render: Callable[[Any], Any]
    handler: Handler
    plain: Callable[[str, bytes, bool], Any]
    reply: type


class _PlainAcquire(Struct, forbid_unknown_fields=True, gc=False):
    """Body of nearly all acquires. Reading it takes a fifth of the time of `_Acquire`."""

    owner: str
    session: fields.Id | None = None
    ttl: float | None = None
    wait: float = 0


def _decoders(body: type[_B]) -> tuple[Callable[[bytes], _B], Callable[[bytes], _B]]:
    """Return the JSON decoder and the MessagePack decoder of a body."""
    return msgspec.json.Decoder(body).decode, msgspec.msgpack.Decoder(body).decode


_decode_acquire = _decoders(_PlainAcquire)
_decode_release = _decoders(_Release)
_decode_refresh = _decoders(_Refresh)


def _plain_acquire(name: str, data: bytes, msgpack: bool) -> AcquireLock | None:
    try:
        body = _decode_acquire[msgpack](data)
        ttl = None if body.ttl is None else _cached_ttl(body.ttl)
        if not body.owner.isascii() or (ttl is None and body.session is None):
            return None
        wait = _cached_wait(body.wait) if body.wait else 0
        return AcquireLock(name, fields.name("owner", body.owner), body.session, ttl, wait)
    except (ValueError, RaftcoordError):
        return None


def _plain_release(name: str, data: bytes, msgpack: bool) -> ReleaseLock | None:
    try:
        body = _decode_release[msgpack](data)
        return _release_command(name, body) if body.owner.isascii() else None
    except (ValueError, RaftcoordError):
        return None


def _plain_refresh(name: str, data: bytes, msgpack: bool) -> RefreshLock | None:
    try:
        body = _decode_refresh[msgpack](data)
        return _refresh_command(name, body) if body.owner.isascii() else None
    except (ValueError, RaftcoordError):
        return None


@lru_cache(maxsize=1_024)
def _cached_wait(value: float) -> int:
    return fields.milliseconds("wait", value, 0, bounds.WAIT)


@lru_cache(maxsize=1_024)
def _cached_ttl(value: float) -> int:
    return fields.milliseconds("ttl", value, 1, bounds.LOCK_TTL)


async def acquire(context: AppContext, request: Request) -> Response:
    """Acquire a lock or semaphore permits, optionally waiting in the queue."""
    command = await _command(ACQUIRE, request)
    return to_response(await submit(context, request, command), ACQUIRE.render)


async def release(context: AppContext, request: Request) -> Response:
    """Release a lock."""
    command = await _command(RELEASE, request)
    return to_response(await submit(context, request, command), RELEASE.render)


async def _command(operation: Operation, request: Request) -> Any:
    request.query()
    name = fields.name("name", request.names[0])
    return operation.command(name, await request.body(operation.body))


def _acquire_command(name: str, body: _Acquire) -> AcquireLock:
    if body.session is None and body.ttl is None:
        raise Malformed("ttl is required without a session", field="ttl", allowed=_TTL)
    return AcquireLock(
        name,
        fields.name("owner", body.owner),
        body.session,
        _ttl(body.ttl),
        fields.milliseconds("wait", body.wait, 0, bounds.WAIT),
        fields.meta(body.meta),
        body.mode,
        *_permits(body),
        fields.milliseconds("delay", body.delay, 0, bounds.LOCK_DELAY),
        fields.milliseconds("hold_at_least", body.hold_at_least, 0, bounds.LOCK_DELAY),
        None if body.max_hold is None else _max_hold(body.max_hold),
        body.reentrant,
    )


def _max_hold(value: float) -> int:
    return fields.milliseconds("max_hold", value, 1, bounds.LOCK_TTL)


def _permits(body: _Acquire) -> tuple[int | None, int | None]:
    """Return a semaphore's permits and limit, or (None, None) for a lock."""
    if body.limit is None:
        if body.permits is not None:
            raise Malformed("limit is required with permits", field="limit", allowed=_LIMIT)
        return None, None
    if body.mode != "exclusive":
        allowed = "omit it if limit is set"
        raise Malformed("a semaphore cannot have the mode shared", field="mode", allowed=allowed)
    fields.number("limit", body.limit, 1, bounds.SEMAPHORE)
    permits = 1 if body.permits is None else body.permits
    fields.number("permits", permits, 1, body.limit)
    return permits, body.limit


def _release_command(name: str, body: _Release) -> ReleaseLock:
    return ReleaseLock(name, fields.name("owner", body.owner), body.token, body.session)


async def refresh(context: AppContext, request: Request) -> Response:
    """Renew the lease of a lock."""
    command = await _command(REFRESH, request)
    return to_response(await submit(context, request, command), REFRESH.render)


def _refresh_command(name: str, body: _Refresh) -> RefreshLock:
    owner = fields.name("owner", body.owner)
    return RefreshLock(name, owner, body.token, body.session, _ttl(body.ttl))


async def cancel(context: AppContext, request: Request) -> Response:
    """Remove a waiter from the queue of a lock."""
    request.query()
    name = fields.name("name", request.names[0])
    body = await request.body(_CANCEL)
    command = CancelWait(name, fields.name("owner", body.owner), body.session)
    return to_response(await submit(context, request, command), _cancelled)


async def force_release(context: AppContext, request: Request) -> Response:
    """Release a lock by force."""
    params = request.query("token")
    name = fields.name("name", request.names[0])
    command = ForceRelease(name, parse_int(params, "token", None, 1, MAX_REVISION))
    return to_response(await submit(context, request, command), _forced)


async def check(context: AppContext, request: Request) -> Response:
    """Check whether a token still holds a lock."""
    params = request.query(*READ_PARAMS)
    name = fields.name("name", request.names[0])
    body = await request.body(_CHECK)

    def query() -> dict[str, Any]:
        holder = context.machine.locks.check(name, body.token)
        payload: dict[str, Any] = {"name": name, "token": body.token, "holds": holder is not None}
        if holder is not None:
            payload["holder"] = _holder(context, holder)
        return payload

    result = await read(context, params, query)
    return Response(result.value, result.revision, headers=result.headers)


async def get_lock(context: AppContext, request: Request) -> Response:
    """Get the holders and waiters of a lock."""
    params = request.query(*READ_PARAMS)
    name = fields.name("name", request.names[0])
    result = await read(context, params, lambda: short_view(context, name))
    if result.value is not None:
        return Response(result.value, result.revision, headers=result.headers)
    await request.next_turn()  # see `read_paced`
    lock, revision = context.gateway.reads.stale(
        lambda: view(context, context.machine.locks.get(name, packed_meta=True))
    )
    await context.pacer.run(_unpack_meta(lock["holders"]))
    return Response(lock, revision, headers=result.headers)


def short_view(context: AppContext, name: str) -> schemas.Lock | None:
    """Build the response body for a read of a lock; None if it has many holders."""
    lock = context.machine.locks.get(name, FEW_HOLDERS + 1)
    return view(context, lock) if len(lock.holders) <= FEW_HOLDERS else None


def _unpack_meta(holders: list[Any]) -> Steps[None]:
    """Decode each holder's `meta`. A large one is encoded again, to spare the garbage collector."""
    for holder in holders:
        packed = holder.pop("meta")
        meta = msgspec.msgpack.decode(packed)
        if meta is not None:
            holder["meta"] = meta if len(packed) <= SMALL_META else Encoded(meta)
        yield


async def list_locks(context: AppContext, request: Request) -> Response:
    """List locks."""

    def rows(prefix: str, after: str | None, limit: int) -> Iterator[LockView]:
        return context.machine.locks.scan(prefix, after)

    def surcharge(lock: LockView) -> int:
        return HOLDER_BYTES * len(lock.holders[1:])

    return await list_by_name(context, request, "locks", rows, view, surcharge)


def _ttl(value: float | None) -> int | None:
    return None if value is None else fields.milliseconds("ttl", value, 1, bounds.LOCK_TTL)


def owner_of(holder: Granted | Holder) -> schemas.Owner:
    """Return the name and session of a holder or waiter."""
    if holder.session is None:
        return {"owner": holder.owner}
    return {"owner": holder.owner, "session": holder.session}


def _granted(reply: Granted) -> schemas.Granted:
    payload: schemas.Granted = {
        "name": reply.name,
        "token": reply.token,
        "holder": owner_of(reply),
        "expires_in": seconds(reply.expires_in),
    }
    if reply.count is not None:
        payload["count"] = reply.count
    return payload


def _released(reply: Released) -> schemas.Released:
    payload: schemas.Released = {"name": reply.name, "token": reply.token}
    if reply.count is not None:
        payload["count"] = reply.count
    return payload


def _cancelled(reply: AcquireCancelled) -> schemas.Cancelled:
    return {"name": reply.name, "cancelled": reply.was == "waiting"}


def _forced(reply: ForceReleased) -> schemas.ForceReleased:
    return {"name": reply.name, "tokens": reply.tokens, "more": reply.more}


def _refreshed(reply: Refreshed) -> schemas.Refreshed:
    return {"name": reply.name, "token": reply.token, "expires_in": seconds(reply.expires_in)}


def view(context: AppContext, lock: LockView) -> schemas.Lock:
    """Build the response body for a read of a lock."""
    holders = [_holder(context, holder) for holder in lock.holders]
    view: schemas.Lock = {"name": lock.name, "holders": holders, "queue": lock.queue}
    if lock.waiters:
        view["waiters"] = [owner_of(waiter) for waiter in lock.waiters]
    if lock.taken is not None:
        view["taken"] = lock.taken
    if lock.limit is not None:
        view["limit"] = lock.limit
    if lock.opens_in is not None:
        view["opens_in"] = seconds_left(context, lock.opens_in)
    return view


def _holder(context: AppContext, holder: HolderView) -> schemas.Holder:
    view: schemas.Holder = {
        "owner": holder.owner,
        "token": holder.token,
        "mode": holder.mode,
        "expires_in": seconds_left(context, holder.expires_in),
        "held_for": seconds(holder.held_for + context.gateway.clock_lag()),
    }
    if holder.permits is not None:
        view["permits"] = holder.permits
    if holder.session is not None:
        view["session"] = holder.session
    if holder.meta is not None:
        view["meta"] = holder.meta
    return view


ACQUIRE = Operation(_ACQUIRE, _acquire_command, _granted, acquire, _plain_acquire, Granted)
RELEASE = Operation(_RELEASE, _release_command, _released, release, _plain_release, Released)
REFRESH = Operation(_REFRESH, _refresh_command, _refreshed, refresh, _plain_refresh, Refreshed)
OPERATIONS = {"acquire": ACQUIRE, "release": RELEASE, "refresh": REFRESH}
"""The most frequent writes, by the last segment of their path."""

ROUTES = (
    Route("GET", "/v1/locks", list_locks, schemas.Locks, query=LIST_PARAMS),
    Route("GET", "/v1/locks/{name}", get_lock, schemas.Lock, query=READ_PARAMS),
    Route("POST", "/v1/locks/{name}/acquire", acquire, schemas.Granted, _ACQUIRE),
    Route("POST", "/v1/locks/{name}/release", release, schemas.Released, _RELEASE),
    Route("POST", "/v1/locks/{name}/refresh", refresh, schemas.Refreshed, _REFRESH),
    Route("POST", "/v1/locks/{name}/check", check, schemas.Checked, _CHECK, query=READ_PARAMS),
    Route("POST", "/v1/locks/{name}/cancel", cancel, schemas.Cancelled, _CANCEL),
    Route("DELETE", "/v1/locks/{name}", force_release, schemas.ForceReleased, query=("token",)),
)
