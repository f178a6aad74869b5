"""/, /docs and /console: the web console, served entirely by this node.

The response headers make the browser load and run only these files, forbid framing, and prevent
text from being parsed as HTML (Content Security Policy 3, Trusted Types).
"""

import re
from typing import Final

from raftcoord import __version__
from raftcoord.errors import NotFound
from raftcoord.server.console import FILES, File
from raftcoord.server.context import AppContext
from raftcoord.server.handling.conditions import is_cached
from raftcoord.server.handling.media import accepts_html
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import NO_STORE, Response
from raftcoord.server.handling.route import Untyped
from raftcoord.server.operations.leader.members import members_of
from raftcoord.server.routes import declare
from raftcoord.server.schemas import cluster as schemas

_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'{};"
    " base-uri 'none'; form-action 'none'; frame-ancestors 'none';"
    " require-trusted-types-for 'script'; trusted-types 'none'"
)
_SECURITY_HEADERS: Final = (
    b"X-Content-Type-Options: nosniff\r\n"
    b"Referrer-Policy: no-referrer\r\n"
    b"Cross-Origin-Opener-Policy: same-origin\r\n"
    b"Cross-Origin-Resource-Policy: same-origin\r\n"
)
_ADDRESS: Final = re.compile(r"[\w.-]+:\d{1,5}", re.ASCII)
"""Addresses that a policy can contain, which excludes IPv6 addresses."""
_LINKS: Final = {
    "/": "the web console, when opened in a browser",
    "/docs": "the interactive API reference",
    "/openapi.json": "the OpenAPI description",
    "/v1/status": "the state of this node",
    "/v1/cluster": "the state of the cluster",
}


async def welcome(context: AppContext, request: Request) -> Response:
    """Get the web console in a browser, or a short description of the node otherwise."""
    if accepts_html(request.headers):
        return _page(context, request, "console.html")
    status = context.status()
    view: schemas.Welcome = {
        "node": status.id,
        "cluster": status.cluster,
        "leader": status.leader,
        "version": __version__,
        "see": _LINKS,
    }
    return Response(view, status.revision, headers=NO_STORE)


async def docs(context: AppContext, request: Request) -> Response:
    """Get the interactive API reference."""
    return _page(context, request, "docs.html")


async def file(context: AppContext, request: Request) -> Response:
    """Get a static file of the web console."""
    asset = FILES.get(request.names[0])
    if asset is None:
        raise NotFound("the console has no such file", path=request.names[0][:200])
    return _file_response(request, asset, _SECURITY_HEADERS)


def _page(context: AppContext, request: Request, name: str) -> Response:
    """Serve a page. Its policy lets it probe the other members if this node stops responding."""
    members = members_of(context.status()).values()
    others = [f" {one.http}" for one in members if _ADDRESS.fullmatch(one.http)]
    policy = _POLICY.format("".join(others))
    security = b"Content-Security-Policy: %b\r\nVary: Accept\r\n%b" % (
        policy.encode(),
        _SECURITY_HEADERS,
    )
    return _file_response(request, FILES[name], security)


def _file_response(request: Request, asset: File, security: bytes) -> Response:
    # Always revalidate, so that a page never mixes files from before and after an upgrade.
    headers = b"ETag: %b\r\nCache-Control: no-cache\r\n%b" % (asset.tag.encode(), security)
    if is_cached(request.headers, asset.tag):
        return Response(None, status=304, headers=headers, media=asset.media)
    return Response(asset.data, headers=headers, media=asset.media)


ROUTES = declare.group(
    declare.route("GET", "/", welcome, schemas.Welcome, is_page=True),
    declare.route(
        "GET",
        "/docs",
        docs,
        is_page=True,
        untyped=Untyped("text/html", "The interactive API reference."),
    ),
    declare.route(
        "GET",
        "/console/{file}",
        file,
        parameters={"file": "The name of the file."},
        untyped=Untyped("text/javascript", "A static file of / and /docs."),
    ),
    public=True,
    tag="pages",
)
