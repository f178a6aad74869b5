"""The list of all routes, and the application built from it."""

from collections.abc import Callable, Iterable
from functools import partial

from raftcoord.server.connections.dispatch import HttpApp
from raftcoord.server.connections.http2 import Handover, Http2Protocol, NoGrpc
from raftcoord.server.connections.origins import Origins
from raftcoord.server.context import AppContext
from raftcoord.server.flow.pacing import Pacer
from raftcoord.server.handling.router import Router
from raftcoord.server.routes import (
    access,
    budget,
    cluster,
    console,
    elections,
    etcd,
    holdings,
    keys,
    locks,
    multi_locks,
    once,
    openapi,
    ring_watches,
    rings,
    sessions,
    simple,
    status,
    transactions,
    watch,
    workers,
)
from raftcoord.server.routes.dtm import handlers as dtm

_WITHOUT_SIMPLE = (
    *status.ROUTES,
    *cluster.ROUTES,
    *budget.ROUTES,
    *access.ROUTES,
    *sessions.ROUTES,
    *holdings.ROUTES,
    *multi_locks.ROUTES,
    *locks.ROUTES,
    *elections.ROUTES,
    *once.ROUTES,
    *keys.ROUTES,
    *rings.ROUTES,
    *ring_watches.ROUTES,
    *transactions.ROUTES,
    *workers.ROUTES,
    *watch.ROUTES,
    *console.ROUTES,
)


ALL = openapi.with_openapi(*_WITHOUT_SIMPLE, *simple.ROUTES)


def build(
    context: AppContext,
    *,
    revision: Callable[[], int],
    incident: Callable[[], str],
    hosts: Iterable[str] = (),
    simple_protocol: bool = True,
    dtm_protocol: bool = False,
    etcd_protocol: bool = False,
) -> HttpApp:
    """Build the HTTP application of a node.

    Args:
        revision: returns the current revision of the state.
        incident: returns a new id for an unexpected error.
        hosts: host names of this node besides localhost.
        simple_protocol: whether to serve /lock and /transaction.
        dtm_protocol: whether to serve /api/dtmsvr, which /openapi.json does not describe.
        etcd_protocol: whether to serve /v3 and gRPC, which it does not describe either.
    """
    routes = ALL if simple_protocol else openapi.with_openapi(*_WITHOUT_SIMPLE)
    if dtm_protocol:
        routes += dtm.ROUTES
    if etcd_protocol:
        routes += etcd.ROUTES
    router = Router(routes)
    app = HttpApp(router, Origins(hosts, router), context, revision, incident)
    if etcd_protocol:
        app.http2 = _grpc(app)
    return app


def _grpc(app: HttpApp) -> Callable[[Handover], Http2Protocol]:
    """Return the factory of gRPC connections. A later import would stall the running node."""
    try:
        from raftcoord.server.grpc.connection import GrpcConnection
    except ImportError as error:
        remedy = "install raftcoord's extra `grpc` (the packages h2 and protobuf), and restart"
        return NoGrpc(f"{error}; {remedy}")
    return partial(GrpcConnection, app, Pacer(app.context.requests.now))
