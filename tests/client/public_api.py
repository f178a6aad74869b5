"""Program that prints the public API of the raftcoord package on PYTHONPATH, one fact per line.

A build is compatible with a release if it prints every line that the release prints.
"""

import inspect
import re
import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from typing import Any
from unittest.mock import MagicMock

PUBLIC_MODULES = (
    "raftcoord",
    "raftcoord.errors",
    "raftcoord.hashring",
    "raftcoord.client",
    "raftcoord.simple",
    "raftcoord.testing",
    "raftcoord.testing.plugin",
    "raftcoord.contrib.postgres",
)
LATER_MODULES = ("raftcoord.contrib.sql",)
"""Public modules that the first releases lack."""
HANDLE_MODULES = tuple(
    f"raftcoord.client.{kind}.{module}"
    for kind in ("sync", "aio")
    for module in ("locks", "rings", "words")
)
"""Modules from which programs import the types that a client returns."""
HANDLES = re.compile(
    "(Async|Raftcoord)?(Lock|Grant|Taking|Ring|Member|Election|Term|(Tracked)?Transaction"
    "|(Key)?Watch|Keys|Mirror)"
)
"""Types that only the library constructs, so their constructor arguments are private."""


def exported(module: Any) -> list[str]:
    """Return `__all__`, or else the public classes and functions that the module defines."""
    return getattr(module, "__all__", None) or [
        name
        for name, value in vars(module).items()
        if not name.startswith("_")
        and callable(value)
        and getattr(value, "__module__", None) == module.__name__
    ]


def kind_of(function: Any) -> str:
    """Return the kind by which libraries such as tenacity decide how to call a function."""
    if inspect.iscoroutinefunction(function):
        return "a coroutine function"
    if inspect.isasyncgenfunction(function):
        return "an asynchronous generator function"
    return "a generator function" if inspect.isgeneratorfunction(function) else "a plain function"


def describe_function(path: str, function: Any) -> Iterator[str]:
    """Yield a function's kind, and each way in which a caller can pass or omit an argument."""
    yield f"{path} is {kind_of(function)}"
    for position, parameter in enumerate(inspect.signature(function).parameters.values()):
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            yield f"{path}({parameter.kind.description})"
            continue
        if parameter.kind != parameter.POSITIONAL_ONLY:
            yield f"{path}({parameter.name}=)"
        if parameter.kind != parameter.KEYWORD_ONLY:
            yield f"{path}({parameter.name} at position {position})"
        if parameter.default is not parameter.empty:
            yield f"{path}({parameter.name} is optional)"


def describe_members(path: str, base: type) -> Iterator[str]:
    """Yield the public fields, attributes and methods that one class defines."""
    fields = [*inspect.get_annotations(base), *vars(base)]
    for name, member in vars(base).items():
        function = getattr(member, "__func__", member)
        if not inspect.isfunction(function):
            continue
        if name == "__init__":
            fields += re.findall(r"self\.(\w+)(?:: .*)? = ", inspect.getsource(function))
            if not HANDLES.fullmatch(path.rpartition(".")[2]):
                yield from describe_function(path, function)
        elif name.endswith("__"):
            yield f"{path}.{name} is {kind_of(function)}"
        elif not name.startswith("_"):
            yield from describe_function(f"{path}.{name}", function)
    yield from (f"{path}.{name}" for name in fields if not name.startswith("_"))


def describe(module: Any) -> Iterator[str]:
    """Yield the facts about everything that a module exports."""
    for name in exported(module):
        path, value = f"{module.__name__}.{name}", getattr(module, name)
        yield path
        if inspect.isfunction(value):
            yield from describe_function(path, value)
        elif inspect.isclass(value):
            for base in value.__mro__:
                if base.__module__.startswith("raftcoord"):
                    yield from describe_members(path, base)


def main() -> None:
    """Print the path of the package, then its API."""
    # tooz is optional, and importing the driver needs only its two base classes.
    tooz = sys.modules["tooz"] = MagicMock()
    tooz.coordination.CoordinationDriverCachedRunWatchers = tooz.locking.Lock = object
    print(import_module("raftcoord").__file__)
    later = filter(find_spec, LATER_MODULES)
    for name in (*PUBLIC_MODULES, *later, *HANDLE_MODULES, "raftcoord.contrib.tooz"):
        print(*describe(import_module(name)), sep="\n")


if __name__ == "__main__":
    main()
