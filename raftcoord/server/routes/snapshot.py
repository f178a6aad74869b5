"""/v1/snapshot: a backup of everything."""

from raftcoord.errors import NotReady
from raftcoord.server.api.request import Request
from raftcoord.server.api.response import NO_STORE, Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import AppContext


async def get_snapshot(front: AppContext, call: Request) -> Response:
    """Download a backup: one checksummed file with every write acknowledged before the request."""
    call.query()
    if front.snapshot is None:
        raise NotReady("this cluster is in memory alone and has no backups", reason="in-memory")
    _, revision = await front.gateway.read(lambda: None)
    file = await front.snapshot(revision)
    marker = file.marker
    headers = (
        b"Content-Length: %d\r\nContent-Disposition: attachment; filename=raftcoord-%d.snap\r\n"
        % (marker.size, file.revision)
    )
    return Response(None, file.revision, headers=NO_STORE + headers, file=file)


ROUTES = (Route("GET", "/v1/snapshot", get_snapshot),)
