"""/v1/status, /livez, /readyz and /metrics: monitoring of this node."""

from typing import Annotated

from raftcoord.commands import Need
from raftcoord.consensus.status import NodeStatus, PeerStatus
from raftcoord.errors import NotReady
from raftcoord.server.context import AppContext
from raftcoord.server.handling import queries
from raftcoord.server.handling.media import metrics_type
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import NO_STORE, Response, Small
from raftcoord.server.handling.route import Untyped
from raftcoord.server.operations.health.checks import is_cut_off
from raftcoord.server.operations.telemetry.metrics import render
from raftcoord.server.routes import declare
from raftcoord.server.schemas import cluster as schemas


async def get_status(context: AppContext, request: Request) -> Response:
    """Get this node's role, term, revision, peers, feature levels and alarms."""
    status = context.status()
    # A client reads it before it renews on a new connection, so it must not queue with long work.
    return Response(Small(_view(context, status)), status.revision, headers=NO_STORE)


async def live(context: AppContext, request: Request) -> Response:
    """Check that the process responds."""
    return Response({"status": "live"}, headers=NO_STORE)


class _Ready(queries.Query):
    """The conditions of readiness.

    Attributes:
        reached: `true` also requires that all live voters have connected to this node. Default:
            false.
    """

    reached: Annotated[bool, queries.SWITCH] = False


async def ready(context: AppContext, request: Request, params: _Ready) -> Response:
    """Check that this node knows the leader and has caught up with it.

    If not, the status is 503. A node that was started with `--auto` must also be a voter.
    """
    status = context.status()
    if context.departure.has_begun:
        raise NotReady(f"{status.id} is stopping", reason="stopping")
    if not status.ready or not context.gateway.is_open:
        disk = "; its disk hangs: check the volume" if status.disk_hangs else ""
        raise NotReady(
            f"{status.id} is {status.role}, leader {status.leader or 'unknown'}{disk}",
            reason="no-leader" if status.leader is None else "catching-up",
        )
    if params.reached and context.require_reached is not None:
        await context.require_reached()
    return Response({"status": "ready"}, status.revision, headers=NO_STORE)


def _view(context: AppContext, status: NodeStatus) -> schemas.Status:
    return {
        "node": status.id,
        "cluster": status.cluster,
        "origin": status.origin or None,
        **context.stand_in,
        "role": status.role,
        "cut_off": is_cut_off(status),
        "leader": status.leader,
        "leader_http": status.leader_http,
        "term": status.term,
        "revision": status.revision,
        "commit": status.commit,
        "last": status.last,
        "ready": status.ready,
        "full": status.full,
        "ancestors": [
            {"cluster": lost.cluster, "last_transaction": lost.last}
            for lost in context.machine.transactions.ancestors
        ],
        "clock": status.time / 1000,
        "level": status.level,
        "knows_level": status.known,
        "peers": {name: _peer(peer) for name, peer in status.peers.items()},
        "counters": status.counters,
        "alarms": [
            {
                "index": alarm.index,
                "what": _alarm_subject(context, alarm.what),
                "error": alarm.error,
            }
            for alarm in context.machine.alarms
        ],
        "sync_seconds": status.sync_seconds,
        "damaged": bool(status.damaged),
        "standbys": len(context.standbys),
    }


def _alarm_subject(context: AppContext, what: str) -> str:
    """Describe an alarm. This route is public, so omit the resource name unless all may read it."""
    return what.partition(" ")[0] if context.auth.is_restricted(context.machine) else what


def _peer(peer: PeerStatus) -> schemas.Peer:
    return {
        "connected": peer.connected,
        "voter": peer.voter,
        "peer": peer.peer,
        "http": peer.http,
        "match": peer.match,
        "lag": peer.lag,
        "knows_level": peer.level,
    }


async def get_metrics(context: AppContext, request: Request) -> Response:
    """Get this node's metrics in the Prometheus text format."""
    text = await render(context, request.caller.identity)
    return Response(text, headers=NO_STORE, media=metrics_type(request.headers))


ROUTES = declare.group(
    declare.route("GET", "/v1/status", get_status, schemas.Status, public=True),
    declare.route("GET", "/livez", live, schemas.Alive, public=True, is_probe=True, any_host=True),
    declare.route(
        "GET", "/readyz", ready, schemas.Alive, public=True, is_probe=True, any_host=True
    ),
    declare.route(
        "GET",
        "/metrics",
        get_metrics,
        needs=Need("read", "cluster"),
        id_prefix="metrics",
        untyped=Untyped("text/plain", "This node's Prometheus metrics."),
    ),
    priority=True,
    tag="node",
)
