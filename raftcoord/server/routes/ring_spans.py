"""/v1/rings/{name}/ranges and /plan: what belongs to a member, and what a change moves.

Both walk over points that do not change any more, a few at a time, so that a ring of 100,000 points
holds nobody up.
"""

from collections.abc import Iterator
from typing import Any

from raftcoord.errors import Malformed
from raftcoord.machine.rings.records import Owned, Plan
from raftcoord.server.api import fields, schemas
from raftcoord.server.api.request import Request, whole_number
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.api.slices import in_slices
from raftcoord.server.context import MAX_REVISION, PAGE, READ, AppContext, read

SLICE = 256
"""Ranges computed per event loop iteration, which takes half a millisecond."""
OWNED, MOVED = ("token", "settled"), ("from", "to")
"""Additional fields of an owned range (only with handoff) and of a moved range."""


async def member_ranges(front: AppContext, call: Request) -> Response:
    """List the ranges of a ring that a member owns."""
    asked = call.query("member", "limit", "after", *READ)
    name, member = (
        fields.name("name", call.names[0]),
        fields.name("member", _asked(asked, "member")),
    )
    limit = _limit(asked)
    found = await read(front, asked, lambda: front.machine.rings.owned(name, member))
    owned: Owned = found.value
    ranges = await _all(owned.spans)
    view = {
        "member": member,
        "version": owned.version,
        **_page(ranges, owned.digits, limit, asked, OWNED),
    }
    return Response(view, found.revision, headers=found.headers)


async def plan(front: AppContext, call: Request) -> Response:
    """List the ranges that change owner between two versions of a ring."""
    asked = call.query("from", "to", "limit", "after", *READ)
    name = fields.name("name", call.names[0])
    _asked(asked, "from")
    before = whole_number(asked, "from", None, 0, MAX_REVISION) or 0
    after = whole_number(asked, "to", None, 0, MAX_REVISION)
    limit = _limit(asked)
    found = await read(front, asked, lambda: front.machine.rings.plan(name, before, after))
    planned: Plan = found.value
    ranges = await _all(planned.moves)
    view = {
        "from": planned.before,
        "to": planned.after,
        **_page(ranges, planned.digits, limit, asked, MOVED),
    }
    return Response(view, found.revision, headers=found.headers)


def _asked(asked: dict[str, str], field: str) -> str:
    if field not in asked:
        allowed = "a version" if field == "from" else fields.NAME_ALLOWED
        raise Malformed(f"{field} is missing", field=field, allowed=allowed)
    return asked[field]


async def _all(pieces: Iterator[tuple[Any, ...]]) -> list[tuple[Any, ...]]:
    """Collect ranges (first, last, *owners), merging adjacent ones that have the same owners."""
    found: list[tuple[Any, ...]] = []
    async for first, last, *owners in in_slices(pieces, SLICE):
        if found and found[-1][1:] == (first - 1, *owners):
            found[-1] = (found[-1][0], last, *owners)
        else:
            found.append((first, last, *owners))
    return found


def _limit(asked: dict[str, str]) -> int:
    return whole_number(asked, "limit", PAGE, 1, PAGE) or PAGE


def _page(
    ranges: list[tuple[Any, ...]],
    digits: int,
    limit: int,
    asked: dict[str, str],
    names: tuple[str, ...],
) -> dict[str, Any]:
    """Return the total share of the ranges, and the page that follows the position `after`."""
    after = _position(asked, digits)
    rest = [found for found in ranges if found[0] > after]
    share = sum(last - first + 1 for first, last, *_ in ranges)
    return {
        "share": share / (1 << 4 * digits),
        "ranges": [_range(found, digits, names) for found in rest[:limit]],
        "next": f"{rest[limit - 1][1]:0{digits}x}" if len(rest) > limit else None,
    }


def _range(found: tuple[Any, ...], digits: int, names: tuple[str, ...]) -> dict[str, Any]:
    first, last, *more = found
    view = {"first": f"{first:0{digits}x}", "last": f"{last:0{digits}x}"}
    view["share"] = (last - first + 1) / (1 << 4 * digits)
    return view | dict(zip(names, more, strict=False))


def _position(asked: dict[str, str], digits: int) -> int:
    text = asked.get("after")
    if text is None:
        return -1
    if len(text) != digits or not set(text) <= set("0123456789abcdef"):
        allowed = f"a position of {digits} hexadecimal digits"
        raise Malformed(f"after is {text[:40]!r}", field="after", allowed=allowed)
    return int(text, 16)


ROUTES = (
    Route(
        "GET",
        "/v1/rings/{name}/ranges",
        member_ranges,
        schemas.Ranges,
        query=("member", "limit", "after", *READ),
    ),
    Route(
        "GET",
        "/v1/rings/{name}/plan",
        plan,
        schemas.Plan,
        query=("from", "to", "limit", "after", *READ),
    ),
)
