"""/metrics: for Prometheus."""

from prometheus_client import CONTENT_TYPE_LATEST

from raftcoord.server.api.request import Call
from raftcoord.server.api.response import NO_STORE, Answer
from raftcoord.server.api.router import Route
from raftcoord.server.context import Front
from raftcoord.server.operations.metrics import render


async def get_metrics(front: Front, call: Call) -> Answer:
    """GET /metrics → what this node counts, in the text format of Prometheus"""
    call.query()
    return Answer(render(front), headers=NO_STORE, media=CONTENT_TYPE_LATEST.encode())


ROUTES = (Route("GET", "/metrics", get_metrics),)
