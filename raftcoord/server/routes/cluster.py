"""/v1/cluster and /v1/snapshot: membership, leadership transfer and backups."""

from msgspec import Struct

from raftcoord.consensus.settings import NodeStatus, PeerStatus, Role
from raftcoord.errors import Malformed, NotReady
from raftcoord.server.api import fields, schemas
from raftcoord.server.api.request import Body, Request
from raftcoord.server.api.response import NO_STORE, Response
from raftcoord.server.api.router import Handler, Route
from raftcoord.server.context import KEY, AppContext
from raftcoord.server.operations.health import is_cut_off, problems_of
from raftcoord.server.operations.members import Members, members_of


class _Transfer(Struct, forbid_unknown_fields=True, gc=False):
    to: str | None = None


_TRANSFER = Body(_Transfer, {"to": "a member that votes; whoever is furthest where it is missing"})


async def get_cluster(front: AppContext, call: Request) -> Response:
    """Get the leader, members and problems of the cluster, as this node sees them."""
    call.query()
    status = front.status()
    view: schemas.Cluster = {
        "cluster": status.cluster,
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
            }
            for name, member in members_of(status).items()
        ],
        "problems": problems_of(front),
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


async def remove_member(front: AppContext, call: Request) -> Response:
    """Remove a member from the cluster."""
    call.query()
    members = _members(front, call, remove_member)
    name = fields.name("id", call.names[0])
    return Response({"id": name}, await members.remove(name))


async def transfer(front: AppContext, call: Request) -> Response:
    """Transfer leadership to another member."""
    call.query()
    body = await call.body(_TRANSFER)
    to = None if body.to is None else fields.name("to", body.to)
    status = await _members(front, call, transfer).transfer(to)
    return Response({"leader": status.leader, "term": status.term}, status.revision)


def _members(front: AppContext, call: Request, handler: Handler) -> Members:
    if KEY in call.request.headers:
        # These requests bypass the state machine, which stores the responses for idempotency keys.
        raise Malformed(f"{KEY} is not heeded by this route", field=KEY, allowed="no such header")
    if front.members is None:
        raise NotReady("this cluster is in memory alone and has one member", reason="in-memory")
    # The state machine does not authorize these requests, so the local state must be current. A new
    # leader may not have applied the entry that enabled access control yet.
    status = front.status()
    if status.role == "leader" and not status.ready:
        raise NotReady(f"{status.id} has just begun to lead; try again", reason="not-now")
    front.auth.check(front.gateway, call, front.requests.routes[handler])
    return front.members


ROUTES = (
    Route("GET", "/v1/cluster", get_cluster, schemas.Cluster),
    Route("DELETE", "/v1/cluster/members/{id}", remove_member, schemas.MemberRemoved),
    Route("POST", "/v1/cluster/transfer", transfer, schemas.Transferred, _TRANSFER),
)
