"""A page of the site that is made of /openapi.json: each route, what it takes, what it answers."""

from collections.abc import Iterator
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

from raftcoord.server.app import ALL
from raftcoord.server.routes import openapi

PAGE = "reference.md"
_BEGIN = """\
# Every route

Made of `/openapi.json`, which each node serves. [The HTTP API](api.md) says what it means.
Durations are seconds; what is refused is answered with a [problem](#shape-problem), and was not
done.
"""


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Is called by mkdocs with the pages that there are."""
    files.append(File.generated(config, PAGE, content=page(openapi.document(ALL))))
    return files


def page(document: dict[str, Any]) -> str:
    """The description as Markdown."""
    rooms: dict[str, list[str]] = {}
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            text = "\n".join(_operation(f"{method.upper()} {path}", operation))
            rooms.setdefault(operation["tags"][0], []).append(text)
    parts = [_BEGIN]
    for room, operations in rooms.items():
        parts += [f"## {room}\n", *operations]
    parts.append("## Shapes\n")
    for name, schema in sorted(document["components"]["schemas"].items()):
        parts.append("\n".join(_shape(name, schema)))
    return "\n".join(parts)


def _operation(title: str, operation: dict[str, Any]) -> Iterator[str]:
    yield f"### `{title}`\n"
    rows = [
        _row(each["name"], each["in"], each["schema"], each.get("required"), each)
        for each in operation["parameters"]
    ]
    if "requestBody" in operation:
        body = operation["requestBody"]["content"]["application/json"]["schema"]
        needed = body.get("required", ())
        rows += [
            _row(name, "body", schema, name in needed, schema)
            for name, schema in body.get("properties", {}).items()
        ]
    if rows:
        yield "| | in | | |\n|---|---|---|---|"
        yield from rows
        yield ""
    for status, answer in operation["responses"].items():
        if status != "default":
            shown = [_kind(media.get("schema", {})) for media in answer.get("content", {}).values()]
            yield f"{status}: {' '.join([*shown, _line(answer['description'])]).strip()}\n"


def _row(name: str, place: str, schema: dict[str, Any], needed: Any, about: dict[str, Any]) -> str:
    said = about.get("description") or schema.get("description", "")
    if schema.get("default") not in (None, "", [], {}):
        said += f"; {schema['default']} where it is missing"
    mark = "**needed** " if needed else ""
    return f"| `{name}` | {place} | {_kind(schema)} | {mark}{_line(said)} |"


def _shape(name: str, schema: dict[str, Any]) -> Iterator[str]:
    yield f"### {name} {{ #shape-{name.lower()} }}\n"
    yield f"{_line(schema.get('description', ''))}\n"
    needed = schema.get("required", ())
    if schema.get("properties"):
        yield "| | | |\n|---|---|---|"
        for field, kind in schema["properties"].items():
            yield f"| `{field}` | {_kind(kind)} | {'' if field in needed else 'not always'} |"
        yield ""


def _kind(schema: dict[str, Any]) -> str:
    """What a schema lets through, in words."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{name}](#shape-{name.lower()})"
    if "anyOf" in schema:
        return " or ".join(map(_kind, schema["anyOf"]))
    if "enum" in schema:
        return " or ".join(f"`{value}`" for value in schema["enum"])
    kind = schema.get("type", "")
    if kind == "array":
        return f"list of {_kind(schema.get('items', {})) or 'anything'}"
    if isinstance(schema.get("additionalProperties"), dict):
        return f"object of {_kind(schema['additionalProperties']) or 'anything'}"
    return str(kind)


def _line(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")
