"""/openapi.json: the OpenAPI 3.1 description of the API.

It is generated from the structs that requests are decoded into, the types that responses are
checked against, and the docstrings of the handlers.
"""

from collections.abc import Iterable
from functools import cache
from typing import Any, Final

import msgspec

from raftcoord import __version__
from raftcoord.server.api import fields, schemas
from raftcoord.server.api.conditions import HEADERS
from raftcoord.server.api.media import JSON, MSGPACK
from raftcoord.server.api.request import Body, Request
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import KEY, PAGE, AppContext

_REFERENCE: Final = "#/components/schemas/{name}"
_NUMBERS: Final = ("sessions", "transactions")
"""Collections whose entries have numeric ids."""
_WHOLE: Final = {"type": "integer", "minimum": 0}
_TEXT: Final = {"type": "string"}
_QUERY: Final[dict[str, tuple[dict[str, Any], str]]] = {
    "after": (_TEXT, "where the page before ended: its `next`"),
    "consistency": ({"enum": ["linearizable", "stale"]}, "stale: what this node has, however old"),
    "expire": (_TEXT, "seconds; 0 frees the lock"),
    "from": (_WHOLE, "a version of the ring"),
    "key": (_TEXT, "whose member, or which transaction, is asked for"),
    "limit": ({"type": "integer", "minimum": 1, "maximum": PAGE}, "entries of a page"),
    "member": (_TEXT, "a member of the ring"),
    "min_revision": (_WHOLE, "wait until this node has that revision, up to 5 s"),
    "n": ({"type": "integer", "minimum": 1}, "how many members"),
    "prefix": (_TEXT, "only what begins with it"),
    "since": (_WHOLE, "a revision that was seen; what came after it is told"),
    "state": ({"enum": ["open", "committed", "aborted", "finished"]}, "only those"),
    "to": (_WHOLE, "a version of the ring; the present one where it is missing"),
    "token": (_WHOLE, "only this grant"),
    "value": (_TEXT, "what frees the lock again"),
    "version": (_WHOLE, "of the ring; the present one where it is missing"),
    "wait": ({"type": "number", "minimum": 0}, "seconds for a decision"),
}
_MEDIA: Final = (JSON, MSGPACK)
_CONDITIONS: Final = {
    "If-Match": "entity tags: the versions that the request is for; * for whatever exists",
    "If-None-Match": "entity tags; a PUT with * only creates, and a GET gives 304 for a known one",
}
_NEEDED: Final = {
    "/lock": ("key", "expire", "value"),
    "/v1/rings/{name}/lookup": ("key",),
    "/v1/rings/{name}/plan": ("from",),
    "/v1/rings/{name}/ranges": ("member",),
}
"""Required query parameters, by path."""
_TAGS: Final = {
    **dict.fromkeys(("identities", "credentials", "roles"), "access"),
    **dict.fromkeys(("status", "livez", "readyz", "metrics", "snapshot"), "node"),
    **dict.fromkeys(("watch", "stream"), "changes"),
    **dict.fromkeys(("lock", "transaction"), "simple protocol"),
    **dict.fromkeys(("", "docs", "console", "openapi.json"), "pages"),
}
"""Tags of the routes that are not tagged with their first path segment."""
_OTHER: Final = {
    "/console/{file}": ("200", "text/javascript", "A part of the pages at / and /docs."),
    "/docs": ("200", "text/html", "All of this as a page, to be tried."),
    "/metrics": ("200", "text/plain", "What this node counts, for Prometheus."),
    "/v1/snapshot": ("200", "application/octet-stream", "A backup of everything."),
    "/v1/stream": ("101", None, "A WebSocket; see the page of the API."),
    "/v1/watch": ("200", "text/event-stream", "Every change, in order and once."),
}
"""Status, media type and description of the responses that have no schema."""


def described(*others: Route) -> tuple[Route, ...]:
    """Return the given routes plus /openapi.json, which describes all of them."""

    async def describe(front: AppContext, call: Request) -> Response:
        call.query()
        return Response(document(routes))

    routes = (*others, Route("GET", "/openapi.json", describe))
    return routes


@cache
def document(routes: tuple[Route, ...]) -> dict[str, Any]:
    """Build the OpenAPI document."""
    answers = {route.answer for route in routes if route.answer is not None}
    named = sorted((*answers, schemas.Problem), key=lambda shape: str(shape.__name__))
    _, json_schemas = msgspec.json.schema_components(named, ref_template=_REFERENCE)
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "raftcoord",
            "version": __version__,
            "description": "Locks, elections, rings and transactions. Durations are seconds.",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "paths": paths,
        "components": {"schemas": json_schemas},
    }


def _operation(route: Route) -> dict[str, Any]:
    first, _, _ = route.path.removeprefix("/v1").strip("/").replace(":", "/").partition("/")
    name = route.handler.__name__
    operation: dict[str, Any] = {
        "operationId": f"{route.handler.__module__.rpartition('.')[2]}.{name}",
        "tags": [_TAGS.get(first, first)],
        "parameters": [*_of_path(route), *_of_query(route), *_headers(route)],
        "responses": {**_answered(route), "default": _PROBLEM},
    }
    if route.body is not None:
        schema = _of_body(route.body)
        content = {media: {"schema": schema} for media in _MEDIA}
        operation["requestBody"] = {"required": "required" in schema, "content": content}
    return operation


def _of_path(route: Route) -> Iterable[dict[str, Any]]:
    number = route.path.split("/")[2:3] in [[kind] for kind in _NUMBERS]
    name = {"type": "string", "minLength": 1, "maxLength": 256, "description": fields.NAME_ALLOWED}
    for part in route.path.split("/"):
        if part.startswith("{"):
            schema = _WHOLE if number else name
            yield {"name": part[1:-1], "in": "path", "required": True, "schema": schema}


def _of_query(route: Route) -> Iterable[dict[str, Any]]:
    needed = _NEEDED.get(route.path, ())
    for word in route.query:
        schema, said = _QUERY[word]
        yield {
            "name": word,
            "in": "query",
            "required": word in needed,
            "schema": schema,
            "description": said,
        }


def _headers(route: Route) -> Iterable[dict[str, Any]]:
    if route.method != "GET" and not route.path.startswith("/v1/cluster/"):
        said = "under which this request can be sent again: it is done once, and answered alike"
        yield {"name": KEY, "in": "header", "schema": _TEXT, "description": said}
    if route.conditional:
        for name in HEADERS:
            yield {"name": name, "in": "header", "schema": _TEXT, "description": _CONDITIONS[name]}


def _of_body(body: Body[Any]) -> dict[str, Any]:
    """Return the schema of a request body, with each field's allowed values as its description."""
    (schema,), parts = msgspec.json.schema_components([body.shape], ref_template=_REFERENCE)
    whole: dict[str, Any] = _inlined(schema, parts)
    whole.pop("title", None)
    for field, about in whole.get("properties", {}).items():
        if field in body.allowed:
            about["description"] = body.allowed[field]
    return whole


def _inlined(schema: Any, parts: dict[str, Any]) -> Any:
    """Replace references by their definitions, which only this request body uses."""
    if isinstance(schema, list):
        return [_inlined(item, parts) for item in schema]
    if not isinstance(schema, dict):
        return schema
    if "$ref" in schema:
        return _inlined(parts[schema["$ref"].rpartition("/")[2]], parts)
    return {key: _inlined(item, parts) for key, item in schema.items()}


def _answered(route: Route) -> dict[str, Any]:
    if route.answer is None:
        status, media, said = _OTHER.get(route.path, ("200", "application/json", "This."))
        content: dict[str, Any] = {} if media is None else {"content": {media: {}}}
        return {status: {"description": said, **content}}
    schema = {"$ref": _REFERENCE.format(name=route.answer.__name__)}
    said = " ".join((route.answer.__doc__ or route.answer.__name__).split())
    found: dict[str, Any] = {
        "200": {"description": said, "content": {media: {"schema": schema} for media in _MEDIA}}
    }
    if route.conditional and route.method == "GET":
        tag = {"schema": _TEXT, "description": "the version, in quotes; MessagePack has its own"}
        found["200"]["headers"] = {"ETag": tag}
        found["304"] = {"description": "The client has this version.", "headers": {"ETag": tag}}
    return found


_PROBLEM: Final = {
    "description": "An error; what was refused was not executed.",
    "content": {
        "application/problem+json": {"schema": {"$ref": _REFERENCE.format(name="Problem")}}
    },
}
