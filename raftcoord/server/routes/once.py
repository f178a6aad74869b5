"""/v1/once: a slot goes to exactly one claimant."""

from typing import Any

from msgspec import Struct

from raftcoord.commands import ClaimSlot, SlotClaimed, bounds
from raftcoord.commands.locks import DEFAULT_SLOT_RETENTION
from raftcoord.errors import SlotTaken
from raftcoord.machine.locks.once import SlotView
from raftcoord.server.api import fields
from raftcoord.server.api.request import Body, Request
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import (
    READ_PARAMS,
    AppContext,
    authorize,
    idempotency_key,
    page,
    page_size,
    read,
    read_paced,
    reauthorize,
    seconds,
    seconds_ago,
    seconds_left,
    submit,
    to_response,
)
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.schemas import locks as schemas


class _Claim(Struct, forbid_unknown_fields=True, gc=False):
    owner: str
    retention: float = DEFAULT_SLOT_RETENTION / 1000
    meta: dict[str, Any] | None = None


_CLAIM = Body(
    _Claim,
    {
        "owner": fields.NAME_ALLOWED,
        "retention": "seconds, 0.001 to 2592000",
        "meta": "a JSON object of at most 4096 bytes",
    },
)


async def claim(context: AppContext, request: Request) -> Response:
    """Claim a slot. Only the first claimant succeeds."""
    request.query()
    name, slot = _names(request)
    body = await request.body(_CLAIM)
    owner = fields.name("owner", body.owner)
    retention = fields.milliseconds("retention", body.retention, 1, bounds.SLOT_RETENTION)
    command = ClaimSlot(name, slot, owner, retention, fields.meta(body.meta))
    return to_response(await _submit_claim(context, request, command), _claimed)


async def _submit_claim(context: AppContext, request: Request, command: ClaimSlot) -> CommandResult:
    """Submit a claim if the slot is free or the request has an idempotency key.

    All claims but the first find the slot taken, and a read serves them without a log entry.
    """
    await authorize(context, request, command)

    def query() -> SlotClaimed | SlotTaken | None:
        reauthorize(context, request, command)
        return context.machine.once.known(command, request.caller.identity)

    if idempotency_key(request) is None and query() is not None:
        known, revision = await context.gateway.read(query)
        if known is not None:
            return CommandResult(known, revision)
    return await submit(context, request, command)


async def get_slot(context: AppContext, request: Request) -> Response:
    """Get the claimant of a slot."""
    params = request.query(*READ_PARAMS)
    name, slot = _names(request)

    def query() -> dict[str, Any]:
        found = context.machine.once.get(name, slot)
        claimant = None if found is None else _claimant(context, found)
        return {"name": name, "slot": slot, "claimant": claimant}

    result = await read(context, params, query)
    return Response(result.value, result.revision, headers=result.headers)


async def list_slots(context: AppContext, request: Request) -> Response:
    """List the claimed slots of a name."""
    params = request.query("limit", "after", *READ_PARAMS)
    name, size = fields.name("name", request.names[0]), page_size(params)
    after = fields.name("after", params["after"]) if "after" in params else None

    def view(item: SlotView) -> dict[str, Any]:
        return {"slot": item.slot, "claimant": _claimant(context, item)}

    def query() -> dict[str, Any]:
        rows = context.machine.once.page(name, after, size + 1)
        slots, cursor = page(rows, size, lambda item: item.slot, view)
        return {"slots": slots, "next": cursor}

    result = await read_paced(context, request, params, query)
    return Response(result.value, result.revision, headers=result.headers)


async def list_under(context: AppContext, request: Request) -> Response:
    """List the slots of all names with a prefix. Not a route: watches use it to resync."""
    params = request.query("prefix", "limit", *READ_PARAMS)
    size = page_size(params)

    def view(row: tuple[str, SlotView]) -> dict[str, Any]:
        name, item = row
        return {"name": name, "slot": item.slot, "claimant": _claimant(context, item)}

    def query() -> dict[str, Any]:
        rows = context.machine.once.under(params.get("prefix", ""), size + 1)
        slots, cursor = page(rows, size, lambda row: row[0], view)
        return {"once": slots, "next": cursor}

    result = await read(context, params, query)
    return Response(result.value, result.revision, headers=result.headers)


def _names(request: Request) -> tuple[str, str]:
    return fields.name("name", request.names[0]), fields.name("slot", request.names[1])


def _claimed(reply: SlotClaimed) -> schemas.SlotClaimed:
    return {
        "name": reply.name,
        "slot": reply.slot,
        "owner": reply.owner,
        "retention": seconds(reply.retention),
    }


def _claimant(context: AppContext, slot: SlotView) -> schemas.Claimant:
    view: schemas.Claimant = {
        "owner": slot.owner,
        "claimed_ago": seconds_ago(context, slot.claimed_ago),
        "expires_in": seconds_left(context, slot.expires_in),
    }
    if slot.meta is not None:
        view["meta"] = slot.meta
    return view


ROUTES = (
    Route(
        "GET", "/v1/once/{name}", list_slots, schemas.Slots, query=("limit", "after", *READ_PARAMS)
    ),
    Route("GET", "/v1/once/{name}/{slot}", get_slot, schemas.Slot, query=READ_PARAMS),
    Route("POST", "/v1/once/{name}/{slot}", claim, schemas.SlotClaimed, _CLAIM),
)
