"""The Python reference: `python_outline.md`, filled with signatures and docstrings.

The docstrings are written for `help()` and for editors. Here their sections become lists and code
blocks, and the names in them become links. A class of the asyncio client links to its blocking
version, and shows only its signatures and the `differences`.
"""

import ast
import re
import textwrap
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from itertools import zip_longest
from pathlib import Path
from pkgutil import resolve_name

from tests.project.reference_pages.definitions import (
    Definition,
    Function,
    decorators,
    defined_in,
    find,
    lineage,
    source_file,
)
from tests.project.reference_pages.differences import differences
from tests.project.reference_pages.markdown import anchor, code_block, escape
from tests.project.reference_pages.signatures import Printer

_OUTLINE = Path(__file__).with_name("python_outline.md").read_text(encoding="utf-8")
OUTLINES = dict(part.split(" -->\n", 1) for part in _OUTLINE.split("<!-- page ")[1:])
"""File name → the outline of that page."""

_PLUGINS = ("Scheduler", "Executor", "RaftcoordDriver", "RaftcoordLock")
"""Classes that implement another library's interface, whose manual describes the methods."""
_INTERNAL = re.compile(
    r"\w+\.(_.*|to_wire|from_wire)|MemoryCluster\.do"
    r"|HashRing\.(?!(owner|lookup|joined|left|changed|members|size)$).*"
)
"""Members that the reference omits."""
_SYNTAX = {
    "__enter__": "with",
    "__aenter__": "async with",
    "__await__": "await",
    "__iter__": "for",
    "__aiter__": "async for",
    "__contains__": "in",
    "__getitem__": "[key]",
    "__len__": "len()",
}
"""Special method → the syntax that calls it."""
_SECTION = re.compile(r"^(Args|Attributes|Example|Raises|Returns):\n((?:\n*    .*)+)", re.M)


@dataclass
class Entry:
    """A name of the outline, and the page that it is on."""

    page: str
    name: str
    definition: Definition

    @property
    def heading(self) -> str:
        """The word `class` keeps the anchors of `Step` and `step` apart."""
        return f"class `{self.name}`" if self.definition.is_class else f"`{self.name}`"

    @property
    def blocking(self) -> "Entry | None":
        """The blocking version, if this is a class of the asyncio client."""
        return _entries()[self.name.removeprefix("Async")] if self.page == "asyncio.md" else None


def page(name: str) -> Iterator[str]:
    """Yield the blocks of one of `OUTLINES`."""
    for block in OUTLINES[name].strip().split("\n\n"):
        if not block.startswith(":::"):
            yield f"{block}\n"
        for entry in _listed(name, block):
            yield f"### {entry.heading}\n"
            yield f"[Source](../../../{source_file(entry.definition.module)})\n"
            if entry.definition.is_class:
                yield from _class(entry)
            else:
                yield from _describe(entry, entry.definition, {})


def _listed(page: str, outline: str) -> Iterator[Entry]:
    for module, name in re.findall(r"^::: (\S+)\.(\S+)", outline, re.M):
        if name == "*":
            classes = [each for each in defined_in(module).values() if each.is_class]
            yield from (Entry(page, each.name, each) for each in classes)
            continue
        found = find(module, name)
        assert found, f"{module} has no {name}: correct python_outline.md"
        if isinstance(found.value, ast.Name):  # an alias
            found = find(found.module, found.value.id)
        yield Entry(page, f"{module}.{name}" if name in _PLUGINS else name, found)


@cache
def _entries() -> dict[str, Entry]:
    entries = [entry for item in OUTLINES.items() for entry in _listed(*item)]
    by_name = {entry.name: entry for entry in entries}
    assert len(by_name) == len(entries), "links need each name to be listed only once"
    return by_name


def _printer(definition: Definition, variables: dict[str, str]) -> Printer:
    public = {entry.definition: name for name, entry in _entries().items()}
    return Printer(definition.module, public, variables)


@cache
def _members(name: str) -> dict[str, tuple[Definition, dict[str, str]]]:
    """Return the own and inherited members of a listed class, each with its type variables."""
    members = {}
    for cls, variables in lineage(_entries()[name].definition):
        for key, member in cls.members().items():
            first, _ = members.setdefault(key, (member, variables))
            first.docstring = first.docstring or member.docstring
    return members


@cache
def _with_heading(name: str) -> list[str]:
    """Return the members of a listed name that get a heading."""
    entry = _entries()[name]
    if not entry.definition.is_class or entry.definition.name in _PLUGINS:
        return []
    return [
        key
        for key, (member, _) in _members(name).items()
        if member.docstring or isinstance(member.node, Function)
        if not _INTERNAL.fullmatch(f"{name}.{key}")
    ]


def _class(entry: Entry) -> Iterator[str]:
    cls = entry.definition
    constructor, _ = _members(entry.name).get("__init__", (None, None))
    # A constructor that only the library calls has no documented arguments.
    if constructor and "Args:" in cls.docstring:
        signature = _printer(constructor, {}).call(cls.name, constructor.node.args)
        yield code_block("python", signature)
    if blocking := entry.blocking:
        yield _prose(entry, f"Like `{blocking.name}`.\n")
        yield from differences(_class_description(entry), _class_description(blocking))
    else:
        yield from _class_description(entry)
    keys = _with_heading(entry.name)
    if len(keys) > 3:
        links = [f"[`{key}`]({anchor(entry.name + key)})" for key in sorted(keys)]
        yield "**Members:** " + ",\n".join(links) + "\n"
    for key in keys:
        yield f"#### `{entry.name}.{key}`\n"
        yield from _member(entry, key)


def _class_description(entry: Entry) -> Iterator[str]:
    """Yield the docstring of a class, its bases, and the syntax that it supports."""
    cls, members = entry.definition, _members(entry.name)
    ancestors = [each for each, _ in lineage(cls)]
    types = {
        key: _printer(member, variables).annotation(member.node.annotation)
        for key, (member, variables) in members.items()
        if isinstance(member.node, ast.AnnAssign)
    }
    yield from _docstring(entry, _with_inherited_attributes(ancestors), types)
    if "Attributes:" not in cls.docstring and "NamedTuple" in _bases(cls):
        yield "**Attributes**\n"
        yield "".join(f"- `{key}` (`{kind}`)\n" for key, kind in types.items())
    if bases := list(dict.fromkeys(_bases(cls))):
        yield _prose(entry, f"**Inherits from:** `{'`, `'.join(bases)}`\n")
    if syntax := [text for method, text in _SYNTAX.items() if method in members]:
        yield f"**Supports:** `{'`, `'.join(syntax)}`\n"


def _member(entry: Entry, key: str) -> Iterator[str]:
    """Yield the blocks below the heading of a member."""
    member, variables = _members(entry.name)[key]
    signature, *description = _describe(entry, member, variables)
    yield signature
    blocking = entry.blocking
    if blocking and key in _with_heading(blocking.name):
        yield _prose(entry, f"Like `{blocking.name}.{key}`.\n")
        yield from differences(description, _member(blocking, key))
    else:
        yield from description


def _bases(cls: Definition) -> Iterator[str]:
    """Yield the nearest bases that are listed, or are types of the standard library."""
    for base in map(ast.unparse, cls.node.bases):
        name = base.partition("[")[0]
        if parent := find(cls.module, name):
            yield from [parent.name] if parent.name in _entries() else _bases(parent)
        elif name not in ("ABC", "Generic") and cls.name not in _PLUGINS:
            yield base


def _with_inherited_attributes(ancestors: list[Definition]) -> str:
    """Return the first class's docstring, with the attributes that its unlisted bases describe."""
    cls, *bases = ancestors
    attributes = [
        body
        for each in [cls, *(base for base in bases if base.name not in _entries())]
        for title, body in _SECTION.findall(each.docstring)
        if title == "Attributes"
    ]
    rest = _SECTION.sub(lambda found: "" if found[1] == "Attributes" else found[0], cls.docstring)
    return "\n".join([rest, "Attributes:", *attributes]) if attributes else rest


def _describe(entry: Entry, definition: Definition, variables: dict[str, str]) -> Iterator[str]:
    """Yield the signature and docstring of a function, property or constant."""
    node, name, printer = definition.node, definition.name, _printer(definition, variables)
    if decorators(node) & {"property", "cached_property"}:
        code = f"{name}: {printer.annotation(node.returns)}"
    elif isinstance(node, Function):
        code = "\n".join(map(printer.function, definition.overloads or [node]))
    elif isinstance(node, ast.AnnAssign) and not name.isupper():
        code = f"{name}: {printer.annotation(node.annotation)}"
    elif not name.isupper():
        code = f"{name} = {printer.expression(node.value)}"
    elif isinstance(value := resolve_name(f"{definition.module}:{name}"), int | float):
        code = f"{name} = {value}"
    else:
        code = f"{name}: {type(value).__name__}"
    yield code_block("python", code)
    yield from _docstring(entry, definition.docstring, {})
    # A code block cannot have links.
    words = dict.fromkeys(re.findall(r"\b[A-Z]\w+", code))
    if types := [word for word in words if word in _entries() and word != entry.name]:
        yield _prose(entry, f"**Types:** `{'`, `'.join(types)}`\n")


def _docstring(entry: Entry, text: str, types: Mapping[str, str]) -> Iterator[str]:
    """Yield the blocks of a docstring. `types` has the type of each attribute, if it is known."""
    parts = _SECTION.split(text)
    for prose, title, body in zip_longest(parts[::3], parts[1::3], parts[2::3]):
        if prose.strip():
            yield _prose(entry, re.sub(r"\n{3,}", "\n\n", prose.strip())) + "\n"
        if title:
            yield from _section(entry, title, textwrap.dedent(body), types)


def _section(entry: Entry, title: str, body: str, types: Mapping[str, str]) -> Iterator[str]:
    if title == "Example":
        yield "**Example**\n\n" + code_block("python", _spaced(body))
        return
    if title == "Returns":
        yield f"**Returns:** {_prose(entry, body)}\n"
        return
    items = {}
    for item in re.split(r"\n(?=\S)", body):
        names, meaning = item.split(": ", 1)
        label = ", ".join(name if " " in name else f"`{name}`" for name in names.split(", "))
        if title == "Attributes":
            if _INTERNAL.fullmatch(f"{entry.name}.{names}"):
                continue
            label += f" (`{types[names]}`)" if names in types else ""
        items.setdefault(names, _prose(entry, f"- {label}: {meaning}\n"))
    if items:
        yield f"**{'Arguments' if title == 'Args' else title}**\n\n" + "".join(items.values())


def _spaced(example: str) -> str:
    """Put two blank lines around each function, since `ruff format` also checks the pages."""
    function = r"\n*^((?:@.*\n)*(?:async )?def .*(?:\n+ .*)*)\n*"
    spaced = re.sub(function, r"\n\n\n\1\n\n\n", example, flags=re.M)
    return re.sub(r"\n{4,}", "\n\n\n", spaced).strip()


def _prose(entry: Entry, text: str) -> str:
    """Return text of an entry, with links to the classes, methods and pages that it names."""

    def link(code: re.Match[str]) -> str:
        named = re.fullmatch(r"`(?:\w+\[)*([A-Z]\w+)(?:\.(\w+))?\]*(?: \| None)?`", code[0])
        target = named and _entries().get(named[1])
        if not target or code[0] == f"`{entry.name}`":
            return code[0]
        heading = code[0] if named[2] in _with_heading(target.name) else target.heading
        return f"[{code[0]}]({'' if target.page == entry.page else target.page}{anchor(heading)})"

    text = re.sub(r"`[^`]*`", link, escape(text))
    return re.sub(r"docs/([\w/]+\.md)", r"[the manual](../../\1)", text)
