"""/v1/locks:acquire and /v1/locks:release: several locks at once, all or none."""

from typing import Annotated

from raftcoord.commands import (
    AcquireLocks,
    AllGranted,
    AllReleased,
    LockBounds,
    ReleaseLocks,
)
from raftcoord.errors import Malformed
from raftcoord.server.context import AppContext, seconds
from raftcoord.server.handling.request import Request
from raftcoord.server.routes import declare, locks
from raftcoord.server.schemas import locks as schemas
from raftcoord.validation import fields
from raftcoord.validation.bodies import Fields
from raftcoord.validation.fields import Allowed

_NAMES = f"1 to {LockBounds.LOCKS_AT_ONCE} different names"
_TOKENS = f"1 to {LockBounds.LOCKS_AT_ONCE} names with the tokens of their grants"


class _Acquire(Fields):
    """A request for several locks, all or none.

    Attributes:
        names: the locks to acquire. Each gets its own token.
    """

    names: Annotated[list[str], Allowed(_NAMES)]
    owner: locks.Owner
    session: locks.Session = None
    ttl: locks.Ttl = None
    wait: locks.Wait = 0
    meta: fields.Metadata = None
    mode: locks.Mode = "exclusive"
    delay: locks.Delay = 0
    hold_at_least: locks.HoldAtLeast = 0
    max_hold: locks.MaxHold = None


class _Release(Fields):
    """A release of several locks, all or none.

    Attributes:
        tokens: the fencing token of each lock, by name, as the acquire returned them.
    """

    tokens: Annotated[dict[str, fields.Id], Allowed(_TOKENS)]
    owner: locks.Owner
    session: locks.Session = None


def acquire(context: AppContext, request: Request, body: _Acquire) -> AcquireLocks:
    """Acquire several locks atomically."""
    _check_count("names", len(body.names), len(set(body.names)), _NAMES)
    names = tuple([fields.name("names", name) for name in body.names])
    locks.require_lease(body.session, body.ttl)
    return AcquireLocks(
        names=names,
        owner=body.owner,
        session=body.session,
        ttl=body.ttl,
        wait=body.wait,
        meta=body.meta,
        mode=body.mode,
        delay=body.delay,
        hold_at_least=body.hold_at_least,
        max_hold=body.max_hold,
    )


def release(context: AppContext, request: Request, body: _Release) -> ReleaseLocks:
    """Release several locks atomically."""
    _check_count("tokens", len(body.tokens), len(body.tokens), _TOKENS)
    tokens = {fields.name("tokens", name): token for name, token in body.tokens.items()}
    return ReleaseLocks(tokens, body.owner, body.session)


def _check_count(field: str, count: int, different: int, allowed: str) -> None:
    if not 0 < count <= LockBounds.LOCKS_AT_ONCE or different < count:
        text = f"{field} has {count} entries, {different} different ones; allowed: {allowed}"
        raise Malformed(text, field=field, limit=LockBounds.LOCKS_AT_ONCE, allowed=allowed)


def _granted(reply: AllGranted) -> schemas.AllGranted:
    holder = locks.owner_of(reply)
    return {"tokens": reply.tokens, "holder": holder, "expires_in": seconds(reply.expires_in)}


def _released(reply: AllReleased) -> schemas.AllReleased:
    return {"tokens": reply.tokens}


ROUTES = locks.of_locks(
    declare.write(
        "POST", "/v1/locks:acquire", acquire, schemas.AllGranted, _granted, id_prefix="bundles"
    ),
    declare.write(
        "POST", "/v1/locks:release", release, schemas.AllReleased, _released, id_prefix="bundles"
    ),
)
