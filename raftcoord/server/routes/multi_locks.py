"""/v1/locks:acquire and /v1/locks:release: several locks at once, all or none."""

from typing import Any, ClassVar, Literal

from msgspec import Struct

from raftcoord.commands import (
    AcquireLock,
    AcquireLocks,
    AllGranted,
    AllReleased,
    ReleaseLocks,
    bounds,
)
from raftcoord.errors import Malformed
from raftcoord.server.api import fields
from raftcoord.server.api.request import Body, Request
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import AppContext, seconds, submit, to_response
from raftcoord.server.routes import locks
from raftcoord.server.schemas import locks as schemas

_NAMES = f"1 to {bounds.LOCKS_AT_ONCE} different names"
_TOKENS = f"1 to {bounds.LOCKS_AT_ONCE} names with the tokens of their grants"


class _Acquire(Struct, forbid_unknown_fields=True, gc=False):
    names: list[str]
    owner: str
    session: fields.Id | None = None
    ttl: float | None = None
    wait: float = 0
    meta: dict[str, Any] | None = None
    mode: Literal["exclusive", "shared"] = "exclusive"
    delay: float = 0
    hold_at_least: float = 0
    max_hold: float | None = None
    permits: ClassVar[None] = None
    limit: ClassVar[None] = None
    reentrant: ClassVar[bool] = False


class _Release(Struct, forbid_unknown_fields=True, gc=False):
    tokens: dict[str, fields.Id]
    owner: str
    session: fields.Id | None = None


_ACQUIRE = Body(_Acquire, {**locks.ALLOWED, "names": _NAMES})
_RELEASE = Body(_Release, {**locks.ALLOWED, "tokens": _TOKENS})


async def acquire(context: AppContext, request: Request) -> Response:
    """Acquire several locks atomically."""
    request.query()
    body = await request.body(_ACQUIRE)
    _check_count("names", len(body.names), len(set(body.names)), _NAMES)
    names = tuple([fields.name("names", name) for name in body.names])
    one: AcquireLock = locks.ACQUIRE.command(names[0], body)
    command = AcquireLocks(
        names,
        one.owner,
        one.session,
        one.ttl,
        one.wait,
        one.meta,
        one.mode,
        one.delay,
        one.hold_at_least,
        one.max_hold,
    )
    return to_response(await submit(context, request, command), _granted)


async def release(context: AppContext, request: Request) -> Response:
    """Release several locks atomically."""
    request.query()
    body = await request.body(_RELEASE)
    _check_count("tokens", len(body.tokens), len(body.tokens), _TOKENS)
    tokens = {fields.name("tokens", name): token for name, token in body.tokens.items()}
    command = ReleaseLocks(tokens, fields.name("owner", body.owner), body.session)
    return to_response(await submit(context, request, command), _released)


def _check_count(field: str, count: int, different: int, allowed: str) -> None:
    if not 0 < count <= bounds.LOCKS_AT_ONCE or different < count:
        text = f"{field} has {count} entries, {different} different ones; allowed: {allowed}"
        raise Malformed(text, field=field, limit=bounds.LOCKS_AT_ONCE, allowed=allowed)


def _granted(reply: AllGranted) -> schemas.AllGranted:
    holder: schemas.Owner = {"owner": reply.owner}
    if reply.session is not None:
        holder["session"] = reply.session
    return {"tokens": reply.tokens, "holder": holder, "expires_in": seconds(reply.expires_in)}


def _released(reply: AllReleased) -> schemas.AllReleased:
    return {"tokens": reply.tokens}


ROUTES = (
    Route("POST", "/v1/locks:acquire", acquire, schemas.AllGranted, _ACQUIRE, id_prefix="bundles"),
    Route("POST", "/v1/locks:release", release, schemas.AllReleased, _RELEASE, id_prefix="bundles"),
)
