"""/v1/locks: exclusive locks, shared locks and semaphores, granted first in, first out."""

from collections.abc import Callable, Iterator
from typing import Annotated, Any, Literal

import msgspec

from raftcoord.commands import (
    AcquireCancelled,
    AcquireLock,
    AllGranted,
    CancelWait,
    ForceRelease,
    ForceReleased,
    Granted,
    LockBounds,
    Refreshed,
    RefreshLock,
    Released,
    ReleaseLock,
    transaction_need,
)
from raftcoord.errors import Malformed
from raftcoord.machine.locks.grants import HolderView
from raftcoord.machine.locks.locks import LockView
from raftcoord.machine.locks.queue import Holder
from raftcoord.server.context import (
    AppContext,
    ListQuery,
    ReadQuery,
    list_by_name,
    read,
    seconds,
    seconds_left,
)
from raftcoord.server.handling import queries
from raftcoord.server.handling.encoded import Encoded
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.routes import declare
from raftcoord.server.runs.names import FORGETTING, is_saga_prefix
from raftcoord.server.schemas import locks as schemas
from raftcoord.shared import results
from raftcoord.shared.incremental import Incremental, finish
from raftcoord.shared.saga_keys import MARKER
from raftcoord.validation import fields
from raftcoord.validation.bodies import Fields
from raftcoord.validation.fields import Allowed, Milliseconds
from raftcoord.validation.meanings import means

FEW_HOLDERS = 8
SMALL_META = 128
HOLDER_BYTES = 256
"""Bytes of a page that each further holder of a lock counts for, besides its own."""

_TTL = fields.seconds(1, LockBounds.LOCK_TTL)
_LIMIT = f"1 to {LockBounds.SEMAPHORE}, the permits of a semaphore"

_Lease = Annotated[Milliseconds | None, _TTL]
_Closed = Annotated[Milliseconds, fields.seconds(0, LockBounds.LOCK_DELAY)]
Owner = Annotated[
    fields.Name,
    means("your name for the thread or task. With `session`, it identifies the holder."),
]
Session = Annotated[
    fields.Session,
    means("the holder's session, whose end also ends its grants and waits. Default: none."),
]
Ttl = Annotated[
    _Lease,
    means("seconds that the grant lasts unless it is refreshed. Required without a session."),
]
NewTtl = Annotated[_Lease, means("seconds that the grant lasts from now. Default: its last `ttl`.")]
MaxHold = Annotated[
    _Lease, means("seconds after which the grant ends despite renewals. Default: no limit.")
]
Wait = Annotated[
    Milliseconds,
    fields.seconds(0, LockBounds.WAIT),
    means("seconds to wait in the queue, first in, first out. With 0, fail at once if it is held."),
]
Delay = Annotated[
    _Closed,
    means(
        "seconds that the lock stays unavailable if its lease or session ends without a release."
    ),
]
HoldAtLeast = Annotated[
    _Closed, means("seconds after the grant that the lock stays unavailable, even if released.")
]
Mode = Annotated[
    Literal["exclusive", "shared"],
    Allowed("exclusive or shared"),
    means("whether the holder is the only one, or may share the lock with other shared holders."),
]
_Token = Annotated[
    fields.Id,
    Allowed("the token of the grant"),
    means("the fencing token that the acquire returned."),
]


class _Acquire(Fields):
    """A request for a lock.

    Attributes:
        permits: the number of a semaphore's permits to take. Default: 1.
        limit: makes the lock a semaphore with this many permits. All its users must send the same
            number.
        reentrant: lets this holder acquire the lock again while it holds it. It must release it as
            often.
    """

    owner: Owner
    session: Session = None
    ttl: Ttl = None
    wait: Wait = 0
    meta: fields.Metadata = None
    mode: Mode = "exclusive"
    permits: Annotated[int | None, Allowed("1 to limit")] = None
    limit: Annotated[int | None, Allowed(_LIMIT)] = None
    delay: Delay = 0
    hold_at_least: HoldAtLeast = 0
    max_hold: MaxHold = None
    reentrant: Annotated[bool, Allowed("true or false")] = False


class _Release(Fields):
    owner: Owner
    token: _Token
    session: Session = None


class _Refresh(_Release):
    ttl: NewTtl = None


class Cancel(Fields):
    owner: Owner
    session: Session = None


class _Check(Fields):
    token: _Token


def acquire(context: AppContext, request: Request, body: _Acquire) -> AcquireLock:
    """Acquire a lock or semaphore permits, optionally waiting in the queue."""
    require_lease(body.session, body.ttl)
    if MARKER in request.names[0] and body.meta != FORGETTING:
        _reject_gated_run(context, request.caller.identity, request.names[0])
    return AcquireLock(
        name=request.names[0],
        owner=body.owner,
        session=body.session,
        ttl=body.ttl,
        wait=body.wait,
        meta=body.meta,
        mode=body.mode,
        permits=_permits(body),
        limit=body.limit,
        delay=body.delay,
        hold_at_least=body.hold_at_least,
        max_hold=body.max_hold,
        reentrant=body.reentrant,
    )


def _reject_gated_run(context: AppContext, identity: str, lock: str) -> None:
    """Keep a run with a gate from a worker of 0.8.0, which acquires a run if it may not claim.

    The error reveals the start of the run's key, so only a caller that may read the run gets it.
    No other caller can execute the run.
    """
    prefix, access = lock.rstrip("0123456789"), context.machine.access
    number = context.machine.runs.gated_run(prefix, lock) if is_saga_prefix(prefix) else 0
    if number and (not access.begun or access.allows(identity, transaction_need("read", number))):
        text = (
            f"{lock} belongs to a run of a Saga with db=, so it needs a claim: upgrade the worker"
        )
        raise Malformed(text, field="name", allowed="no lock of such a run")


def require_lease(session: int | None, ttl: int | None) -> None:
    """Raise Malformed if an acquire has neither a session nor a TTL."""
    if session is None and ttl is None:
        raise Malformed("ttl is required without a session", field="ttl", allowed=_TTL.text)


def _permits(body: _Acquire) -> int | None:
    """Return the permits that a semaphore is asked for, or None for a lock."""
    if body.limit is None:
        if body.permits is not None:
            raise Malformed("limit is required with permits", field="limit", allowed=_LIMIT)
        return None
    if body.mode != "exclusive":
        allowed = "omit it if limit is set"
        raise Malformed("a semaphore cannot have the mode shared", field="mode", allowed=allowed)
    fields.number("limit", body.limit, 1, LockBounds.SEMAPHORE)
    permits = 1 if body.permits is None else body.permits
    fields.number("permits", permits, 1, body.limit)
    return permits


def release(context: AppContext, request: Request, body: _Release) -> ReleaseLock:
    """Release a lock."""
    return ReleaseLock(request.names[0], body.owner, body.token, body.session)


def refresh(context: AppContext, request: Request, body: _Refresh) -> RefreshLock:
    """Renew the lease of a lock."""
    return RefreshLock(request.names[0], body.owner, body.token, body.session, body.ttl)


def cancel(context: AppContext, request: Request, body: Cancel) -> CancelWait:
    """Remove a waiter from the queue of a lock."""
    return CancelWait(request.names[0], body.owner, body.session)


class _Force(queries.Query):
    """The grant that a forced release ends.

    Attributes:
        token: revoke only the grant with this token. Default: all grants.
    """

    token: Annotated[int | None, queries.integer(1)] = None


def force_release(context: AppContext, request: Request, params: _Force) -> ForceRelease:
    """Release a lock by force."""
    return ForceRelease(request.names[0], params.token)


def check(context: AppContext, request: Request, body: _Check) -> Callable[[], dict[str, Any]]:
    """Check whether a token still holds a lock."""
    name = request.names[0]

    def query() -> dict[str, Any]:
        holder = context.machine.locks.check(name, body.token)
        payload: dict[str, Any] = {"name": name, "token": body.token, "holds": holder is not None}
        if holder is not None:
            payload["holder"] = _holder(context, holder)
        return payload

    return query


async def get_lock(context: AppContext, request: Request, params: ReadQuery) -> Response:
    """Get the holders and waiters of a lock."""
    name = request.names[0]
    result = await read(context, params, lambda: _short_view(context, name))
    if result.value is not None:
        return result
    await request.next_turn()  # see `read_paced`
    lock, revision = context.gateway.reads.stale(
        lambda: view(context, context.machine.locks.get(name, packed_meta=True))
    )
    await context.pacer.run(_unpack_meta(lock["holders"]))
    return Response(lock, revision, headers=result.headers)


def _short_view(context: AppContext, name: str) -> results.LockState | None:
    """Build the response body for a read of a lock; None if it has many holders."""
    lock = context.machine.locks.get(name, FEW_HOLDERS + 1)
    return view(context, lock) if len(lock.holders) <= FEW_HOLDERS else None


def _unpack_meta(holders: list[Any]) -> Incremental[None]:
    """Decode each holder's `meta`. A large one is encoded again, to spare the garbage collector."""
    for holder in holders:
        packed = holder.pop("meta")
        meta = msgspec.msgpack.decode(packed)
        if meta is not None:
            holder["meta"] = meta if len(packed) <= SMALL_META else Encoded(meta)
        yield


@declare.lists("locks")
async def list_locks(context: AppContext, request: Request, params: ListQuery) -> Response:
    """List locks."""

    def rows(prefix: str, after: str | None, limit: int) -> Iterator[LockView]:
        return context.machine.locks.scan(prefix, after, packed_meta=True)

    def entry(context: AppContext, lock: LockView) -> results.LockState:
        shown = view(context, lock)
        finish(_unpack_meta(shown["holders"]))
        return shown

    def surcharge(lock: LockView) -> int:
        return HOLDER_BYTES * len(lock.holders[1:])

    return await list_by_name(
        context, request, params, collection="locks", rows=rows, view=entry, surcharge=surcharge
    )


def owner_of(holder: Granted | AllGranted | Holder) -> results.Owner:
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


def view(context: AppContext, lock: LockView) -> results.LockState:
    """Build the response body for a read of a lock."""
    holders = [_holder(context, holder) for holder in lock.holders]
    view: results.LockState = {"name": lock.name, "holders": holders, "queue": lock.queue}
    if lock.waiters:
        view["waiters"] = [owner_of(waiter) for waiter in lock.waiters]
    if lock.taken is not None:
        view["taken"] = lock.taken
    if lock.limit is not None:
        view["limit"] = lock.limit
    if lock.opens_in is not None:
        view["opens_in"] = seconds_left(context, lock.opens_in)
    return view


def _holder(context: AppContext, holder: HolderView) -> results.Holder:
    view: results.Holder = {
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


_LOCK = "/v1/locks/{name}"

of_locks = declare.collection("locks", name="The name of the lock. It needs no setup.")

ROUTES = of_locks(
    declare.route("GET", "/v1/locks", list_locks, schemas.Locks),
    declare.route("GET", _LOCK, get_lock, results.LockState),
    declare.write("POST", f"{_LOCK}/acquire", acquire, schemas.Granted, _granted),
    declare.write("POST", f"{_LOCK}/release", release, schemas.Released, _released),
    declare.write("POST", f"{_LOCK}/refresh", refresh, schemas.Refreshed, _refreshed),
    declare.query("POST", f"{_LOCK}/check", check, schemas.Checked),
    declare.write("POST", f"{_LOCK}/cancel", cancel, schemas.Cancelled, _cancelled),
    declare.write("DELETE", _LOCK, force_release, schemas.ForceReleased, _forced),
)
