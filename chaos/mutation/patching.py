"""Temporary patches of raftcoord's functions at run time.

A patch consists of hunks as in a unified diff. A hunk's header names a function below `raftcoord`
instead of line numbers, so that the patch survives changes elsewhere in the file:

    @@ consensus.rules.replication:next_after_response
    -    if ok:
    +    if True:

The function gets the recompiled code object, so existing references to it (handler tables, imports)
run the patched code too.
"""

from __future__ import annotations

import inspect
import pkgutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from types import CodeType, FunctionType


class CannotPatch(Exception):
    """Raised when a patch does not match the code."""


@contextmanager
def patched(patch: str) -> Iterator[None]:
    """Apply a patch within the block. Raises CannotPatch before changing anything."""
    with ExitStack() as undo:
        for function, code in compile_patch(patch).items():
            undo.callback(setattr, function, "__code__", function.__code__)
            function.__code__ = code
        yield


def compile_patch(patch: str) -> dict[FunctionType, CodeType]:
    """Return the new code of each function that a patch changes. Raises CannotPatch."""
    return {function: _compile(function, source) for function, source in _sources(patch).items()}


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object and those of all classes, functions and comprehensions in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


def _sources(patch: str) -> dict[FunctionType, str]:
    """Apply the hunks in order, and return the new source of each function."""
    preamble, *hunks = f"\n{patch}".split("\n@@ ")
    if preamble or not hunks:
        raise CannotPatch("a patch must start with '@@ module:function'")
    sources: dict[FunctionType, str] = {}
    for hunk in hunks:
        name, *lines = hunk.splitlines()
        old = "".join(f"\n{line[1:]}" for line in lines if not line.startswith("+")) + "\n"
        new = "".join(f"\n{line[1:]}" for line in lines if not line.startswith("-")) + "\n"
        function = _function(name)
        source = sources.get(function) or inspect.getsource(function)
        if source.count(old) != 1:
            raise CannotPatch(f"{name} has these lines {source.count(old)} times, not once:{old}")
        sources[function] = source.replace(old, new)
    return sources


def _function(name: str) -> FunctionType:
    """Return the undecorated function, method or property getter of this name."""
    try:
        found = pkgutil.resolve_name(f"raftcoord.{name}")
    except (ImportError, AttributeError) as error:
        raise CannotPatch(f"there is no {name}") from error
    if isinstance(found, property):
        found = found.fget
    found = inspect.unwrap(getattr(found, "__func__", found))
    if not isinstance(found, FunctionType):
        raise CannotPatch(f"{name} is not a function")
    return found


def _compile(function: FunctionType, source: str) -> CodeType:
    name = function.__qualname__
    if "." in name:
        # `super()` works only in code that was compiled inside a class.
        source = f"class {name.partition('.')[0]}:\n{source}"
    try:
        module = compile(source, f"<patched {name}>", "exec")
    except SyntaxError as error:
        raise CannotPatch(f"{name} cannot be compiled: {error}") from error
    code = next(code for code in nested_code(module) if code.co_qualname == name)
    if code.co_freevars != function.__code__.co_freevars:
        raise CannotPatch(f"{name} would get a different closure: {code.co_freevars}")
    return code
