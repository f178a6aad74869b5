"""/v1/rings/{name}/lookup, /ranges, /plan and /shares: queries about the ownership of keys.

The state machine returns these queries as steps over one version of the ring. The pacer runs them,
so a ring of 100,000 points does not delay other requests.
"""

from bisect import bisect_right
from operator import itemgetter
from typing import Annotated, Any, Final

from msgspec import Meta

from raftcoord.commands import bounds
from raftcoord.errors import Malformed
from raftcoord.machine.rings.ranges import Ranges
from raftcoord.machine.rings.records import Found, Owned, Plan, Whole
from raftcoord.server.context import (
    MAX_PAGE_SIZE,
    MAX_REVISION,
    READ_PARAMS,
    AppContext,
    read,
    read_paced,
)
from raftcoord.server.handling import fields
from raftcoord.server.handling.bodies import Body, Fields
from raftcoord.server.handling.fields import Allowed
from raftcoord.server.handling.request import Request, parse_int
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.route import Route
from raftcoord.server.routes import ring_handoffs
from raftcoord.server.schemas import rings as schemas
from raftcoord.steps import Steps

LOOKUP_KEYS = 10_000
DEFAULT_BALANCE = 1.25
MAX_BALANCE = 100
ADVICE: Final = "advice"
"""State of a key in a ring without handoff: its ownership is not exclusive."""
SETTLED: Final = "settled"
MOVING: Final = "moving"
OWNED, MOVED = ("token", "settled"), ("from", "to")
"""Additional fields of an owned range (only with handoff) and of a moved range."""
SAMPLES = 720
"""Positions sampled for a drawing of the ring: two per degree."""


class _Lookup(Fields):
    """A lookup of several keys.

    Attributes:
        keys: the keys to look up, all in the same version of the ring.
        n: the number of members to return for each key. Default: the ring's `replicas`.
        loads: the present load of each member, in keys. Each key then goes to the first member that
            is below `balance` times its fair share.
        balance: the factor by which a member's load may exceed its fair share. Default: 1.25 with
            `loads`; without both, loads are not balanced.
    """

    keys: Annotated[list[str], Allowed(f"a list of at most {LOOKUP_KEYS} strings")]
    n: Annotated[int | None, fields.count(bounds.MEMBERS)] = None
    loads: Annotated[
        dict[str, Annotated[int, Meta(ge=0, le=1 << 53)]] | None,
        Allowed("an object: member → a whole number, 0 or more"),
    ] = None
    balance: Annotated[float | None, fields.between(1, MAX_BALANCE)] = None


_LOOKUP = Body(_Lookup)


async def look_up(context: AppContext, request: Request) -> Response:
    """Look up the members responsible for a key.

    Query:
        key: the key to look up; any text.
        n: the number of members to return. Default: the ring's `replicas`.
    """
    params = request.query("key", "n", *READ_PARAMS)
    name = fields.name("name", request.names[0])
    if "key" not in params:
        raise Malformed("key is missing", field="key", allowed="any text")
    count = parse_int(params, "n", None, 1, bounds.MEMBERS)
    result = await read(
        context, params, lambda: context.machine.rings.find(name, (params["key"],), count)
    )
    (place,) = await context.pacer.run(result.value)
    view = {"members": list(place.members), "version": place.version, "state": _state(place)}
    return Response(view | _server(place), result.revision, headers=result.headers)


async def look_up_many(context: AppContext, request: Request) -> Response:
    """Look up the members responsible for many keys, optionally balancing their load."""
    params = request.query(*READ_PARAMS)
    name = fields.name("name", request.names[0])
    body = await request.body(_LOOKUP)
    fields.number("keys", len(body.keys), 1, LOOKUP_KEYS)
    if body.loads is not None or body.balance is not None:
        return await _spread(context, request, params, name, body)
    keys = tuple(dict.fromkeys(body.keys))
    result = await read_paced(
        context, request, params, lambda: context.machine.rings.find(name, keys, body.n)
    )
    places = await context.pacer.run(result.value)
    view = _many(dict(zip(keys, places, strict=True)))
    return Response(view, result.revision, headers=result.headers)


async def _spread(
    context: AppContext, request: Request, params: dict[str, str], name: str, body: _Lookup
) -> Response:
    """Assign each key to one member that has spare capacity."""
    balance = DEFAULT_BALANCE if body.balance is None else body.balance
    if body.n not in (None, 1):
        raise Malformed("n must be 1 when balancing by load", field="n", allowed="1")
    keys, loads = dict.fromkeys(body.keys), body.loads or {}
    result = await read_paced(
        context, request, params, lambda: context.machine.rings.spread(name, keys, loads, balance)
    )
    placing, version = result.value
    placed = await context.pacer.run(placing)
    members = {key: [] if member is None else [member] for key, member in placed.items()}
    view = {"members": members, "version": version, "state": ADVICE}
    return Response(view, result.revision, headers=result.headers)


def _state(place: Found) -> schemas.State:
    if place.moving:
        return MOVING
    return ADVICE if place.token is None else SETTLED


def _server(place: Found) -> schemas.Server:
    """Return the token and session that may serve a key; empty without handoff or such a member."""
    return {} if place.token is None else {"token": place.token, "session": place.session}


def _many(places: dict[str, Found]) -> schemas.Places:
    states = dict.fromkeys(map(_state, places.values()))
    view: schemas.Places = {
        "members": {key: list(place.members) for key, place in places.items()},
        "version": next(iter(places.values())).version,
        "state": MOVING if MOVING in states else next(iter(states)),
    }
    if view["state"] != ADVICE:
        served = {key: _server(place) for key, place in places.items()}
        view["settled"] = {key: server for key, server in served.items() if server}
    return view


async def member_ranges(context: AppContext, request: Request) -> Response:
    """List the ranges of a ring that a member owns.

    Query:
        member: the id of the member.
        limit: the most ranges in one page. Default: 1,000.
    """
    params = request.query("member", "limit", "after", *READ_PARAMS)
    name, member = (
        fields.name("name", request.names[0]),
        fields.name("member", _required(params, "member")),
    )
    limit = _limit(params)
    result = await read_paced(
        context, request, params, lambda: context.machine.rings.owned(name, member)
    )
    owned: Owned = result.value
    ranges = await context.pacer.run(owned.ranges)
    view = {
        "member": member,
        "version": owned.version,
        **_page(ranges, owned.digits, limit, params, OWNED),
    }
    return Response(view, result.revision, headers=result.headers)


async def plan(context: AppContext, request: Request) -> Response:
    """List the ranges that change owner between two versions of a ring.

    Query:
        from: the version before the change, of the last 128.
        to: the version after the change. Default: the current one.
        limit: the most ranges in one page. Default: 1,000.
    """
    params = request.query("from", "to", "limit", "after", *READ_PARAMS)
    name = fields.name("name", request.names[0])
    _required(params, "from")
    before = parse_int(params, "from", None, 0, MAX_REVISION) or 0
    after = parse_int(params, "to", None, 0, MAX_REVISION)
    limit = _limit(params)
    result = await read_paced(
        context, request, params, lambda: context.machine.rings.plan(name, before, after)
    )
    planned: Plan = result.value
    ranges = await context.pacer.run(planned.ranges)
    view = {
        "from": planned.before,
        "to": planned.after,
        **_page(ranges, planned.digits, limit, params, MOVED),
    }
    return Response(view, result.revision, headers=result.headers)


def _required(params: dict[str, str], field: str) -> str:
    if field not in params:
        allowed = "a version" if field == "from" else fields.NAME_ALLOWED
        raise Malformed(f"{field} is missing", field=field, allowed=allowed)
    return params[field]


def _limit(params: dict[str, str]) -> int:
    return parse_int(params, "limit", MAX_PAGE_SIZE, 1, MAX_PAGE_SIZE) or MAX_PAGE_SIZE


def _page(
    listed: Ranges,
    digits: int,
    limit: int,
    params: dict[str, str],
    names: tuple[str, ...],
) -> dict[str, Any]:
    """Return the total share of the ranges, and the page that follows the position `after`."""
    after = _position(params, digits)
    start = bisect_right(listed.ranges, after, key=itemgetter(0))
    rest = listed.ranges[start : start + limit + 1]
    return {
        "share": listed.length / (1 << 4 * digits),
        "ranges": [_range(found, digits, names) for found in rest[:limit]],
        "next": f"{rest[limit - 1][1]:0{digits}x}" if len(rest) > limit else None,
    }


def _range(found: tuple[Any, ...], digits: int, names: tuple[str, ...]) -> dict[str, Any]:
    first, last, *more = found
    view = {"first": f"{first:0{digits}x}", "last": f"{last:0{digits}x}"}
    view["share"] = (last - first + 1) / (1 << 4 * digits)
    return view | dict(zip(names, more, strict=False))


def _position(params: dict[str, str], digits: int) -> int:
    text = params.get("after")
    if text is None:
        return -1
    if len(text) != digits or not set(text) <= set("0123456789abcdef"):
        allowed = f"a position of {digits} hexadecimal digits"
        raise Malformed(f"after is {text[:40]!r}", field="after", allowed=allowed)
    return int(text, 16)


async def shares(context: AppContext, request: Request) -> Response:
    """Get each member's share of a ring.

    Query:
        version: an earlier version of the ring, of the last 128. Default: the current one.
    """
    params = request.query("version", *READ_PARAMS)
    name = fields.name("name", request.names[0])
    version = parse_int(params, "version", None, 0, MAX_REVISION)

    def query() -> tuple[Whole, Steps[schemas.Moving] | None]:
        whole = context.machine.rings.whole(name, version, SAMPLES)
        if version is not None:
            return whole, None
        return whole, ring_handoffs.moving(context, name, whole.size, SAMPLES)

    result = await read_paced(context, request, params, query)
    whole, moving = result.value
    lengths, samples = await context.pacer.run(whole.shares)
    members = sorted(lengths)
    places = {member: place for place, member in enumerate(members)}
    view: schemas.Shares = {
        "name": name,
        "version": whole.version,
        "members": [{"id": member, "share": lengths[member] / whole.size} for member in members],
        "around": [places[member] for member in samples],
    }
    if moving is not None:
        view["moving"] = await context.pacer.run(moving)
    return Response(view, result.revision, headers=result.headers)


ROUTES = (
    Route(
        "GET", "/v1/rings/{name}/lookup", look_up, schemas.Place, query=("key", "n", *READ_PARAMS)
    ),
    Route(
        "POST",
        "/v1/rings/{name}/lookup",
        look_up_many,
        schemas.Places,
        _LOOKUP,
        READ_PARAMS,
        is_query=True,
    ),
    Route(
        "GET",
        "/v1/rings/{name}/ranges",
        member_ranges,
        schemas.Ranges,
        query=("member", "limit", "after", *READ_PARAMS),
        id_prefix="ring_spans",
    ),
    Route(
        "GET",
        "/v1/rings/{name}/plan",
        plan,
        schemas.Plan,
        query=("from", "to", "limit", "after", *READ_PARAMS),
        id_prefix="ring_spans",
    ),
    Route(
        "GET",
        "/v1/rings/{name}/shares",
        shares,
        schemas.Shares,
        query=("version", *READ_PARAMS),
        id_prefix="ring_shares",
    ),
)
