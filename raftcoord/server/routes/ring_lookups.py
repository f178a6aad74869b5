"""/v1/rings/{name}/lookup, /ranges, /plan and /shares: queries about the ownership of keys.

The handlers iterate over an immutable version of the ring and regularly yield to the event loop, so
a ring of 100,000 points does not delay other requests.
"""

from typing import Annotated, Final

from msgspec import Meta, Struct

from raftcoord.commands import bounds
from raftcoord.errors import Malformed
from raftcoord.machine.rings.records import Found
from raftcoord.server.api import fields, schemas
from raftcoord.server.api.request import Body, Request, whole_number
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.api.slices import in_slices
from raftcoord.server.context import READ, AppContext, read

LOOKUP_KEYS = 10_000
DEFAULT_BALANCE = 1.25
MAX_BALANCE = 100
SLICE = 64
"""Members looked up per event loop iteration."""
SPREAD_SLICE = 8
"""Keys placed by load per event loop iteration. If nearly all members are full, each key can visit
a thousand of them.
"""
ADVICE: Final = "advice"
"""State of a key in a ring without handoff: its ownership is not exclusive."""
SETTLED: Final = "settled"
MOVING: Final = "moving"


class _Lookup(Struct, forbid_unknown_fields=True, gc=False):
    keys: list[str]
    n: int | None = None
    loads: dict[str, Annotated[int, Meta(ge=0, le=1 << 53)]] | None = None
    balance: float | None = None


_LOOKUP = Body(
    _Lookup,
    {
        "keys": f"a list of at most {LOOKUP_KEYS} texts",
        "n": f"a whole number, 1 to {bounds.MEMBERS}",
        "loads": "an object: member → a whole number, 0 or more",
        "balance": f"a number, 1 to {MAX_BALANCE}",
    },
)


async def look_up(front: AppContext, call: Request) -> Response:
    """Look up the members responsible for a key."""
    asked = call.query("key", "n", *READ)
    name = fields.name("name", call.names[0])
    if "key" not in asked:
        raise Malformed("key is missing", field="key", allowed="any text")
    count = whole_number(asked, "n", None, 1, bounds.MEMBERS)
    found = await read(
        front, asked, lambda: front.machine.rings.lookup(name, (asked["key"],), count)
    )
    (place,) = found.value
    view = {"members": list(place.members), "version": place.version, "state": _state(place)}
    return Response(view | _server(place), found.revision, headers=found.headers)


async def look_up_many(front: AppContext, call: Request) -> Response:
    """Look up the members responsible for many keys, optionally balancing their load."""
    asked = call.query(*READ)
    name = fields.name("name", call.names[0])
    body = await call.body(_LOOKUP)
    fields.number("keys", len(body.keys), 1, LOOKUP_KEYS)
    if body.n is not None:
        fields.number("n", body.n, 1, bounds.MEMBERS)
    if body.loads is not None or body.balance is not None:
        return await _spread(front, asked, name, body)
    keys = tuple(dict.fromkeys(body.keys))
    found = await read(front, asked, lambda: front.machine.rings.find(name, keys, body.n))
    places = [place async for place in in_slices(found.value, SLICE, _cost)]
    view = _many(dict(zip(keys, places, strict=True)))
    return Response(view, found.revision, headers=found.headers)


async def _spread(front: AppContext, asked: dict[str, str], name: str, body: _Lookup) -> Response:
    """Assign each key to one member that has spare capacity."""
    balance = DEFAULT_BALANCE if body.balance is None else body.balance
    fields.number("balance", balance, 1, MAX_BALANCE)
    if body.n not in (None, 1):
        raise Malformed("with loads, a key has one member", field="n", allowed="1")
    loads = body.loads or {}
    found = await read(front, asked, lambda: front.machine.rings.spread(name, loads, balance))
    spread, version = found.value
    members: dict[str, list[str]] = {}
    async for key in in_slices(dict.fromkeys(body.keys), SPREAD_SLICE):
        member = spread.place(key)
        members[key] = [] if member is None else [member]
    view = {"members": members, "version": version, "state": ADVICE}
    return Response(view, found.revision, headers=found.headers)


def _cost(place: Found) -> int:
    return max(len(place.members), 1)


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


ROUTES = (
    Route("GET", "/v1/rings/{name}/lookup", look_up, schemas.Place, query=("key", "n", *READ)),
    Route("POST", "/v1/rings/{name}/lookup", look_up_many, schemas.Places, _LOOKUP, query=READ),
)
