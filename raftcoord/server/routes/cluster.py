"""/v1/cluster and /v1/snapshot: membership, leadership transfer and backups."""

import time
from functools import partial
from typing import Annotated

from raftcoord.commands import BackupRecorded, Need, RecordBackup
from raftcoord.commands.backups import MAY_BACK_UP
from raftcoord.consensus.status import NodeStatus, PeerStatus, Role
from raftcoord.errors import NotReady
from raftcoord.machine.successor import without_history
from raftcoord.server.context import AppContext, seconds
from raftcoord.server.handling.conditions import unsupported
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import NO_STORE, Response
from raftcoord.server.handling.route import Untyped
from raftcoord.server.handling.submit import IDEMPOTENCY_KEY
from raftcoord.server.operations.health.access import access_warnings
from raftcoord.server.operations.health.checks import (
    disk_warnings,
    is_cut_off,
    key_warnings,
    problems_of,
    saga_warnings,
    tolerated_failures,
    transaction_warnings,
    warnings_of,
)
from raftcoord.server.operations.health_problems import report
from raftcoord.server.operations.leader.members import Members, members_of
from raftcoord.server.routes import declare
from raftcoord.server.schemas import cluster as schemas
from raftcoord.validation import fields
from raftcoord.validation.bodies import Fields
from raftcoord.validation.fields import Allowed


class _Transfer(Fields):
    """A transfer of leadership.

    Attributes:
        to: the id of the next leader.
    """

    to: Annotated[
        str | None, Allowed("a voting member; defaults to the most up-to-date one", fields.name)
    ] = None


async def get_cluster(context: AppContext, request: Request) -> Response:
    """Get the leader, members and problems of the cluster, as this node sees them."""
    backlog = await context.surveyor.survey(context.gateway, context.health)
    status = context.status()
    warnings = access_warnings(context.auth, context.machine) + warnings_of(context.machine)
    warnings += saga_warnings(backlog.runs, status.id)
    warnings += key_warnings(context.machine)
    warnings += transaction_warnings(context, status.id)
    view: schemas.Cluster = {
        "cluster": status.cluster,
        "origin": status.origin or None,
        **context.stand_in,
        "node": status.id,
        "cut_off": is_cut_off(status),
        "leader": status.leader,
        "leader_http": status.leader_http,
        "term": status.term,
        "level": status.level,
        "members": [
            {
                "id": name,
                "role": _role(status, name, member),
                "voter": member.voter,
                "connected": member.connected,
                "lag": member.lag,
                "knows_level": member.level,
                "peer": member.peer,
                "http": member.http,
                "sync_seconds": member.sync_seconds if member.connected else None,
                "version": member.version,
            }
            for name, member in members_of(status).items()
        ],
        "tolerated_failures": tolerated_failures(status),
        **report(
            problems_of(context, backlog, request.caller.identity),
            warnings + disk_warnings(status) + context.extra_warnings(),
        ),
    }
    return Response(view, status.revision, headers=NO_STORE)


def _role(status: NodeStatus, name: str, member: PeerStatus) -> Role | None:
    if name == status.id:
        return status.role
    if name == status.leader:
        return "leader"
    if not member.connected:
        return None
    return "follower" if member.voter else "learner"


async def remove_member(context: AppContext, request: Request) -> Response:
    """Remove a member from the cluster.

    It fails with `member-needed` unless a majority of the remaining voters is connected, or if the
    removal would make writes wait for a slow disk. If the member is the leader, it transfers
    leadership and responds with `not-leader`; repeat the request at the new leader.
    """
    members = _members(context, request)
    name = fields.name("id", request.names[0])
    return Response({"id": name}, await members.remove(name))


async def transfer(context: AppContext, request: Request, body: _Transfer) -> Response:
    """Transfer leadership to another member.

    Writes pause for at most a second, and none is lost. `transfer-failed` means that the leader is
    unchanged or is not `to`. `outcome-unknown` means that the node stepped down and finds no
    leader; query another node.
    """
    status = await _members(context, request).transfer(body.to)
    return Response({"leader": status.leader, "term": status.term}, status.revision)


def _members(context: AppContext, request: Request) -> Members:
    if IDEMPOTENCY_KEY in request.headers:
        # These requests bypass the state machine, which stores the responses for idempotency keys.
        raise unsupported(IDEMPOTENCY_KEY)
    if context.members is None:
        raise NotReady("an in-memory cluster has exactly one member", reason="in-memory")
    # The state machine does not authorize these requests, so the local state must be current. A new
    # leader may not have applied the entry that enabled access control yet.
    status = context.status()
    if status.role == "leader" and not status.ready:
        raise NotReady(f"{status.id} has just become leader; retry shortly", reason="not-now")
    context.auth.check(context.gateway, request, request.route)
    return context.members


async def get_snapshot(context: AppContext, request: Request) -> Response:
    """Download a backup: one checksummed file with every write acknowledged before the request."""
    if context.snapshot is None:
        raise NotReady("an in-memory cluster has no backups", reason="in-memory")
    _, revision = await context.gateway.read(lambda: None)
    file = await context.snapshot(revision)
    size = await file.prepare(without_history)
    headers = (
        b"Content-Length: %d\r\nContent-Disposition: attachment; filename=raftcoord-%d.snap\r\n"
        % (size, file.revision)
    )
    return Response(None, file.revision, headers=NO_STORE + headers, file=file)


def record_backup(context: AppContext, request: Request) -> RecordBackup:
    """Record that a backup has been stored. Only the client knows that its download is safe."""
    return RecordBackup(round(time.time() * 1000))


def _recorded(reply: BackupRecorded) -> schemas.BackupRecorded:
    return {"time": seconds(reply.time)}


_administer = partial(
    declare.route, needs=Need("admin", "cluster"), always_audited=True, keyed=False
)

ROUTES = (
    *declare.group(
        declare.route(
            "GET", "/v1/cluster", get_cluster, schemas.Cluster, needs=Need("read", "cluster")
        ),
        _administer(
            "DELETE",
            "/v1/cluster/members/{id}",
            remove_member,
            schemas.MemberRemoved,
            audit_name="cluster/{}".format,
            parameters={"id": "The id of the member."},
        ),
        _administer("POST", "/v1/cluster/transfer", transfer, schemas.Transferred),
        priority=True,
        tag="cluster",
    ),
    *declare.group(
        declare.route(
            "GET",
            "/v1/snapshot",
            get_snapshot,
            always_audited=True,
            id_prefix="snapshot",
            untyped=Untyped("application/octet-stream", "A backup of the whole state."),
        ),
        declare.write(
            "POST", "/v1/snapshot/saved", record_backup, schemas.BackupRecorded, _recorded
        ),
        needs=MAY_BACK_UP,
        tag="node",
    ),
)
