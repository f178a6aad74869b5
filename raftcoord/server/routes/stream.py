"""/v1/stream: all other routes on one WebSocket (`server.http.stream` says how)."""

from aiohttp.web import WebSocketResponse

from raftcoord.errors import Malformed, NotReady
from raftcoord.server.api.request import Request
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import AppContext


async def stream(front: AppContext, call: Request) -> Response:
    """Open a WebSocket that carries many concurrent requests."""
    call.query()
    if "Upgrade" not in call.request.headers or not WebSocketResponse().can_prepare(call.request):
        detail = "this is no handshake of a WebSocket (RFC 6455 §4.1)"
        raise Malformed(detail, field="Upgrade", allowed="websocket")
    if not front.gateway.is_open:
        raise NotReady("this node is stopping; ask another", reason="stopping")
    return Response(None, upgrade=True)


ROUTES = (Route("GET", "/v1/stream", stream, head=False),)
