"""/v1/rings/{name}/lookup, /ranges, /plan and /shares: queries about the ownership of keys.

The state machine returns these queries as steps over one version of the ring. The pacer runs them,
so a ring of 100,000 points does not delay other requests.
"""

from bisect import bisect_right
from operator import itemgetter
from typing import Annotated, Any, Final

from msgspec import Meta

from raftcoord.commands import RingBounds
from raftcoord.errors import Malformed
from raftcoord.machine.rings.ranges import Ranges
from raftcoord.machine.rings.records import Found, Owned, Plan, Whole
from raftcoord.server.context import (
    MAX_PAGE_SIZE,
    AppContext,
    PageQuery,
    ReadQuery,
    read,
    read_paced,
)
from raftcoord.server.handling import queries
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.routes import declare, ring_handoffs
from raftcoord.server.schemas import rings as schemas
from raftcoord.shared.incremental import Incremental
from raftcoord.validation import fields
from raftcoord.validation.bodies import Fields
from raftcoord.validation.fields import Allowed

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
    n: Annotated[int | None, fields.count(RingBounds.MEMBERS)] = None
    loads: Annotated[
        dict[str, Annotated[int, Meta(ge=0, le=1 << 53)]] | None,
        Allowed("an object: member → a whole number, 0 or more"),
    ] = None
    balance: Annotated[float | None, fields.between(1, MAX_BALANCE)] = None


class _Key(ReadQuery):
    """A lookup of one key.

    Attributes:
        key: the key to look up; any text.
        n: the number of members to return. Default: the ring's `replicas`.
    """

    key: Annotated[str, queries.TEXT]
    n: Annotated[int | None, queries.integer(1, RingBounds.MEMBERS)] = None


class _Partition(queries.Query):
    """The request for a key's partition.

    Attributes:
        partition: `true` also returns the key's partition, if the ring has any. Default: false.
    """

    partition: Annotated[bool, queries.SWITCH] = False


class _OneKey(_Key, _Partition):
    """The parameters of a lookup of one key, in the order that generated clients know."""


async def look_up(context: AppContext, request: Request, params: _OneKey) -> Response:
    """Look up the members responsible for a key."""
    name = request.names[0]

    def query() -> tuple[Incremental[list[Found]], Incremental[int | str] | None]:
        rings = context.machine.rings
        finding = rings.find(name, (params.key,), params.n)
        return finding, rings.find_partition(name, params.key) if params.partition else None

    result = await read(context, params, query)
    finding, partition = result.value
    (place,) = await context.pacer.run(finding)
    view = {"members": list(place.members), "version": place.version, "state": _state(place)}
    if partition is not None:
        view["partition"] = await context.pacer.run(partition)
    return Response(view | _server(place), result.revision, headers=result.headers)


async def look_up_many(
    context: AppContext, request: Request, params: ReadQuery, body: _Lookup
) -> Response:
    """Look up the members responsible for many keys, optionally balancing their load."""
    name = request.names[0]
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
    context: AppContext, request: Request, params: ReadQuery, name: str, body: _Lookup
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


class _RangePage(PageQuery):
    """A page of ranges.

    Attributes:
        limit: the most ranges in one page. Default: 1,000.
    """

    limit: Annotated[int, queries.integer(1, MAX_PAGE_SIZE)] = MAX_PAGE_SIZE
    after: Annotated[str | None, queries.TEXT] = None


class _Owned(_RangePage):
    """The member whose ranges are listed.

    Attributes:
        member: the id of the member.
    """

    member: Annotated[str, queries.NAME]


async def member_ranges(context: AppContext, request: Request, params: _Owned) -> Response:
    """List the ranges of a ring that a member owns."""
    name, member = request.names[0], params.member
    result = await read_paced(
        context, request, params, lambda: context.machine.rings.owned(name, member)
    )
    owned: Owned = result.value
    ranges = await context.pacer.run(owned.ranges)
    view = {
        "member": member,
        "version": owned.version,
        **_page(ranges, owned.digits, params, OWNED),
    }
    return Response(view, result.revision, headers=result.headers)


class _Plan(_RangePage):
    """The versions that a plan compares.

    Attributes:
        from_: the version before the change, of the last 128.
        to: the version after the change. Default: the current one.
    """

    from_: Annotated[int, queries.integer(allowed="a version")]
    to: Annotated[int | None, queries.integer()] = None


async def plan(context: AppContext, request: Request, params: _Plan) -> Response:
    """List the ranges that change owner between two versions of a ring."""
    name = request.names[0]
    result = await read_paced(
        context, request, params, lambda: context.machine.rings.plan(name, params.from_, params.to)
    )
    planned: Plan = result.value
    ranges = await context.pacer.run(planned.ranges)
    view = {
        "from": planned.before,
        "to": planned.after,
        **_page(ranges, planned.digits, params, MOVED),
    }
    return Response(view, result.revision, headers=result.headers)


def _page(
    listed: Ranges, digits: int, params: _RangePage, names: tuple[str, ...]
) -> dict[str, Any]:
    """Return the total share of the ranges, and the page that follows the position `after`."""
    after, limit = _position(params.after, digits), params.limit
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


def _position(text: str | None, digits: int) -> int:
    if text is None:
        return -1
    if len(text) != digits or not set(text) <= set("0123456789abcdef"):
        allowed = f"a position of {digits} hexadecimal digits"
        raise Malformed(f"after is {text[:40]!r}", field="after", allowed=allowed)
    return int(text, 16)


class _Shares(ReadQuery):
    """The version whose shares are computed.

    Attributes:
        version: an earlier version of the ring, of the last 128. Default: the current one.
    """

    version: Annotated[int | None, queries.integer()] = None


async def shares(context: AppContext, request: Request, params: _Shares) -> Response:
    """Get each member's share of a ring."""
    name = request.names[0]

    def query() -> tuple[Whole, Incremental[schemas.Moving] | None]:
        whole = context.machine.rings.whole(name, params.version, SAMPLES)
        if params.version is not None:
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
    declare.route("GET", "/v1/rings/{name}/lookup", look_up, schemas.Place),
    declare.route(
        "POST",
        "/v1/rings/{name}/lookup",
        look_up_many,
        schemas.Places,
        is_query=True,
    ),
    declare.route(
        "GET",
        "/v1/rings/{name}/ranges",
        member_ranges,
        schemas.Ranges,
        id_prefix="ring_spans",
    ),
    declare.route(
        "GET",
        "/v1/rings/{name}/plan",
        plan,
        schemas.Plan,
        id_prefix="ring_spans",
    ),
    declare.route(
        "GET",
        "/v1/rings/{name}/shares",
        shares,
        schemas.Shares,
        id_prefix="ring_shares",
    ),
)
