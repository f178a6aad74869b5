"""/openapi.json: the OpenAPI 3.1 description of the API.

It is generated from the structs that requests are decoded into, the types that responses are
checked against, and the docstrings of the handlers.
"""

from collections.abc import Iterable
from functools import cache
from typing import Any, Final

import msgspec

from raftcoord import __version__
from raftcoord.commands import bounds
from raftcoord.server.context import IDEMPOTENCY_KEY, MAX_PAGE_SIZE, AppContext
from raftcoord.server.handling import fields
from raftcoord.server.handling.bodies import Body
from raftcoord.server.handling.conditions import HEADERS
from raftcoord.server.handling.media import JSON, MSGPACK
from raftcoord.server.handling.problems import Problem
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.router import Route
from raftcoord.server.routes.keys.values import KEY_ALLOWED

_REFERENCE: Final = "#/components/schemas/{name}"
_NUMBERED: Final = ("sessions", "transactions")
"""Collections with numeric ids."""
_INTEGER: Final = {"type": "integer", "minimum": 0}
_TEXT: Final = {"type": "string"}
_KEY: Final = {**_TEXT, "minLength": 1, "maxLength": bounds.KEY_BYTES, "description": KEY_ALLOWED}
_QUERY: Final[dict[str, tuple[dict[str, Any], str]]] = {
    "after": (_TEXT, "the `next` value of the previous page"),
    "consistency": ({"enum": ["linearizable", "stale"]}, "stale: read local state, however old"),
    "expire": (_TEXT, "seconds; 0 releases the lock"),
    "from": (_INTEGER, "a version of the ring"),
    "if_session": (_INTEGER, "a member with another session counts as absent"),
    "key": (_TEXT, "the ring key, transaction key or lock name"),
    "limit": ({"type": "integer", "minimum": 1, "maximum": MAX_PAGE_SIZE}, "page size"),
    "member": (_TEXT, "a member of the ring"),
    "min_revision": (_INTEGER, "wait until this node has that revision, up to 5 s"),
    "n": ({"type": "integer", "minimum": 1}, "number of members to return"),
    "prefix": (_TEXT, "only names or keys with this prefix"),
    "reached": ({"type": "boolean"}, "true: also require that all live voters have connected"),
    "since": (_INTEGER, "send the changes after this revision, or version of the keys"),
    "state": (
        {"enum": ["open", "committed", "aborted", "finished", "undoing", "lost"]},
        "only this state",
    ),
    "to": (_INTEGER, "a version of the ring; defaults to the current one"),
    "token": (_INTEGER, "only this grant"),
    "until": ({"enum": ["decided", "finished"]}, "what to wait for; defaults to decided"),
    "value": (_TEXT, "the value needed to release the lock"),
    "values": ({"type": "boolean"}, "false: return the size of each value instead"),
    "version": (_INTEGER, "a version of the ring or of the keys; defaults to the current one"),
    "wait": ({"type": "number", "minimum": 0}, "seconds to wait for a decision"),
}
_MEDIA: Final = (JSON, MSGPACK)
_CONDITIONS: Final = {
    "If-Match": "entity tags of the acceptable versions; * for any existing version",
    "If-None-Match": "entity tags; a PUT with * only creates, and a GET gives 304 for a known one",
}
_REQUIRED: Final = {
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
_UNTYPED: Final = {
    "/console/{file}": ("200", "text/javascript", "A static file of / and /docs."),
    "/docs": ("200", "text/html", "The interactive API reference."),
    "/v1/keys:watch": ("200", "text/event-stream", "Every change of the keys, in order and once."),
    "/metrics": ("200", "text/plain", "This node's Prometheus metrics."),
    "/v1/rings/{name}/members/{id}/watch": ("200", "text/event-stream", "The member's ranges."),
    "/v1/rings/{name}/watch": ("200", "text/event-stream", "The ring, then its changes."),
    "/v1/snapshot": ("200", "application/octet-stream", "A backup of the whole state."),
    "/v1/stream": ("101", None, "A WebSocket; the API manual describes its frames."),
    "/v1/watch": ("200", "text/event-stream", "Every change, in order and once."),
}
"""Status, media type and description of the responses that have no schema."""


def with_openapi(*others: Route) -> tuple[Route, ...]:
    """Return the given routes plus /openapi.json, which describes all of them."""

    async def describe(context: AppContext, request: Request) -> Response:
        """Get the OpenAPI description of the API."""
        request.query()
        return Response(document(routes))

    routes = (*others, Route("GET", "/openapi.json", describe))
    return routes


@cache
def document(routes: tuple[Route, ...]) -> dict[str, Any]:
    """Build the OpenAPI document."""
    responses = {route.response for route in routes if route.response is not None}
    named = sorted((*responses, Problem), key=lambda schema: str(schema.__name__))
    _, json_schemas = msgspec.json.schema_components(named, ref_template=_REFERENCE)
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "raftcoord",
            "version": __version__,
            "description": "Locks, elections, keys, rings and transactions. Durations are seconds.",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "paths": paths,
        "components": {"schemas": json_schemas},
    }


def _operation(route: Route) -> dict[str, Any]:
    first, _, _ = route.path.removeprefix("/v1").strip("/").replace(":", "/").partition("/")
    prefix = route.id_prefix or route.handler.__module__.rpartition(".")[2]
    operation: dict[str, Any] = {
        "operationId": f"{prefix}.{route.handler.__name__}",
        "summary": " ".join((route.handler.__doc__ or "").split()),
        "tags": [_TAGS.get(first, first)],
        "parameters": [*_path_parameters(route), *_query_parameters(route), *_headers(route)],
        "responses": {**_responses(route), "default": _PROBLEM},
    }
    if route.body is not None:
        schema = _body_schema(route.body)
        content = {media: {"schema": schema} for media in _MEDIA}
        operation["requestBody"] = {"required": "required" in schema, "content": content}
    return operation


def _path_parameters(route: Route) -> Iterable[dict[str, Any]]:
    number = route.path.split("/")[2:3] in [[kind] for kind in _NUMBERED]
    name = {"type": "string", "minLength": 1, "maxLength": 256, "description": fields.NAME_ALLOWED}
    for part in route.path.split("/"):
        if part.startswith("{"):
            schema = _INTEGER if number else _KEY if part == "{key}" else name
            yield {"name": part[1:-1], "in": "path", "required": True, "schema": schema}


def _query_parameters(route: Route) -> Iterable[dict[str, Any]]:
    required = _REQUIRED.get(route.path, ())
    for name in route.query:
        schema, description = _QUERY[name]
        yield {
            "name": name,
            "in": "query",
            "required": name in required,
            "schema": schema,
            "description": description,
        }


def _headers(route: Route) -> Iterable[dict[str, Any]]:
    if route.method != "GET" and not route.path.startswith("/v1/cluster/"):
        description = "makes retries safe: the request runs once, and its response is replayed"
        yield {"name": IDEMPOTENCY_KEY, "in": "header", "schema": _TEXT, "description": description}
    if route.conditional:
        for name in HEADERS:
            yield {"name": name, "in": "header", "schema": _TEXT, "description": _CONDITIONS[name]}


def _body_schema(body: Body[Any]) -> dict[str, Any]:
    """Return the schema of a request body, with each field's allowed values as its description."""
    (schema,), parts = msgspec.json.schema_components([body.schema], ref_template=_REFERENCE)
    inlined: dict[str, Any] = _inlined(schema, parts)
    inlined.pop("title", None)
    for field, details in inlined.get("properties", {}).items():
        if field in body.allowed:
            details["description"] = body.allowed[field]
    return inlined


def _inlined(schema: Any, parts: dict[str, Any]) -> Any:
    """Replace references by their definitions, which only this request body uses."""
    if isinstance(schema, list):
        return [_inlined(item, parts) for item in schema]
    if not isinstance(schema, dict):
        return schema
    if "$ref" in schema:
        return _inlined(parts[schema["$ref"].rpartition("/")[2]], parts)
    return {key: _inlined(item, parts) for key, item in schema.items()}


def _responses(route: Route) -> dict[str, Any]:
    if route.response is None:
        status, media, description = _UNTYPED.get(
            route.path, ("200", "application/json", "This document.")
        )
        content: dict[str, Any] = {} if media is None else {"content": {media: {}}}
        return {status: {"description": description, **content}}
    schema = {"$ref": _REFERENCE.format(name=route.response.__name__)}
    description = " ".join((route.response.__doc__ or route.response.__name__).split())
    responses: dict[str, Any] = {
        "200": {
            "description": description,
            "content": {media: {"schema": schema} for media in _MEDIA},
        }
    }
    if route.conditional and route.method == "GET":
        tag = {"schema": _TEXT, "description": "the version, in quotes; MessagePack has its own"}
        responses["200"]["headers"] = {"ETag": tag}
        responses["304"] = {"description": "The client has this version.", "headers": {"ETag": tag}}
    return responses


_PROBLEM: Final = {
    "description": "An error. A rejected request was not executed.",
    "content": {
        "application/problem+json": {"schema": {"$ref": _REFERENCE.format(name="Problem")}}
    },
}
