"""Temporary source-level patches of raftcoord at run time.

An edit replaces a snippet in a function's source and swaps in the recompiled code object. Existing
references to the function (handler tables, imports) therefore run the patched code too. A snippet
that does not match raises an error, so a stale mutation cannot pass unnoticed.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import textwrap
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from types import CodeType, FunctionType
from typing import Any

PRODUCT = "raftcoord"


class CannotPatch(Exception):
    """Raised when a change does not match the code."""


@dataclass(frozen=True)
class Edit:
    """Replacement of a snippet in a function's source.

    Args:
        where: `package.module:Class.method` or `package.module:function`, below `raftcoord`.
        old: a snippet that occurs exactly once in the dedented source.
        new: its replacement.
    """

    where: str
    old: str
    new: str


@dataclass(frozen=True)
class Value:
    """Replacement of a module or class attribute. See `Edit` for the format of `where`."""

    where: str
    new: Any


Change = Edit | Value


@contextmanager
def patched(changes: Iterable[Change]) -> Iterator[None]:
    """Apply the changes within the block. Raises CannotPatch before changing anything."""
    codes, values = _prepared(changes)
    before = [(function, function.__code__) for function, _ in codes]
    kept = [(owner, name, inspect.getattr_static(owner, name)) for owner, name, _ in values]
    try:
        for function, code in codes:
            function.__code__ = code
        for owner, name, value in values:
            setattr(owner, name, value)
        yield
    finally:
        for function, code in before:
            function.__code__ = code
        for owner, name, value in kept:
            setattr(owner, name, value)


def _prepared(
    changes: Iterable[Change],
) -> tuple[list[tuple[FunctionType, CodeType]], list[tuple[Any, str, Any]]]:
    edits: dict[str, list[Edit]] = {}
    values = []
    for change in changes:
        owner, name = _owner(change.where)
        if isinstance(change, Edit):
            edits.setdefault(change.where, []).append(change)
        else:
            values.append((owner, name, change.new))
    codes = [(_function(where), _changed(where, group)) for where, group in edits.items()]
    return codes, values


def _owner(where: str) -> tuple[Any, str]:
    """Resolve `where` to a module or class and an attribute name."""
    module, _, path = where.partition(":")
    owner: Any = importlib.import_module(f"{PRODUCT}.{module}")
    *outer, name = path.split(".")
    for part in outer:
        owner = getattr(owner, part, None)
    if name not in getattr(owner, "__dict__", ()):
        raise CannotPatch(f"there is no {where}")
    return owner, name


def _function(where: str) -> FunctionType:
    owner, name = _owner(where)
    found = vars(owner)[name]
    if isinstance(found, property):
        found = found.fget
    found = inspect.unwrap(getattr(found, "__func__", found))
    if not isinstance(found, FunctionType):
        raise CannotPatch(f"{where} is not a function")
    return found


def _changed(where: str, edits: list[Edit]) -> CodeType:
    """Apply the edits in order and return the function's new code object."""
    function = _function(where)
    text = textwrap.dedent(inspect.getsource(function))
    for edit in edits:
        found = text.count(edit.old)
        if found != 1:
            raise CannotPatch(f"{where} has {edit.old!r} {found} times instead of once")
        text = text.replace(edit.old, edit.new)
    code = _compiled(function, text, where)
    if code.co_freevars != function.__code__.co_freevars:
        raise CannotPatch(f"{where} would get a different closure: {code.co_freevars}")
    return code


def _compiled(function: FunctionType, text: str, where: str) -> CodeType:
    # An enclosing function provides the closure cells, e.g. `__class__` for `super()`.
    cells = ", ".join(function.__code__.co_freevars)
    try:
        tree = ast.parse(f"def _outer({cells}):\n    return {function.__name__}")
        inner = ast.parse(text).body[0]
    except SyntaxError as error:
        raise CannotPatch(f"{where} cannot be compiled: {error}") from error
    outer = tree.body[0]
    assert isinstance(outer, ast.FunctionDef)
    assert isinstance(inner, ast.FunctionDef | ast.AsyncFunctionDef)
    inner.decorator_list = []
    outer.body.insert(0, inner)
    names: dict[str, Any] = dict(function.__globals__)
    exec(compile(ast.fix_missing_locations(tree), f"<changed {where}>", "exec"), names)
    made = names["_outer"](*function.__code__.co_freevars)
    code = made.__code__
    assert isinstance(code, CodeType)
    return code.replace(co_qualname=function.__qualname__)
