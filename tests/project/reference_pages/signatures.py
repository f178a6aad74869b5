"""Signatures as a caller needs them: without `self`, and without names that are not exported."""

import ast
import json
import re
from collections.abc import Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from importlib import import_module

from tests.project.reference_pages.definitions import Definition, Function, decorators, find

WIDTH = 80
"""Columns that fit into the site's pages without scrolling."""
_PUBLIC_TYPES = {"BaseGrant": "Grant | AsyncGrant"}
"""Unexported base class → the subclasses that a caller has."""


@dataclass
class Printer(ast.NodeTransformer):
    """A printer of code that replaces unexported constants and type aliases by their values.

    Attributes:
        module: the module whose names the code uses.
        public: definition → its name in the reference.
        variables: type variable → the type to show instead.
    """

    module: str
    public: Mapping[Definition, str]
    variables: dict[str, str] = field(default_factory=dict)

    def expression(self, node: ast.expr) -> str:
        """Return the text of an expression."""
        return ast.unparse(self.visit(deepcopy(node)))

    def annotation(self, node: ast.expr) -> str:
        """Return a type, without the quotes of forward references."""
        text = self.expression(node)
        return text if "Literal[" in text else text.replace('"', "")

    def function(self, node: Function) -> str:
        """Return the signature of a function or method."""
        keyword = "async def" if isinstance(node, ast.AsyncFunctionDef) else "def"
        result = self.annotation(node.returns)
        if decorators(node) & {"contextmanager", "asynccontextmanager"}:
            # The annotation describes the generator, but callers get a context manager.
            keyword, result = "def", re.sub("Iterator|Generator", "ContextManager", result, count=1)
        marks = "".join(f"@{each}\n" for each in decorators(node) & {"classmethod", "staticmethod"})
        return marks + self.call(f"{keyword} {node.name}", node.args, f" -> {result}")

    def call(self, start: str, arguments: ast.arguments, end: str = "") -> str:
        """Return `start(parameters)end`, with one parameter per line if it is too wide."""
        positional = [*arguments.posonlyargs, *arguments.args]
        defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults
        parts = list(map(self._parameter, positional, defaults))
        if arguments.posonlyargs:
            parts.insert(len(arguments.posonlyargs), "/")
        if arguments.vararg:
            parts.append(f"*{self._parameter(arguments.vararg)}")
        elif arguments.kwonlyargs:
            parts.append("*")
        parts += map(self._parameter, arguments.kwonlyargs, arguments.kw_defaults)
        if arguments.kwarg:
            parts.append(f"**{self._parameter(arguments.kwarg)}")
        parts = [part for part in parts if part not in ("self", "cls")]
        line = f"{start}({', '.join(parts)}){end}"
        if len(line) <= WIDTH:
            return line
        return "\n".join([f"{start}(", *(f"    {part}," for part in parts), f"){end}"])

    def _parameter(self, node: ast.arg, default: ast.expr | None = None) -> str:
        text = f"{node.arg}: {self.annotation(node.annotation)}" if node.annotation else node.arg
        if isinstance(default, ast.BinOp):  # a conversion of units, whose result says more
            default = ast.Constant(eval(ast.unparse(default), vars(import_module(self.module))))
        return f"{text} = {self.expression(default)}" if default else text

    def visit_Constant(self, node: ast.Constant) -> ast.expr:
        return ast.Name(json.dumps(node.value)) if isinstance(node.value, str) else node

    def visit_Subscript(self, node: ast.Subscript) -> ast.expr:
        """Put the argument of a generic alias in place of its type variable."""
        outer, inner = self.expression(node.value), self.expression(node.slice)
        if outer in ("ClassVar", "Final"):
            return ast.Name(inner)
        if outer.endswith("]"):
            return ast.Name(re.sub(r"\b_?T\b", inner, outer))
        return self.generic_visit(node)

    def visit_Name(self, node: ast.Name | ast.Attribute) -> ast.expr:
        name = ast.unparse(node)
        if replacement := (_PUBLIC_TYPES | self.variables).get(name):
            return ast.Name(replacement)
        found = find(self.module, name)
        if found in self.public:
            return ast.Name(self.public[found])
        value = found and found.value
        if isinstance(value, ast.Call):  # a type variable is shown as its bound, if it has one
            value = next((each.value for each in value.keywords if each.arg == "bound"), None)
        if value is None:
            return node
        return ast.Name(Printer(found.module, self.public).expression(value))

    visit_Attribute = visit_Name
