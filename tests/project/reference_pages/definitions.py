"""Find the definitions of raftcoord's names by parsing its source.

Importing would need Celery, Django and tooz, would lose the docstrings of constants, and would give
annotations whose text depends on the version of Python.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from itertools import zip_longest

from tests.project.runner import ROOT

Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(eq=False)
class Definition:
    """A class, function or assignment, in a module or a class."""

    module: str
    name: str
    node: ast.stmt
    docstring: str
    overloads: list[Function] = field(default_factory=list)

    @property
    def is_class(self) -> bool:
        return isinstance(self.node, ast.ClassDef)

    @property
    def value(self) -> ast.expr | None:
        """The right side, if this is an assignment."""
        return getattr(self.node, "value", None)

    def members(self) -> dict[str, Definition]:
        """Return what the body of this class defines."""
        return _definitions(self.module, self.node.body)


def source_file(module: str) -> str:
    """Return a module's path from the root of the repository."""
    path = module.replace(".", "/")
    return f"{path}.py" if (ROOT / f"{path}.py").exists() else f"{path}/__init__.py"


def decorators(node: ast.stmt) -> set[str]:
    """Return the last word of each decorator, such as `setter`."""
    return {ast.unparse(each).rpartition(".")[2] for each in getattr(node, "decorator_list", ())}


@cache
def defined_in(module: str) -> dict[str, Definition]:
    """Return what a module itself defines."""
    return _definitions(module, _statements(module))


@cache
def find(module: str, name: str) -> Definition | None:
    """Follow a module's imports to a name's definition. Return None if it is not raftcoord's."""
    first, _, rest = name.partition(".")
    if found := defined_in(module).get(first):
        if not rest:
            return found
        return found.members().get(rest) if found.is_class else None
    for node in _statements(module):
        if isinstance(node, ast.ImportFrom) and node.module.startswith("raftcoord"):
            for alias in node.names:
                if (alias.asname or alias.name) != first:
                    continue
                submodule = f"{node.module}.{alias.name}"
                if rest and (ROOT / source_file(submodule)).exists():
                    return find(submodule, rest)
                return find(node.module, name.replace(first, alias.name, 1))
    return None


def lineage(cls: Definition, argument: str = "") -> Iterator[tuple[Definition, dict[str, str]]]:
    """Yield a class and its bases within raftcoord, each with the value of its type variable.

    Args:
        argument: the type that a subclass passes to this generic class, as in `Acquirable[Grant]`.
    """
    generic = [base for base in cls.node.bases if isinstance(base, ast.Subscript)]
    variables = {ast.unparse(generic[0].slice): argument} if argument else {}
    yield cls, variables
    for base in cls.node.bases:
        name, _, passed = ast.unparse(base).removesuffix("]").partition("[")
        if parent := find(cls.module, name):
            yield from lineage(parent, variables.get(passed, passed))


@cache
def _statements(module: str) -> list[ast.stmt]:
    """Return a module's statements, including those under `if TYPE_CHECKING`."""
    body = ast.parse((ROOT / source_file(module)).read_bytes()).body
    return [each for node in body for each in (node.body if isinstance(node, ast.If) else [node])]


def _definitions(module: str, body: list[ast.stmt]) -> dict[str, Definition]:
    found, overloads = {}, []
    for node, following in zip_longest(body, body[1:]):
        match node:
            case _ if "overload" in decorators(node):
                overloads.append(node)
            case _ if "setter" in decorators(node):
                continue
            case ast.ClassDef(name) | ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                docstring = ast.get_docstring(node) or ""
                found[name] = Definition(module, name, node, docstring, overloads)
                overloads = []
            case ast.Assign([target]) | ast.AnnAssign(target):
                name = ast.unparse(target)
                found[name] = Definition(module, name, node, _string(following))
    return found


def _string(node: ast.stmt | None) -> str:
    match node:
        case ast.Expr(ast.Constant(str(text))):
            return inspect.cleandoc(text)
    return ""
