"""The list of all routes, and the application built from it."""

from collections.abc import Callable, Iterable

from raftcoord.server.api.router import Router
from raftcoord.server.context import AppContext
from raftcoord.server.http.origins import Origins
from raftcoord.server.http.server import HttpApp
from raftcoord.server.routes import (
    access,
    cluster,
    console,
    elections,
    locks,
    metrics,
    once,
    openapi,
    rings,
    sessions,
    simple,
    snapshot,
    status,
    stream,
    transactions,
    watch,
)
from raftcoord.server.routes import multi_locks as bundles

V1 = (
    *status.ROUTES,
    *cluster.ROUTES,
    *access.ROUTES,
    *snapshot.ROUTES,
    *sessions.ROUTES,
    *bundles.ROUTES,
    *locks.ROUTES,
    *elections.ROUTES,
    *once.ROUTES,
    *rings.ROUTES,
    *transactions.ROUTES,
    *watch.ROUTES,
    *stream.ROUTES,
)

_BESIDE = (*console.ROUTES, *metrics.ROUTES)

ALL = openapi.described(*V1, *_BESIDE, *simple.ROUTES)


def build(
    front: AppContext,
    *,
    revision: Callable[[], int],
    incident: Callable[[], str],
    hosts: Iterable[str] = (),
    simple_protocol: bool = True,
) -> HttpApp:
    """Build the HTTP application of a node.

    Args:
        revision: returns the current revision of the state.
        incident: returns a new id for an unexpected error.
        hosts: host names of this node besides localhost.
        simple_protocol: whether to serve /lock and /transaction.
    """
    routes = ALL if simple_protocol else openapi.described(*V1, *_BESIDE)
    front.requests.routes = {route.handler: route for route in routes}
    return HttpApp(Router(routes), Origins(hosts), front, revision, incident)
