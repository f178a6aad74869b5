"""/v1/rings: consistent hash rings and their members."""

from typing import Any

import msgspec
from msgspec import Struct

from raftcoord.commands import (
    AcknowledgeRing,
    DeleteRing,
    JoinRing,
    LeaveRing,
    PutRing,
    RingChanged,
    RingDeleted,
    bounds,
)
from raftcoord.commands.refusals import refuse
from raftcoord.commands.rings import HashId, MemberState
from raftcoord.errors import (
    KeyReused,
    PreconditionFailed,
    UnknownMember,
    UnknownRing,
    VersionConflict,
)
from raftcoord.machine.rings.records import MemberView, RingView
from raftcoord.server.api import fields, schemas
from raftcoord.server.api.conditions import Condition, entity_tag, is_excluded, is_known
from raftcoord.server.api.problems import problem
from raftcoord.server.api.request import Body, Request, whole_number
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import (
    MAX_REVISION,
    READ,
    AppContext,
    authorize,
    idempotency_key,
    page,
    page_size,
    read,
    settled,
    submit,
)
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.routes import ring_lookups, ring_shares, ring_spans

_Change = PutRing | JoinRing | LeaveRing | DeleteRing


class _Put(Struct, forbid_unknown_fields=True, gc=False):
    virtual_nodes: int | None = None
    replicas: int = 1
    hash: HashId = "md5"
    handoff: bool = False


class _Join(Struct, forbid_unknown_fields=True, gc=False):
    weight: float = 1.0
    address: str | None = None
    meta: dict[str, Any] | None = None
    session: fields.Id | None = None
    zone: str | None = None
    state: MemberState = "active"


class _Acknowledge(Struct, forbid_unknown_fields=True, gc=False):
    version: fields.Id
    session: fields.Id


_PUT = Body(
    _Put,
    {
        "virtual_nodes": f"a whole number, 1 to {bounds.VIRTUAL_NODES}",
        "replicas": f"a whole number, 1 to {bounds.MEMBERS}",
        "hash": "md5, xxh64, ketama",
        "handoff": "true, false",
    },
)
_JOIN = Body(
    _Join,
    {
        "weight": f"a number, {bounds.WEIGHT_MIN} to {bounds.WEIGHT:g}",
        "address": fields.NAME_ALLOWED,
        "meta": "a JSON object of at most 4096 bytes",
        "session": "the id of a session",
        "zone": "1-256 bytes of UTF-8 without control characters",
        "state": "active, draining",
    },
)
_ACKNOWLEDGE = Body(
    _Acknowledge, {"version": "a version of the ring", "session": "the id of a session"}
)


async def put_ring(front: AppContext, call: Request) -> Response:
    """Create a ring or change its settings."""
    call.query()
    condition = Condition.of(call.request)
    name = fields.name("name", call.names[0])
    body = await call.body(_PUT)
    if body.virtual_nodes is not None:
        fields.number("virtual_nodes", body.virtual_nodes, 1, bounds.VIRTUAL_NODES)
    fields.number("replicas", body.replicas, 1, bounds.MEMBERS)
    command = PutRing(
        name,
        body.virtual_nodes,
        body.replicas,
        body.hash,
        body.handoff,
        if_exists=condition.exists,
    )
    return _changed(await _submit(front, call, command, name, condition))


async def delete_ring(front: AppContext, call: Request) -> Response:
    """Delete a ring."""
    call.query()
    condition = Condition.of(call.request)
    name = fields.name("name", call.names[0])
    return settled(await _submit(front, call, DeleteRing(name), name, condition), _deleted)


async def put_member(front: AppContext, call: Request) -> Response:
    """Add a member to a ring, or update it."""
    call.query()
    condition = Condition.of(call.request)
    ring, member = (fields.name("name", call.names[0]), fields.name("member", call.names[1]))
    body = await call.body(_JOIN)
    fields.number("weight", body.weight, bounds.WEIGHT_MIN, bounds.WEIGHT)
    address = None if body.address is None else fields.text("address", body.address)
    zone = None if body.zone is None else fields.text("zone", body.zone)
    command = JoinRing(
        ring,
        member,
        body.weight,
        address,
        fields.meta(body.meta),
        body.session,
        zone,
        body.state,
        if_exists=condition.exists,
    )
    return _changed(await _submit(front, call, command, ring, condition))


async def delete_member(front: AppContext, call: Request) -> Response:
    """Remove a member from a ring."""
    call.query()
    condition = Condition.of(call.request)
    ring, member = (fields.name("name", call.names[0]), fields.name("member", call.names[1]))
    ended = await _submit(front, call, LeaveRing(ring, member), ring, condition)
    if condition.exists and isinstance(ended.reply, RingChanged) and not ended.reply.changed:
        raise refuse(UnknownMember, ring=ring, member=member)
    return _changed(ended)


async def _submit(
    front: AppContext, call: Request, command: _Change, ring: str, condition: Condition
) -> CommandResult:
    """Submit a command under the request's precondition (RFC 9110 §13.2.2).

    Raises:
        VersionConflict, PreconditionFailed: the precondition does not hold.
        The errors of `submit`.
    """
    is_deletion = isinstance(command, DeleteRing | LeaveRing)
    if not condition.versions or condition.excluded or (condition.exists is False and is_deletion):
        await authorize(front, call, command)
        await front.gateway.read(lambda: _check(front, call, command, ring, condition))
    ended = None
    for version in condition.versions:
        ended = await submit(front, call, msgspec.structs.replace(command, if_version=version))
        # A retry gets KeyReused here if its first attempt matched a version later in the list.
        if not isinstance(ended.reply, VersionConflict | KeyReused):
            break
    assert ended is not None, "_check raises without versions"
    return ended


def _check(
    front: AppContext, call: Request, command: _Change, ring: str, condition: Condition
) -> None:
    """Check the conditions that no command checks.

    Versions only rise, so a version that the client has seen and that is not current now will not
    be current when the change is applied.
    """
    key = idempotency_key(call)
    if key and condition.versions and front.machine.keys.find(call.caller.identity, key):
        return  # a retry: the first attempt may have made an excluded version current
    try:
        found = front.machine.rings.get(ring)
    except UnknownRing:
        if condition.versions:
            return  # the command itself reports it
        raise
    if not condition.versions:
        text = f"If-Match names no version of ring {ring}; send one in quotes, and without W/"
        raise VersionConflict(text, ring=ring, version=0, current=found.version)
    is_there = True
    if isinstance(command, LeaveRing):
        is_there = any(member.id == command.member for member in found.members)
    if found.version in condition.excluded or (condition.exists is False and is_there):
        text = f"If-None-Match excludes this: ring {ring} is at version {found.version}"
        raise PreconditionFailed(text, name=ring, version=found.version)


async def acknowledge(front: AppContext, call: Request) -> Response:
    """Acknowledge that a member has stopped serving the keys it lost up to a version."""
    call.query()
    ring, member = (fields.name("name", call.names[0]), fields.name("member", call.names[1]))
    body = await call.body(_ACKNOWLEDGE)
    command = AcknowledgeRing(ring, member, body.version, body.session)
    return _changed(await submit(front, call, command))


async def get_ring(front: AppContext, call: Request) -> Response:
    """Get the settings and members of a ring. The ETag is its version."""
    asked = call.query("version", *READ)
    name = fields.name("name", call.names[0])
    version = whole_number(asked, "version", None, 0, MAX_REVISION)
    found = await read(front, asked, lambda: front.machine.rings.get(name, version))
    ring: RingView = found.value
    tag = entity_tag(call.request, ring.version)
    headers = found.headers + b"ETag: %b\r\n" % tag.encode()
    if is_excluded(call.request, tag):
        text = f"If-Match excludes this: ring {name} is at version {ring.version}"
        return problem(PreconditionFailed(text, name=name, version=ring.version), found.revision)
    if is_known(call.request, tag):
        return Response(None, found.revision, status=304, headers=headers)
    return Response(_view(ring), found.revision, headers=headers)


async def list_rings(front: AppContext, call: Request) -> Response:
    """List rings."""
    asked = call.query("limit", "after", *READ)
    size = page_size(asked)
    after = fields.name("after", asked["after"]) if "after" in asked else None

    def query() -> dict[str, Any]:
        rows, following = page(front.machine.rings.page(after, size + 1), size, lambda row: row[0])
        rings = [{"name": name, "version": version} for name, version in rows]
        return {"rings": rings, "next": following}

    found = await read(front, asked, query)
    return Response(found.value, found.revision, headers=found.headers)


def _tag(version: int) -> bytes:
    return b'ETag: "%d"\r\n' % version


def _changed(ended: CommandResult) -> Response:
    tag = _tag(ended.reply.version) if isinstance(ended.reply, RingChanged) else b""
    return settled(ended, _change_view, tag)


def _change_view(reply: RingChanged) -> schemas.RingChanged:
    return {"name": reply.name, "version": reply.version, "changed": reply.changed}


def _deleted(reply: RingDeleted) -> schemas.RingVersion:
    return {"name": reply.name, "version": reply.version}


def _view(ring: RingView) -> schemas.Ring:
    return {
        "name": ring.name,
        "version": ring.version,
        "virtual_nodes": ring.virtual_nodes,
        "replicas": ring.replicas,
        "hash": ring.hash,
        "handoff": ring.handoff,
        "members": [_member(member) for member in ring.members],
    }


def _member(member: MemberView) -> schemas.Member:
    view: schemas.Member = {"id": member.id, "weight": member.weight, "state": member.state}
    if member.address is not None:
        view["address"] = member.address
    if member.zone is not None:
        view["zone"] = member.zone
    if member.session is not None:
        view["session"] = member.session
    if member.meta is not None:
        view["meta"] = member.meta
    return view


_MEMBER = "/v1/rings/{name}/members/{id}"

ROUTES = (
    Route("GET", "/v1/rings", list_rings, schemas.Rings, query=("limit", "after", *READ)),
    Route(
        "GET",
        "/v1/rings/{name}",
        get_ring,
        schemas.Ring,
        query=("version", *READ),
        conditional=True,
    ),
    Route("PUT", "/v1/rings/{name}", put_ring, schemas.RingChanged, _PUT, conditional=True),
    Route("DELETE", "/v1/rings/{name}", delete_ring, schemas.RingVersion, conditional=True),
    Route("PUT", _MEMBER, put_member, schemas.RingChanged, _JOIN, conditional=True),
    Route("DELETE", _MEMBER, delete_member, schemas.RingChanged, conditional=True),
    Route("POST", _MEMBER + "/ack", acknowledge, schemas.RingChanged, _ACKNOWLEDGE),
    *ring_lookups.ROUTES,
    *ring_spans.ROUTES,
    *ring_shares.ROUTES,
)
