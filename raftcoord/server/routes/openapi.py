"""/openapi.json: the OpenAPI 3.1 description of the API.

It is generated from the structs that requests are decoded into, the types that responses are
checked against, and the docstrings of both and of the handlers.

Operations list JSON but not MessagePack. A generated Java client names each listed type in
`Accept`, so it would receive MessagePack, which it cannot parse.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, get_args, get_type_hints, is_typeddict

import msgspec

from raftcoord import __version__
from raftcoord.commands import KeyBounds
from raftcoord.server.context import AppContext
from raftcoord.server.handling.conditions import HEADERS
from raftcoord.server.handling.media import JSON, MSGPACK
from raftcoord.server.handling.problems import Problem
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.route import Route, Untyped
from raftcoord.server.handling.submit import IDEMPOTENCY_KEY
from raftcoord.server.routes import declare
from raftcoord.server.routes.keys.values import KEY_ALLOWED
from raftcoord.shared import results
from raftcoord.shared.incremental import Incremental
from raftcoord.validation import fields, meanings
from raftcoord.validation.bodies import Body

_REFERENCE: Final = "#/components/schemas/{name}"
_FORMATS: Final = {"integer": "int64", "number": "double"}
"""Without a format, generated clients use 32 bits, which hold neither an id nor a Unix time."""
_INTEGER: Final = {"type": "integer", "minimum": 0}
_TEXT: Final = {"type": "string"}
_KEY: Final = {**_TEXT, "minLength": 1, "maxLength": KeyBounds.KEY_BYTES}
_NAME: Final = {**_TEXT, "minLength": 1, "maxLength": 256}
_API_NAMES: Final = {
    form.format(name=name): form.format(name=name.removesuffix("State"))
    for name in vars(results)
    for form in ("{name}", _REFERENCE)
    if name.endswith("State")
}
"""In Python, `Lock` is the lock and `LockState` its description. The API has only the latter."""
_CONDITIONS: Final = {
    "If-Match": 'Run only if the resource has this version, such as "7"; with *, if it exists.',
    "If-None-Match": 'A PUT with * only creates. A GET with the current version, "7", gets 304.',
}


def with_openapi(*others: Route) -> tuple[Route, ...]:
    """Return the given routes plus /openapi.json, which describes all of them."""
    built: dict[str, Any] = {}

    async def describe(context: AppContext, request: Request) -> Response:
        """Get the OpenAPI description of the API."""
        if not built:
            built.update(await context.pacer.run(build_document(routes)))
        return Response(built)

    untyped = Untyped(JSON, "This document.")
    own = declare.route("GET", "/openapi.json", describe, public=True, tag="pages", untyped=untyped)
    routes = (*others, own)
    return routes


def build_document(routes: tuple[Route, ...]) -> Incremental[dict[str, Any]]:
    """Build the OpenAPI document in steps: in one, it would stall the node for 0.1 s."""
    responses = {route.response for route in routes if route.response is not None}
    named = sorted((*responses, Problem), key=lambda schema: str(schema.__name__))
    json_schemas: dict[str, Any] = {}
    for schema in named:
        yield
        json_schemas |= _renamed(_schemas(schema)[1])
    json_schemas["Problem"]["additionalProperties"] = True  # the fields of each type of error
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        yield
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "raftcoord",
            "version": __version__,
            "description": (
                "Locks, elections, keys, rings and transactions. Durations are seconds."
                f" Requests and responses can also use {MSGPACK} in place of JSON."
            ),
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "paths": paths,
        "components": {"schemas": json_schemas},
    }


def _operation(route: Route) -> dict[str, Any]:
    prefix = route.id_prefix or route.handler.__module__.rpartition(".")[2]
    summary, details, _ = meanings.parse(route.handler.__doc__)
    operation: dict[str, Any] = {
        "operationId": f"{prefix}.{route.handler.__name__}",
        "summary": summary,
        "tags": [route.tag],
        "parameters": [*_path_parameters(route), *_query_parameters(route), *_headers(route)],
        "responses": {**_responses(route), "default": _PROBLEM},
    }
    if details:
        operation["description"] = details
    # Generated clients would demand an empty object for a body without fields.
    if route.body is not None and route.body.allowed:
        schema = _body_schema(route.body)
        content = {JSON: {"schema": schema}}
        operation["requestBody"] = {"required": bool(schema["required"]), "content": content}
    return operation


def _path_parameters(route: Route) -> Iterable[dict[str, Any]]:
    for part in route.path.split("/"):
        if part.startswith("{"):
            schema, text = (_KEY, KEY_ALLOWED) if part == "{key}" else (_NAME, fields.NAME_ALLOWED)
            meaning = route.parameters[part[1:-1]]
            yield {
                "name": part[1:-1],
                "in": "path",
                "required": True,
                "schema": _portable(_INTEGER) if route.numbered else schema,
                "description": meaning if route.numbered else meaning + _allowed(text),
            }


def _query_parameters(route: Route) -> Iterable[dict[str, Any]]:
    explained = meanings.of_fields(route.query.schema)
    for name, parameter in route.query.parameters.items():
        yield {
            "name": name,
            "in": "query",
            "required": name in route.query.required,
            "schema": _portable(parameter.schema),
            "description": explained[route.query.attributes[name]],
        }


def _headers(route: Route) -> Iterable[dict[str, Any]]:
    if route.method != "GET" and not route.is_query and route.keyed:
        description = "A unique text, such as a UUID. A retry with it gets the first response."
        yield {"name": IDEMPOTENCY_KEY, "in": "header", "schema": _TEXT, "description": description}
    if route.conditional:
        for name in HEADERS:
            yield {"name": name, "in": "header", "schema": _TEXT, "description": _CONDITIONS[name]}


def _schemas(root: type) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the schema of a class, and by name those of all classes in it, with meanings."""
    (schema,), parts = msgspec.json.schema_components([root], ref_template=_REFERENCE)
    for kind in _classes(root):
        part = parts[kind.__name__]
        if "description" in part:
            summary, details, _ = meanings.parse(kind.__doc__)
            part["description"] = f"{summary} {details}".rstrip()
        for field, meaning in meanings.of_fields(kind).items():
            part["properties"][field]["description"] = meaning
    return schema, {name: _portable(part) for name, part in parts.items()}


def _portable(schema: Mapping[str, Any]) -> dict[str, Any]:
    """Return a schema that allows the same values, in a form that client generators understand."""
    result = dict(schema)
    kind = schema.get("type")
    if kind in _FORMATS:
        result["format"] = _FORMATS[kind]
    if "enum" in schema and all(isinstance(value, str) for value in schema["enum"]):
        result["type"] = "string"
    if schema.get("default") is None:
        result.pop("default", None)  # OpenAPI Generator would copy the word `null` into Go source
    # A discriminator needs named variants, but request bodies are inlined. Each has its tag's enum.
    result.pop("discriminator", None)
    if "properties" in schema:
        result["properties"] = {name: _portable(one) for name, one in schema["properties"].items()}
    elif kind == "object":
        result.setdefault("additionalProperties", True)  # openapi-typescript assumes false
    if "anyOf" in schema:
        result["anyOf"] = [_portable(variant) for variant in schema["anyOf"]]
    for keyword in ("items", "additionalProperties"):
        if isinstance(schema.get(keyword), dict):
            result[keyword] = _portable(schema[keyword])
    return result


def _renamed(schema: Any) -> Any:
    """Return a copy of a schema in which the types of `results` have their names in the API."""
    if isinstance(schema, list):
        return [_renamed(item) for item in schema]
    if isinstance(schema, dict):
        return {_renamed(key): _renamed(item) for key, item in schema.items()}
    return _API_NAMES.get(schema, schema)


def _classes(root: type) -> set[type]:
    """Return the structs and typed dicts in a class, at any depth, and the class itself."""
    found: set[type] = set()
    pending: list[Any] = [root]
    while pending:
        kind = pending.pop()
        if arguments := get_args(kind):
            pending += arguments
        elif (is_typeddict(kind) or hasattr(kind, "__struct_fields__")) and kind not in found:
            found.add(kind)
            pending += get_type_hints(kind).values()
    return found


def _body_schema(body: Body[Any]) -> dict[str, Any]:
    """Return the schema of a request body, with each field's allowed values after its meaning."""
    schema, parts = _schemas(body.schema)
    inlined: dict[str, Any] = _inlined(schema, parts)
    inlined.pop("title", None)
    for field, details in inlined.get("properties", {}).items():
        details["description"] = details.get("description", "") + _allowed(body.allowed[field])
    return inlined


def _allowed(values: str) -> str:
    """Return the sentence that follows a meaning. A name is `not . or ..`, which needs no stop."""
    return f" Allowed: {values}" + ("" if values.endswith(".") else ".")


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
    if route.untyped is not None:
        media, description, status = route.untyped
        content: dict[str, Any] = {} if media is None else {"content": {media: {}}}
        return {str(status): {"description": description, **content}}
    schema = _renamed({"$ref": _REFERENCE.format(name=route.response.__name__)})
    description = meanings.parse(route.response.__doc__).summary
    responses: dict[str, Any] = {
        "200": {
            "description": description,
            "content": {JSON: {"schema": schema}},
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
