"""/v1/once: a slot goes to exactly one claimant."""

from typing import Any

from msgspec import Struct

from raftcoord.commands import ClaimSlot, SlotClaimed, bounds
from raftcoord.commands.once import RETENTION
from raftcoord.errors import SlotTaken
from raftcoord.machine.locks.once import SlotView
from raftcoord.server.api import fields, schemas
from raftcoord.server.api.request import Body, Request
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import (
    READ,
    AppContext,
    ago,
    authorize,
    idempotency_key,
    left,
    page,
    page_size,
    read,
    seconds,
    settled,
    still_may,
    submit,
)
from raftcoord.server.gateway.outcomes import CommandResult


class _Claim(Struct, forbid_unknown_fields=True, gc=False):
    owner: str
    retention: float = RETENTION / 1000
    meta: dict[str, Any] | None = None


_CLAIM = Body(
    _Claim,
    {
        "owner": fields.NAME_ALLOWED,
        "retention": "seconds, 0.001 to 2592000",
        "meta": "a JSON object of at most 4096 bytes",
    },
)


async def claim(front: AppContext, call: Request) -> Response:
    """Claim a slot. Only the first claimant succeeds."""
    call.query()
    name, slot = _names(call)
    body = await call.body(_CLAIM)
    owner = fields.name("owner", body.owner)
    retention = fields.milliseconds("retention", body.retention, 1, bounds.SLOT_RETENTION)
    command = ClaimSlot(name, slot, owner, retention, fields.meta(body.meta))
    return settled(await _claimed(front, call, command), _answer)


async def _claimed(front: AppContext, call: Request, command: ClaimSlot) -> CommandResult:
    """Submit a claim if the slot is free or the request has an idempotency key.

    All claims but the first find the slot taken, and a read serves them without a log entry.
    """
    await authorize(front, call, command)

    def query() -> SlotClaimed | SlotTaken | None:
        still_may(front, call, command)
        return front.machine.once.known(command, call.caller.identity)

    if idempotency_key(call) is None and query() is not None:
        known, revision = await front.gateway.read(query)
        if known is not None:
            return CommandResult(known, revision)
    return await submit(front, call, command)


async def get_slot(front: AppContext, call: Request) -> Response:
    """Get the claimant of a slot."""
    asked = call.query(*READ)
    name, slot = _names(call)

    def query() -> dict[str, Any]:
        found = front.machine.once.get(name, slot)
        claimant = None if found is None else _claimant(front, found)
        return {"name": name, "slot": slot, "claimant": claimant}

    found = await read(front, asked, query)
    return Response(found.value, found.revision, headers=found.headers)


async def list_slots(front: AppContext, call: Request) -> Response:
    """List the claimed slots of a name."""
    asked = call.query("limit", "after", *READ)
    name, size = fields.name("name", call.names[0]), page_size(asked)
    after = fields.name("after", asked["after"]) if "after" in asked else None

    def query() -> dict[str, Any]:
        rows, following = page(
            front.machine.once.page(name, after, size + 1), size, lambda item: item.slot
        )
        slots = [{"slot": item.slot, "claimant": _claimant(front, item)} for item in rows]
        return {"slots": slots, "next": following}

    found = await read(front, asked, query)
    return Response(found.value, found.revision, headers=found.headers)


async def list_under(front: AppContext, call: Request) -> Response:
    """List the slots of all names with a prefix. Not a route: watches use it to resync."""
    asked = call.query("prefix", "limit", *READ)
    size = page_size(asked)

    def query() -> dict[str, Any]:
        found = front.machine.once.under(asked.get("prefix", ""), size + 1)
        rows, following = page(found, size, lambda item: item[0])
        slots = [
            {"name": name, "slot": item.slot, "claimant": _claimant(front, item)}
            for name, item in rows
        ]
        return {"once": slots, "next": following}

    found = await read(front, asked, query)
    return Response(found.value, found.revision, headers=found.headers)


def _names(call: Request) -> tuple[str, str]:
    return fields.name("name", call.names[0]), fields.name("slot", call.names[1])


def _answer(reply: SlotClaimed) -> schemas.SlotClaimed:
    return {
        "name": reply.name,
        "slot": reply.slot,
        "owner": reply.owner,
        "retention": seconds(reply.retention),
    }


def _claimant(front: AppContext, slot: SlotView) -> schemas.Claimant:
    view: schemas.Claimant = {
        "owner": slot.owner,
        "claimed_ago": ago(front, slot.claimed_ago),
        "expires_in": left(front, slot.expires_in),
    }
    if slot.meta is not None:
        view["meta"] = slot.meta
    return view


ROUTES = (
    Route("GET", "/v1/once/{name}", list_slots, schemas.Slots, query=("limit", "after", *READ)),
    Route("GET", "/v1/once/{name}/{slot}", get_slot, schemas.Slot, query=READ),
    Route("POST", "/v1/once/{name}/{slot}", claim, schemas.SlotClaimed, _CLAIM),
)
