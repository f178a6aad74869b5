"""/metrics: for Prometheus."""

from prometheus_client import CONTENT_TYPE_LATEST

from raftcoord.server.api.request import Request
from raftcoord.server.api.response import NO_STORE, Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import AppContext
from raftcoord.server.operations.metrics import render


async def get_metrics(front: AppContext, call: Request) -> Response:
    """Get this node's metrics in the Prometheus text format."""
    call.query()
    return Response(render(front), headers=NO_STORE, media=CONTENT_TYPE_LATEST.encode())


ROUTES = (Route("GET", "/metrics", get_metrics),)
