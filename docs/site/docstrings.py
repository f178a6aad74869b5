"""Griffe extension that prepares the docstrings for the Python reference.

The docstrings are written for `help()` and for editors, so they have no markup for the site.
"""

import re
import textwrap
from collections.abc import Iterator
from dataclasses import fields, replace
from typing import Any

from griffe import (
    Attribute,
    Class,
    Expr,
    ExprCall,
    ExprKeyword,
    ExprName,
    Extension,
    Function,
    Module,
    Object,
)

EXPORTING_MODULES = ("client", "testing", "simple", "contrib.postgres")
_EXAMPLE = re.compile(r"^Example:\n((?:    .*\n|\n(?=    ))+)", re.M)
_CLASS_OR_METHOD = re.compile(r"`([A-Z]\w+)(\.\w+)?`")
_PAGE = re.compile(r"docs/([\w/]+)\.md")


class Reference(Extension):
    """An extension that adds links and code blocks, and hides private names."""

    def on_package(self, *, pkg: Module, **_: Any) -> None:
        """Rewrite the exported objects in memory, once the package is loaded."""
        self._package = pkg
        self._paths = {name: error.path for name, error in pkg["errors"].classes.items()}
        for module in EXPORTING_MODULES:
            self._paths |= {name: f"{pkg.name}.{module}.{name}" for name in pkg[module].exports}
        for each in list(_objects(pkg)):
            if each.docstring is not None:
                each.docstring.value = self._markdown(each.docstring.value)
            if isinstance(each, Function):
                for function in (each, *(each.overloads or ())):
                    self._expand_signature(function)
            elif isinstance(each, Attribute):
                each.annotation = self._expanded(each.annotation)
            elif isinstance(each, Class):
                self._hide_private_constructor(each)

    def _markdown(self, text: str) -> str:
        """Return a docstring with its example as a code block, and with links."""

        def link(found: re.Match[str]) -> str:
            path = self._paths.get(found[1])
            return f"[{found[0]}][{path}{found[2] or ''}]" if path else found[0]

        text = _CLASS_OR_METHOD.sub(link, text)
        text = _PAGE.sub(r"[the manual](../../\1.md)", text)
        return _EXAMPLE.sub(lambda code: f"```python\n{textwrap.dedent(code[1])}```\n", text + "\n")

    def _hide_private_constructor(self, cls: Class) -> None:
        """Remove a constructor that only the library calls: its arguments are not public."""
        is_documented = cls.docstring is not None and "Args:" in cls.docstring.value
        is_public = cls.name in self._paths or cls.path.startswith("raftcoord.hashring")
        if "__init__" in cls.members and not (is_documented and is_public):
            cls.del_member("__init__")

    def _expand_signature(self, function: Function) -> None:
        function.returns = self._expanded(function.returns)
        if any(each.callable_path.endswith("contextmanager") for each in function.decorators):
            # The annotation describes the generator, but callers get a context manager.
            function.returns = str(function.returns).replace("Iterator", "ContextManager")
            function.labels.discard("async")
        for parameter in function.parameters:
            parameter.annotation = self._expanded(parameter.annotation)
            parameter.default = self._expanded(parameter.default)

    def _expanded(self, expression: Any) -> Any:
        """Return an expression with the values of its unexported constants and type aliases."""
        if isinstance(expression, list):
            return [self._expanded(each) for each in expression]
        if isinstance(expression, ExprName):
            value = self._value_of(expression)
            return expression if value is None else self._expanded(value)
        if isinstance(expression, Expr):
            parts = {each.name: getattr(expression, each.name) for each in fields(expression)}
            return replace(expression, **{name: self._expanded(parts[name]) for name in parts})
        return expression

    def _value_of(self, name: ExprName) -> Expr | str | None:
        """Return what to show instead of a name, or None to keep it."""
        package, _, path = name.canonical_path.partition(".")
        if package != self._package.name or name.name in self._paths:
            return None
        try:
            value = getattr(self._package[path], "value", None)
        except KeyError:
            return None
        if not isinstance(value, ExprCall):
            return value
        if str(value.function) == "_Default":
            return value.arguments[0]
        # A type variable is shown as its bound, if it has one.
        keywords = [each for each in value.arguments if isinstance(each, ExprKeyword)]
        return next((each.value for each in keywords if each.name == "bound"), None)


def _objects(parent: Object) -> Iterator[Object]:
    """Yield a module or class, and everything that it defines."""
    yield parent
    for member in parent.members.values():
        if not member.is_alias:
            yield from _objects(member)
