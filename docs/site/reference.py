"""MkDocs hook that generates the route reference from the OpenAPI document."""

import json
from collections.abc import Iterator
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

from raftcoord.server.app import ALL
from raftcoord.server.routes import openapi

PAGE = "reference/routes.md"
_INTRO = """\
# Route reference

Generated from `/openapi.json`, which each node serves. See the [HTTP API](api.md) for conventions.
Errors have the schema [Problem](#shape-problem).
"""


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the generated page to the site."""
    files.append(File.generated(config, PAGE, content=page(openapi.document(ALL))))
    return files


def page(document: dict[str, Any]) -> str:
    """Render an OpenAPI document as Markdown."""
    by_tag: dict[str, list[str]] = {}
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            text = "\n".join(_operation(f"{method.upper()} {path}", operation))
            by_tag.setdefault(operation["tags"][0], []).append(text)
    parts = [_INTRO]
    for tag, operations in by_tag.items():
        parts += [f"## {tag}\n", *operations]
    parts.append("## Schemas\n")
    for name, schema in sorted(document["components"]["schemas"].items()):
        parts.append("\n".join(_schema(name, schema)))
    return "\n".join(parts)


def _operation(title: str, operation: dict[str, Any]) -> Iterator[str]:
    yield f"### `{title}`\n\n{operation['summary']} {operation.get('description', '')}\n"
    rows = [
        _row(each["name"], each["in"], each["schema"], each.get("required"), each)
        for each in operation["parameters"]
    ]
    if "requestBody" in operation:
        body = operation["requestBody"]["content"]["application/json"]["schema"]
        rows += _body_rows(body)
    if rows:
        yield "| name | in | type | description |\n|---|---|---|---|"
        yield from rows
        yield ""
    for status, response in operation["responses"].items():
        if status != "default":
            schema = response.get("content", {}).get("application/json", {}).get("schema", {})
            yield f"{status}: {_type_name(schema)} {_line(response['description'])}\n"


def _body_rows(body: dict[str, Any], path: str = "") -> Iterator[str]:
    """Yield the fields of a request body, each followed by those of the objects in its list."""
    for name, schema in body.get("properties", {}).items():
        yield _row(path + name, "body", schema, name in body.get("required", ()), schema)
        items = schema.get("items", {})
        for item in items.get("anyOf", [items]):
            yield from _body_rows(item, f"{path}{name}[].")


def _row(
    name: str, place: str, schema: dict[str, Any], required: Any, about: dict[str, Any]
) -> str:
    description = about.get("description", "")
    if schema.get("default") not in (None, "", [], {}):
        description += f" Default: `{json.dumps(schema['default'])}`."
    mark = "**required** " if required else ""
    return f"| `{name}` | {place} | {_type_name(schema)} | {mark}{_line(description)} |"


def _schema(name: str, schema: dict[str, Any]) -> Iterator[str]:
    yield f"### {name} {{ #shape-{name.lower()} }}\n"
    yield f"{_line(schema.get('description', ''))}\n"
    required = schema.get("required", ())
    if schema.get("properties"):
        yield "| field | type | description |\n|---|---|---|"
        for field, kind in schema["properties"].items():
            mark = "" if field in required else "*optional* "
            yield f"| `{field}` | {_type_name(kind)} | {mark}{_line(kind.get('description', ''))} |"
        yield ""


def _type_name(schema: dict[str, Any]) -> str:
    """Describe the type of a JSON schema in words."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{name}](#shape-{name.lower()})"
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
    return " ".join(text.split()).replace("|", "\\|")
