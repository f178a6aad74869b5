"""/v1/rings: consistent hash rings and their members."""

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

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
from raftcoord.machine.rings import history
from raftcoord.machine.rings.records import Member, MemberView, RingView
from raftcoord.server.api import fields
from raftcoord.server.api.conditions import Condition, entity_tag, is_cached, is_excluded
from raftcoord.server.api.problems import problem
from raftcoord.server.api.request import Body, Request, parse_int
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import (
    MAX_REVISION,
    READ_PARAMS,
    AppContext,
    authorize,
    idempotency_key,
    page,
    page_size,
    read_paced,
    submit,
    to_response,
)
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.routes import ring_lookups
from raftcoord.server.schemas import rings as schemas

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


async def put_ring(context: AppContext, request: Request) -> Response:
    """Create a ring or change its settings."""
    request.query()
    condition = Condition.of(request.http)
    name = fields.name("name", request.names[0])
    body = await request.body(_PUT)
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
    return _changed(await _submit(context, request, command, name, condition))


async def delete_ring(context: AppContext, request: Request) -> Response:
    """Delete a ring."""
    request.query()
    condition = Condition.of(request.http)
    name = fields.name("name", request.names[0])
    return to_response(await _submit(context, request, DeleteRing(name), name, condition), _deleted)


async def put_member(context: AppContext, request: Request) -> Response:
    """Add a member to a ring, or update it."""
    if_session = _if_session(request)
    condition = Condition.of(request.http)
    ring, member = (fields.name("name", request.names[0]), fields.name("member", request.names[1]))
    body = await request.body(_JOIN)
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
        if_session=if_session,
    )
    return _changed(await _submit(context, request, command, ring, condition))


async def delete_member(context: AppContext, request: Request) -> Response:
    """Remove a member from a ring."""
    if_session = _if_session(request)
    condition = Condition.of(request.http)
    ring, member = (fields.name("name", request.names[0]), fields.name("member", request.names[1]))
    command = LeaveRing(ring, member, if_session=if_session)
    result = await _submit(context, request, command, ring, condition)
    if condition.exists and isinstance(result.reply, RingChanged) and not result.reply.changed:
        raise refuse(UnknownMember, ring=ring, member=member)
    return _changed(result)


def _if_session(request: Request) -> int | None:
    """Parse the query of a member's route. Raises Malformed."""
    return parse_int(request.query("if_session"), "if_session", None, 0, fields.MAX_ID)


async def _submit(
    context: AppContext, request: Request, command: _Change, ring: str, condition: Condition
) -> CommandResult:
    """Submit a command under the request's precondition (RFC 9110 §13.2.2).

    Raises:
        VersionConflict, PreconditionFailed: the precondition does not hold.
        The errors of `submit`.
    """
    is_deletion = isinstance(command, DeleteRing | LeaveRing)
    if not condition.versions or condition.excluded or (condition.exists is False and is_deletion):
        await authorize(context, request, command)
        await context.gateway.read(lambda: _check(context, request, command, ring, condition))
    result = None
    for version in condition.versions:
        result = await submit(context, request, replace(command, if_version=version))
        # A retry gets KeyReused here if its first attempt matched a version later in the list.
        if not isinstance(result.reply, VersionConflict | KeyReused):
            break
    assert result is not None, "_check raises without versions"
    return result


def _check(
    context: AppContext, request: Request, command: _Change, ring: str, condition: Condition
) -> None:
    """Check the conditions that no command checks.

    Versions only rise, so a version that the client has seen and that is not current now will not
    be current when the change is applied.
    """
    key = idempotency_key(request)
    if key and condition.versions and context.machine.keys.find(request.caller.identity, key):
        return  # a retry: the first attempt may have made an excluded version current
    try:
        found = context.machine.rings.get(ring)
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
        text = f"If-None-Match failed: ring {ring} is at version {found.version}"
        raise PreconditionFailed(text, name=ring, version=found.version)


async def acknowledge(context: AppContext, request: Request) -> Response:
    """Acknowledge that a member has stopped serving the keys it lost up to a version."""
    request.query()
    ring, member = (fields.name("name", request.names[0]), fields.name("member", request.names[1]))
    body = await request.body(_ACKNOWLEDGE)
    command = AcknowledgeRing(ring, member, body.version, body.session)
    return _changed(await submit(context, request, command))


async def get_ring(context: AppContext, request: Request) -> Response:
    """Get the settings and members of a ring. The ETag is its version."""
    params = request.query("version", "member", *READ_PARAMS)
    name = fields.name("name", request.names[0])
    version = parse_int(params, "version", None, 0, MAX_REVISION)
    only = fields.name("member", params["member"]) if "member" in params else None
    result = await read_paced(
        context, request, params, lambda: _read_ring(context, name, version, only)
    )
    ring: RingView = result.value
    tag = entity_tag(request.http, ring.version)
    headers = result.headers + b"ETag: %b\r\n" % tag.encode()
    if is_excluded(request.http, tag):
        text = f"If-Match failed: ring {name} is at version {ring.version}"
        return problem(PreconditionFailed(text, name=name, version=ring.version), result.revision)
    if is_cached(request.http, tag):
        return Response(None, result.revision, status=304, headers=headers)
    return Response(_view(ring), result.revision, headers=headers)


def _read_ring(context: AppContext, name: str, version: int | None, only: str | None) -> RingView:
    """Return a ring with all its members, or with at most the member `only`."""
    rings = context.machine.rings
    if only is None:
        return rings.get(name, version)
    if version is not None or (ring := rings.table.get(name)) is None:
        whole = rings.get(name, version)
        return replace(whole, members=tuple(each for each in whole.members if each.id == only))
    member = rings.members.get((name, only))
    members = {} if member is None else {only: member}
    return history.view(name, history.RingVersion(ring.version, ring.settings, members))


async def list_rings(context: AppContext, request: Request) -> Response:
    """List rings."""
    params = request.query("limit", "after", *READ_PARAMS)
    size = page_size(params)
    after = fields.name("after", params["after"]) if "after" in params else None

    def query() -> dict[str, Any]:
        rows, cursor = page(context.machine.rings.page(after, size + 1), size, lambda row: row[0])
        rings = [{"name": name, "version": version} for name, version in rows]
        return {"rings": rings, "next": cursor}

    result = await read_paced(context, request, params, query)
    return Response(result.value, result.revision, headers=result.headers)


def _tag(version: int) -> bytes:
    return b'ETag: "%d"\r\n' % version


def _changed(result: CommandResult) -> Response:
    tag = _tag(result.reply.version) if isinstance(result.reply, RingChanged) else b""
    return to_response(result, _change_view, tag)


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
        "members": [member_view(member.id, member) for member in ring.members],
    }


def member_view(name: str, member: Member | MemberView) -> schemas.Member:
    """Return the API form of a member."""
    view: schemas.Member = {"id": name, "weight": member.weight, "state": member.state}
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
    Route("GET", "/v1/rings", list_rings, schemas.Rings, query=("limit", "after", *READ_PARAMS)),
    Route(
        "GET",
        "/v1/rings/{name}",
        get_ring,
        schemas.Ring,
        query=("version", "member", *READ_PARAMS),
        conditional=True,
    ),
    Route("PUT", "/v1/rings/{name}", put_ring, schemas.RingChanged, _PUT, conditional=True),
    Route("DELETE", "/v1/rings/{name}", delete_ring, schemas.RingVersion, conditional=True),
    Route(
        "PUT",
        _MEMBER,
        put_member,
        schemas.RingChanged,
        _JOIN,
        query=("if_session",),
        conditional=True,
    ),
    Route(
        "DELETE",
        _MEMBER,
        delete_member,
        schemas.RingChanged,
        query=("if_session",),
        conditional=True,
    ),
    Route("POST", _MEMBER + "/ack", acknowledge, schemas.RingChanged, _ACKNOWLEDGE),
    *ring_lookups.ROUTES,
)
