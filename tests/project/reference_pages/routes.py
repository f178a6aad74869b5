"""The route reference, from the OpenAPI document."""

import json
from collections.abc import Iterator
from typing import Any

from raftcoord.server.app import ALL
from tests.project.reference_pages.markdown import anchor, escape, see_also, table
from tests.server import openapi_document

_INTRO = """\
# Route reference

Every node describes these routes at `/docs` and `/openapi.json`. The [HTTP API](api.md) has the
rules that they share. [dtm's routes](dtm.md) and [etcd's](etcd.md) have their own pages.
Errors have the schema [Problem](#problem-schema).
"""


def page() -> Iterator[str]:
    """Yield the blocks of the page."""
    document = openapi_document.document(ALL)
    by_tag: dict[str, dict[str, Any]] = {}
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            by_tag.setdefault(operation["tags"][0], {})[f"`{method.upper()} {path}`"] = operation
    yield _INTRO
    yield " · ".join(f"[{tag}]({anchor(tag)})" for tag in [*by_tag, "schemas"]) + "\n"
    for tag, operations in by_tag.items():
        yield f"## {tag}\n"
        yield from see_also(tag)
        for title, operation in operations.items():
            yield from _operation(title, operation)
    yield "## Schemas\n"
    for name, schema in sorted(document["components"]["schemas"].items()):
        yield from _schema(name, schema)


def _operation(title: str, operation: dict[str, Any]) -> Iterator[str]:
    yield f"### {title}\n"
    yield _line(f"{operation['summary']} {operation.get('description', '')}") + "\n"
    rows = [
        _row(each["name"], each["in"], each["schema"], each.get("required"), each)
        for each in operation["parameters"]
    ]
    if "requestBody" in operation:
        body = operation["requestBody"]["content"]["application/json"]["schema"]
        rows += _body_rows(body)
    if rows:
        yield table(("name", "in", "type", "description"), rows)
    for status, response in operation["responses"].items():
        if status != "default":
            schema = response.get("content", {}).get("application/json", {}).get("schema", {})
            kind = f" ({name})" if (name := _type_name(schema)) else ""
            yield f"**Response {status}**{kind}: {_line(response['description'])}\n"


def _body_rows(body: dict[str, Any], path: str = "") -> Iterator[tuple[str, ...]]:
    """Yield the fields of a request body, each followed by those of the objects in its list."""
    for name, schema in body.get("properties", {}).items():
        yield _row(path + name, "body", schema, name in body.get("required", ()), schema)
        items = schema.get("items", {})
        for item in items.get("anyOf", [items]):
            yield from _body_rows(item, f"{path}{name}[].")


def _row(
    name: str, place: str, schema: dict[str, Any], required: Any, about: dict[str, Any]
) -> tuple[str, ...]:
    description = about.get("description", "")
    if schema.get("default") not in (None, "", [], {}):
        description += f" Default: `{json.dumps(schema['default'])}`."
    mark = "**required** " if required else ""
    return f"`{name}`", place, _type_name(schema), mark + _line(description)


def _schema(name: str, schema: dict[str, Any]) -> Iterator[str]:
    yield f"### {name} schema\n"
    if description := schema.get("description"):
        yield f"{_line(description)}\n"
    rows = []
    for field, kind in schema.get("properties", {}).items():
        mark = "" if field in schema.get("required", ()) else "*optional* "
        rows.append((f"`{field}`", _type_name(kind), mark + _line(kind.get("description", ""))))
    if rows:
        yield table(("field", "type", "description"), rows)


def _type_name(schema: dict[str, Any]) -> str:
    """Describe the type of a JSON schema in words."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{name}]({anchor(name)}-schema)"
    if "anyOf" in schema:
        return " or ".join(dict.fromkeys(map(_type_name, schema["anyOf"])))
    if "enum" in schema:
        return " or ".join(f"`{value}`" for value in schema["enum"])
    kind = schema.get("type", "")
    if kind == "array":
        return f"list of {_type_name(schema.get('items', {})) or 'anything'}"
    if isinstance(schema.get("additionalProperties"), dict):
        return f"object of {_type_name(schema['additionalProperties']) or 'anything'}"
    return str(kind)


def _line(text: str) -> str:
    return escape(" ".join(text.split()))
