"""/, /docs and /console: the web console, served entirely by this node.

The response headers make the browser load and run only these files, forbid framing, and prevent
text from being parsed as HTML (Content Security Policy 3, Trusted Types).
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
"""Addresses that a policy can contain, which excludes IPv6 addresses."""
_SEE: Final = {
    "/": "this address in a browser: the cluster, live",
    "/docs": "the API, to be tried in a browser",
    "/openapi.json": "the API for programs",
    "/v1/status": "how this node is",
    "/v1/cluster": "how the cluster is",
}


async def welcome(front: AppContext, call: Request) -> Response:
    """Get the web console in a browser, or a short description of the node otherwise."""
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
    """Get the interactive API reference."""
    call.query()
    return _page(front, call, "docs.html")


async def file(front: AppContext, call: Request) -> Response:
    """Get a static file of the web console."""
    call.query()
    found = FILES.get(call.names[0])
    if found is None:
        raise NotFound("the console has no such file", path=call.names[0][:200])
    return _answer(call, found, _GUARDS)


def _page(front: AppContext, call: Request, name: str) -> Response:
    """Serve a page. Its policy lets it probe the other members if this node stops responding."""
    members = members_of(front.status()).values()
    others = [f" {one.http}" for one in members if _ADDRESS.fullmatch(one.http)]
    policy = _POLICY.format("".join(others))
    guards = b"Content-Security-Policy: %b\r\nVary: Accept\r\n%b" % (policy.encode(), _GUARDS)
    return _answer(call, FILES[name], guards)


def _answer(call: Request, found: File, guards: bytes) -> Response:
    # Always revalidate, so that a page never mixes files from before and after an upgrade.
    headers = b"ETag: %b\r\nCache-Control: no-cache\r\n%b" % (found.tag.encode(), guards)
    if is_known(call.request, found.tag):
        return Response(None, status=304, headers=headers, media=found.media)
    return Response(found.data, headers=headers, media=found.media)


ROUTES = (
    Route("GET", "/", welcome, schemas.Welcome),
    Route("GET", "/docs", docs),
    Route("GET", "/console/{file}", file),
)
