"""/v1/rings/{name}/shares: how much of a ring each member has, and a picture of it."""

from collections import Counter

from raftcoord.machine.rings.records import Plan
from raftcoord.server.api import fields, schemas
from raftcoord.server.api.request import Request, whole_number
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.api.slices import in_slices
from raftcoord.server.context import MAX_REVISION, READ, AppContext, read
from raftcoord.server.routes.ring_spans import SLICE

AROUND = 720
"""Positions sampled for a drawing of the ring: two per degree."""


async def shares(front: AppContext, call: Request) -> Response:
    """Get each member's share of a ring."""
    asked = call.query("version", *READ)
    name = fields.name("name", call.names[0])
    version = whole_number(asked, "version", None, 0, MAX_REVISION)
    found = await read(front, asked, lambda: front.machine.rings.whole(name, version))
    whole: Plan = found.value
    size = 1 << 4 * whole.digits
    lengths: Counter[str] = Counter()
    seen: list[str] = []
    async for first, last, _, owner in in_slices(whole.moves, SLICE):
        assert owner is not None, "who owns nothing has no range"
        lengths[owner] += last - first + 1
        # The ranges cover the whole ring, so every sample up to `last` now has an owner.
        seen += [owner] * (last * AROUND // size + 1 - len(seen))
    members = sorted(lengths)
    places = {member: place for place, member in enumerate(members)}
    view: schemas.Shares = {
        "name": name,
        "version": whole.after,
        "members": [{"id": member, "share": lengths[member] / size} for member in members],
        "around": [places[member] for member in seen],
    }
    return Response(view, found.revision, headers=found.headers)


ROUTES = (
    Route("GET", "/v1/rings/{name}/shares", shares, schemas.Shares, query=("version", *READ)),
)
