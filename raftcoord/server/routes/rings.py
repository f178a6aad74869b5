"""/v1/rings: consistent hash rings and their members."""

from functools import partial
from typing import Annotated, Any

from msgspec.structs import replace

from raftcoord.commands import (
    AcknowledgeRing,
    Command,
    DeleteRing,
    JoinRing,
    LeaveRing,
    PutRing,
    RingBounds,
    RingChanged,
    RingDeleted,
)
from raftcoord.commands.refusals import refuse
from raftcoord.commands.rings import HashId, MemberState
from raftcoord.errors import (
    KeyReused,
    Malformed,
    PreconditionFailed,
    RingInUse,
    UnknownMember,
    UnknownRing,
    VersionConflict,
)
from raftcoord.machine.rings import history
from raftcoord.machine.rings.layouts import Dealt, Partitions
from raftcoord.machine.rings.records import Member, MemberView, RingView
from raftcoord.machine.rings.settings import fixed_differences
from raftcoord.server.context import (
    AppContext,
    ListQuery,
    ReadQuery,
    page,
    read_paced,
    replay_header,
    to_response,
)
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.handling import queries
from raftcoord.server.handling.conditions import Condition, entity_tag, is_cached, is_excluded
from raftcoord.server.handling.problems import problem
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.submit import authorize, idempotency_key, submit
from raftcoord.server.routes import declare, ring_lookups
from raftcoord.server.schemas import rings as schemas
from raftcoord.shared import results
from raftcoord.validation import fields
from raftcoord.validation.bodies import Fields
from raftcoord.validation.fields import Allowed

_Change = PutRing | JoinRing | LeaveRing | DeleteRing


def _check_partitions(field: str, value: Partitions) -> Partitions:
    """Validate the names. The state machine checks the rules that depend on other fields."""
    if isinstance(value, int):
        fields.number(field, value, 1, RingBounds.PARTITIONS)
    elif len(value) <= RingBounds.PARTITIONS:
        for number, name in enumerate(value):
            fields.name(f"{field}[{number}]", name)
    else:
        allowed = f"up to {RingBounds.PARTITIONS} names"
        text = f"{field} has {len(value)} names; allowed: {allowed}"
        raise Malformed(text, field=field, limit=RingBounds.PARTITIONS, allowed=allowed)
    return value


_PARTITIONS = Allowed(
    f"a whole number from 1 or a list of names, up to {RingBounds.PARTITIONS}", _check_partitions
)


class _Put(Fields):
    """The settings of a ring. An omitted one is reset to its default.

    Attributes:
        virtual_nodes: points on the ring for a member of weight 1. Default: 128, or 160 with
            ketama.
        replicas: the number of members that a lookup returns by default.
        hash: the function that places points and keys. xxh64 is faster; ketama matches
            libmemcached.
        handoff: lets at most one member serve a key at any time. Members then need a session, and
            must acknowledge the keys that they lose.
        partitions: a number of equal partitions, or their names; at most 1,024 with `handoff`. The
            cluster deals them out evenly. Omit `virtual_nodes`, `replicas` and `hash` with it.
            The list of names may be empty.
    """

    virtual_nodes: Annotated[int | None, fields.count(RingBounds.VIRTUAL_NODES)] = None
    replicas: Annotated[int, fields.count(RingBounds.MEMBERS)] = 1
    hash: Annotated[HashId, Allowed("md5, xxh64, ketama")] = "md5"
    handoff: Annotated[bool, Allowed("true, false")] = False
    partitions: Annotated[int | tuple[str, ...] | None, _PARTITIONS] = None


class _Join(Fields):
    """A member. An omitted field is reset to its default.

    Attributes:
        weight: multiplies the member's points, and so its share of the keys.
        address: where clients reach the member. The cluster only stores it.
        session: the member leaves when this session ends. Required in a ring with handoff;
            otherwise a member without one stays until it is deleted.
        zone: the member's failure domain. A lookup of several members prefers different zones.
        state: a draining member stays in the ring but gets no keys.
    """

    weight: Annotated[float, fields.between(RingBounds.WEIGHT_MIN, RingBounds.WEIGHT)] = 1.0
    address: Annotated[str | None, Allowed(fields.NAME_ALLOWED, fields.text)] = None
    meta: fields.Metadata = None
    session: fields.Session = None
    zone: Annotated[str | None, Allowed(fields.TEXT_ALLOWED, fields.text)] = None
    state: Annotated[MemberState, Allowed("active, draining")] = "active"


class _Acknowledge(Fields):
    """An acknowledgement of a handoff.

    Attributes:
        version: the member no longer serves the keys that it lost up to this version.
        session: the member's session, so that a replaced process cannot acknowledge for its
            successor.
    """

    version: Annotated[fields.Id, Allowed("a version of the ring")]
    session: Annotated[fields.Id, Allowed("the id of a session")]


def put_ring(context: AppContext, request: Request, body: _Put) -> PutRing:
    """Create a ring or change its settings."""
    return PutRing(
        name=request.names[0],
        virtual_nodes=body.virtual_nodes,
        replicas=body.replicas,
        hash=body.hash,
        handoff=body.handoff,
        partitions=body.partitions,
    )


def delete_ring(context: AppContext, request: Request) -> DeleteRing:
    """Delete a ring."""
    return DeleteRing(request.names[0])


class _IfSession(queries.Query):
    """The condition of a change of a member.

    Attributes:
        if_session: treat the member as absent unless it has this session, so that a replaced
            process cannot change its successor.
    """

    if_session: Annotated[int | None, queries.integer()] = None


def put_member(context: AppContext, request: Request, params: _IfSession, body: _Join) -> JoinRing:
    """Add a member to a ring, or update it."""
    return JoinRing(
        ring=request.names[0],
        member=_member(request),
        weight=body.weight,
        address=body.address,
        meta=body.meta,
        session=body.session,
        zone=body.zone,
        state=body.state,
        if_session=params.if_session,
    )


def delete_member(context: AppContext, request: Request, params: _IfSession) -> LeaveRing:
    """Remove a member from a ring."""
    return LeaveRing(request.names[0], _member(request), if_session=params.if_session)


def acknowledge(context: AppContext, request: Request, body: _Acknowledge) -> AcknowledgeRing:
    """Acknowledge that a member has stopped serving the keys it lost up to a version."""
    return AcknowledgeRing(request.names[0], _member(request), body.version, body.session)


def _member(request: Request) -> str:
    return fields.name("member", request.names[1])


async def _submit_if(context: AppContext, request: Request, command: _Change) -> CommandResult:
    """Submit a command under the request's precondition (RFC 9110 §13.2.2).

    Raises:
        VersionConflict, PreconditionFailed, UnknownMember: the precondition does not hold.
        The errors of `submit`.
    """
    condition, ring = Condition.of(request.headers), request.names[0]
    is_deletion = isinstance(command, DeleteRing | LeaveRing)
    if isinstance(command, PutRing | JoinRing):
        command = replace(command, if_exists=condition.exists)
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
    is_unchanged = isinstance(result.reply, RingChanged) and not result.reply.changed
    if isinstance(command, LeaveRing) and condition.exists and is_unchanged:
        raise refuse(UnknownMember, ring=ring, member=command.member)
    return result


def _check(
    context: AppContext, request: Request, command: _Change, ring: str, condition: Condition
) -> None:
    """Check the conditions that no command checks.

    Versions only rise, so a version that the client has seen and that is not current now will not
    be current when the change is applied.
    """
    key = idempotency_key(request)
    if (
        key
        and condition.versions
        and context.machine.idempotency_keys.find(request.caller.identity, key)
    ):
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


class _Get(ReadQuery):
    """The part of a ring that a read asks for.

    Attributes:
        version: an earlier version of the ring, of the last 128. Default: the current one.
        member: list only the member with this id.
    """

    version: Annotated[int | None, queries.integer()] = None
    member: Annotated[str | None, queries.NAME] = None


async def get_ring(context: AppContext, request: Request, params: _Get) -> Response:
    """Get the settings and members of a ring. The ETag is its version."""
    name = request.names[0]
    result = await read_paced(
        context, request, params, lambda: _read_ring(context, name, params.version, params.member)
    )
    ring: RingView = result.value
    tag = entity_tag(request.headers, ring.version)
    headers = result.headers + b"ETag: %b\r\n" % tag.encode()
    if is_excluded(request.headers, tag):
        text = f"If-Match failed: ring {name} is at version {ring.version}"
        return problem(PreconditionFailed(text, name=name, version=ring.version), result.revision)
    if is_cached(request.headers, tag):
        return Response(None, result.revision, status=304, headers=headers)
    return Response(_view(ring), result.revision, headers=headers)


def _read_ring(context: AppContext, name: str, version: int | None, only: str | None) -> RingView:
    """Return a ring with all its members, or with at most the member `only`."""
    rings = context.machine.rings
    if only is None:
        return rings.get(name, version)
    ring = rings.table.get(name)
    if version is not None or ring is None or ring.settings.has_partitions:
        whole = rings.get(name, version)
        return replace(whole, members=tuple(each for each in whole.members if each.id == only))
    member = rings.members.get((name, only))
    members = {} if member is None else {only: member}
    return history.view(name, history.RingVersion(ring.version, ring.settings, members))


@declare.lists("rings")
async def list_rings(context: AppContext, request: Request, params: ListQuery) -> Response:
    """List rings."""

    def query() -> dict[str, Any]:
        found = context.machine.rings.page(params.prefix, params.after, params.limit + 1)
        rows, cursor = page(found, params.limit, lambda row: row[0])
        rings = [{"name": name, "version": version} for name, version in rows]
        return {"rings": rings, "next": cursor}

    return await read_paced(context, request, params, query)


def _tag(version: int) -> bytes:
    return b'ETag: "%d"\r\n' % version


def _changed(
    context: AppContext, request: Request, command: Command, result: CommandResult
) -> Response:
    if isinstance(result.reply, RingInUse) and isinstance(command, PutRing):
        error = _name_settings(context, command, result.reply)
        return problem(error, result.revision, headers=replay_header(result))
    tag = _tag(result.reply.version) if isinstance(result.reply, RingChanged) else b""
    return to_response(result, _change_view, tag)


def _name_settings(context: AppContext, command: PutRing, error: RingInUse) -> RingInUse:
    """Return the error with the settings that differ from those of the ring.

    The stored error lacks them, and its fields are frozen in the released feature levels.
    """
    rings, name = context.machine.rings, command.name
    ring = rings.table.get(name)
    found = ring and fixed_differences(command, ring.settings, rings.layouts.partitions(name))
    if not found:  # the ring has changed since the command was rejected
        text = f"ring {name} had other settings, and was in use; read it again and retry"
        return RingInUse(text, **error.fields, settings=[])
    changes = " and ".join(
        f"{setting} from {_shown(present)} to {_shown(requested)}"
        for setting, (present, requested) in found.items()
    )
    text = (
        f"this request would change {changes}, which ring {name} does not allow while it has"
        f" members or waits for a former one; pass the ring's present {' and '.join(found)} (an"
        " omitted setting is reset to its default), or use a new ring"
    )
    return RingInUse(text, **error.fields, settings=list(found))


def _shown(setting: object) -> str:
    return "a list of names" if isinstance(setting, tuple) else str(setting).lower()


def _change_view(reply: RingChanged) -> schemas.RingChanged:
    return {"name": reply.name, "version": reply.version, "changed": reply.changed}


def _deleted(reply: RingDeleted) -> schemas.RingVersion:
    return {"name": reply.name, "version": reply.version}


def _view(ring: RingView) -> schemas.Ring:
    view: schemas.Ring = {
        "name": ring.name,
        "version": ring.version,
        "virtual_nodes": ring.virtual_nodes,
        "replicas": ring.replicas,
        "hash": ring.hash,
        "handoff": ring.handoff,
        "members": [member_view(member.id, member, ring.dealt) for member in ring.members],
    }
    if ring.partitions is not None:
        view["partitions"] = partitions_view(ring.partitions)
    return view


def partitions_view(partitions: Partitions) -> int | list[str]:
    """Return the API form of a ring's partitions."""
    return partitions if isinstance(partitions, int) else list(partitions)


def member_view(name: str, member: Member | MemberView, dealt: Dealt | None) -> results.MemberState:
    """Return the API form of a member."""
    view: results.MemberState = {"id": name, "weight": member.weight, "state": member.state}
    if member.address is not None:
        view["address"] = member.address
    if member.zone is not None:
        view["zone"] = member.zone
    if member.session is not None:
        view["session"] = member.session
    if member.meta is not None:
        view["meta"] = member.meta
    if dealt is not None:
        view["partitions"] = list(dealt[name])
    return view


_RING, _MEMBER = "/v1/rings/{name}", "/v1/rings/{name}/members/{id}"
_conditional = partial(declare.write, execute=_submit_if, conditional=True)
_of_member = partial(_conditional, respond=_changed)

of_rings = declare.collection("rings", name="The name of the ring.", id="The id of the member.")

ROUTES = of_rings(
    declare.route("GET", "/v1/rings", list_rings, schemas.Rings),
    declare.route(
        "GET",
        _RING,
        get_ring,
        schemas.Ring,
        conditional=True,
    ),
    _conditional("PUT", _RING, put_ring, schemas.RingChanged, respond=_changed),
    _conditional("DELETE", _RING, delete_ring, schemas.RingVersion, _deleted, priority=True),
    _of_member("PUT", _MEMBER, put_member, schemas.RingChanged),
    _of_member("DELETE", _MEMBER, delete_member, schemas.RingChanged, priority=True),
    declare.write("POST", f"{_MEMBER}/ack", acknowledge, schemas.RingChanged, respond=_changed),
    *ring_lookups.ROUTES,
)
