"""Registry of the methods that execute commands."""

from collections.abc import Callable
from typing import Any, TypeVar

from raftcoord.commands import Command, Envelope, Reply
from raftcoord.steps import Steps, as_steps

Handler = Callable[[Any, Envelope], Reply | Steps[Reply]]
"""Executes a command and returns its reply. It may raise a `RaftcoordError` before any change.

A handler that can take long returns its reply in steps.
"""

_T = TypeVar("_T")
Method = TypeVar("Method", bound=Callable[[Any, Any, Envelope], Reply | Steps[Reply]])

_METHODS: dict[type[Command], tuple[str, str]] = {}
"""Command → names of the class and method that handle it."""


def handles(command: type[Command]) -> Callable[[Method], Method]:
    """Register a method as the only handler of a command. The method is not wrapped."""

    def register(method: Method) -> Method:
        assert command not in _METHODS, f"{command.__name__} already has a handler"
        owner, _, name = method.__qualname__.rpartition(".")
        _METHODS[command] = owner, name
        return method

    return register


def then(steps: Steps[_T], rest: Callable[[_T], Reply | Steps[Reply]]) -> Steps[Reply]:
    """Run the steps, and pass their result to the rest of a handler."""
    return (yield from as_steps(rest((yield from steps))))


def bind_handlers(*components: object) -> dict[type, Handler]:
    """Return command → bound method, given one instance of each class that has handlers."""
    by_class = {type(component).__name__: component for component in components}
    return {command: getattr(by_class[owner], name) for command, (owner, name) in _METHODS.items()}
