"""/, /docs and /console: pages for people, from this node alone.

Their browser holds them to it: nothing is loaded or run but these files, no other page can put them
into a frame, and no text can become HTML (Content Security Policy 3, Trusted Types).
"""

import re
from typing import Final

from raftcoord import __version__
from raftcoord.errors import NotFound
from raftcoord.server.api import schemas
from raftcoord.server.api.conditions import is_known
from raftcoord.server.api.media import accepts_html
from raftcoord.server.api.request import Request
from raftcoord.server.api.response import NO_STORE, Response
from raftcoord.server.api.router import Route
from raftcoord.server.console import FILES, File
from raftcoord.server.context import AppContext
from raftcoord.server.operations.members import members_of

_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'{};"
    " base-uri 'none'; form-action 'none'; frame-ancestors 'none';"
    " require-trusted-types-for 'script'; trusted-types 'none'"
)
_GUARDS: Final = (
    b"X-Content-Type-Options: nosniff\r\n"
    b"Referrer-Policy: no-referrer\r\n"
    b"Cross-Origin-Opener-Policy: same-origin\r\n"
    b"Cross-Origin-Resource-Policy: same-origin\r\n"
)
_ADDRESS: Final = re.compile(r"[\w.-]+:\d{1,5}", re.ASCII)
"""What can stand in a policy; an IPv6 address cannot."""
_SEE: Final = {
    "/": "this address in a browser: the cluster, live",
    "/docs": "the API, to be tried in a browser",
    "/openapi.json": "the API for programs",
    "/v1/status": "how this node is",
    "/v1/cluster": "how the cluster is",
}


async def welcome(front: AppContext, call: Request) -> Response:
    """GET / → the console for a browser, {node, cluster, leader, version, see} for others"""
    call.query()
    if accepts_html(call.request):
        return _page(front, call, "console.html")
    status = front.status()
    view: schemas.Welcome = {
        "node": status.id,
        "cluster": status.cluster,
        "leader": status.leader,
        "version": __version__,
        "see": _SEE,
    }
    return Response(view, status.revision, headers=NO_STORE)


async def docs(front: AppContext, call: Request) -> Response:
    """GET /docs → a page that lists the API, and sends requests"""
    call.query()
    return _page(front, call, "docs.html")


async def file(front: AppContext, call: Request) -> Response:
    """GET /console/{file} → a part of these pages"""
    call.query()
    found = FILES.get(call.names[0])
    if found is None:
        raise NotFound("the console has no such file", path=call.names[0][:200])
    return _answer(call, found, _GUARDS)


def _page(front: AppContext, call: Request, name: str) -> Response:
    """A page, which may find out whether other members answer, where this node does not."""
    members = members_of(front.status()).values()
    others = [f" {one.http}" for one in members if _ADDRESS.fullmatch(one.http)]
    policy = _POLICY.format("".join(others))
    guards = b"Content-Security-Policy: %b\r\nVary: Accept\r\n%b" % (policy.encode(), _GUARDS)
    return _answer(call, FILES[name], guards)


def _answer(call: Request, found: File, guards: bytes) -> Response:
    # Asked for anew each time: after an upgrade the parts of a page belong together.
    headers = b"ETag: %b\r\nCache-Control: no-cache\r\n%b" % (found.tag.encode(), guards)
    if is_known(call.request, found.tag):
        return Response(None, status=304, headers=headers, media=found.media)
    return Response(found.data, headers=headers, media=found.media)


ROUTES = (
    Route("GET", "/", welcome, schemas.Welcome),
    Route("GET", "/docs", docs),
    Route("GET", "/console/{file}", file),
)
