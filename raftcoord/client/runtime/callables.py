"""Checks for user-supplied functions: decorated functions, a leader's work, and callbacks.

A lock protects a function only until it returns. A coroutine or generator has not run its body by
then, so the body would run without the lock. Such functions are rejected when they are passed, if
their type shows it, and otherwise when they return, before the body runs.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import string
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from typing import Any, Final, Literal, TypeVar

from raftcoord.errors import Malformed
from raftcoord.shared.arguments import WrongType, name

T = TypeVar("T")
IfLocked = Literal["wait", "skip", "raise"]
CHOICES: Final = ("wait", "skip", "raise")
FUNCTION: Final = "f_name"
COROUTINE: Final = "coroutine function"
_MANAGERS: Final = (
    contextlib._GeneratorContextManager,
    contextlib._AsyncGeneratorContextManager,
)
_ACCEPTED: Final = "Client takes plain functions, AsyncClient takes coroutine functions"


def decorate(
    template: str,
    function: Any,
    wrap: Callable[[Callable[..., Any], Callable[..., str]], Any],
    *,
    awaited: bool,
) -> Any:
    """Wrap a function so that it runs under a lock. Class and static methods keep their kind.

    Args:
        template: see `name_formatter`.
        function: a function, classmethod or staticmethod.
        wrap: builds the wrapper from `function` and a formatter for the lock's name.
        awaited: whether `function` must be a coroutine function.

    Raises:
        WrongType: the lock could not protect the body.
        Malformed: the template is invalid.
    """
    if isinstance(function, classmethod | staticmethod):
        inner = decorate(template, function.__func__, wrap, awaited=awaited)
        return type(function)(inner)
    if not callable(function) or inspect.isclass(function):
        subject = (
            f"class {display_name(function)}"
            if inspect.isclass(function)
            else type(function).__name__
        )
        text = (
            f"synchronized decorates a function, not a {subject}: decorate the function inside it"
        )
        raise WrongType(text, field="function", allowed=_ACCEPTED)
    kind = _kind(function)
    if awaited and kind is None and _kind(_innermost(function)) == COROUTINE:
        kind = COROUTINE  # a plain wrapper around a coroutine function returns its coroutine
    if kind != (COROUTINE if awaited else None):
        raise _unprotected(
            display_name(function), f"is {f'a {kind}' if kind else f'not a {COROUTINE}'}"
        )
    return wrap(function, name_formatter(template, function))


def check_callback(option: str, function: Any, *, awaited: bool) -> None:
    """Raise WrongType for a callback that this client could not run.

    Args:
        option: name of the option, for the error message.
        awaited: whether the client awaits coroutines.
    """
    if function is None:
        return
    if not callable(function):
        text = f"{option} must be a function, not {type(function).__name__}"
        raise WrongType(text, field=option, allowed="a function")
    kind = _kind(function)
    if kind is not None and not (awaited and kind == COROUTINE):
        raise _unprotected(f"{option}={display_name(function)}", f"is a {kind}", field=option)


def is_coroutine_function(function: Any) -> bool:
    """Return whether a function is an `async def`, or a wrapper of one."""
    return COROUTINE in (_kind(function), _kind(_innermost(function)))


def is_asynchronous(function: Any) -> bool:
    """Return whether a function is an `async def` that returns or yields, or a wrapper of one."""
    kinds = _kind(function), _kind(_innermost(function))
    return COROUTINE in kinds or "async generator function" in kinds


def check_coroutine_function(option: str, function: Any) -> None:
    """Raise WrongType unless the function is None, an `async def`, or a wrapper of one."""
    if function is not None and not is_coroutine_function(function):
        text = (
            f"{option}={display_name(function)} is not a {COROUTINE}: pass an `async def`, or a"
            " functools.partial of one"
        )
        raise WrongType(text, field=option, allowed=f"a {COROUTINE}")


def check_function(option: str, function: Any, *, awaited: bool, optional: bool = False) -> None:
    """Do the same as `check_callback` for a function that runs under no lock.

    Args:
        optional: whether None is allowed.
    """
    kind = _kind(function) if callable(function) else type(function).__name__
    if kind is None or (awaited and kind == COROUTINE) or (optional and function is None):
        return
    allowed = "a plain function or a coroutine function" if awaited else "a plain function"
    raise WrongType(f"{option} must be {allowed}, not a {kind}", field=option, allowed=allowed)


def ensure_finished(function: Callable[..., Any], result: T) -> T:
    """Return the result of a function. Raises WrongType if its body has not run yet."""
    if isinstance(result, Coroutine):
        result.close()
        raise _unprotected(display_name(function), "returned a coroutine")
    is_expression = getattr(result, "__name__", None) == "<genexpr>"  # the body has already run
    if isinstance(result, Generator) and not is_expression:
        result.close()
        raise _unprotected(display_name(function), "returned a generator")
    if isinstance(result, AsyncGenerator):
        raise _unprotected(display_name(function), "returned an async generator")
    if isinstance(result, _MANAGERS):
        text = "returned a context manager: take the lock inside it"
        raise _unprotected(display_name(function), text)
    return result


def _unprotected(subject: str, reason: str, field: str = "function") -> WrongType:
    text = f"{subject} {reason}; its body would run without the lock. {_ACCEPTED}"
    return WrongType(text, field=field, allowed=_ACCEPTED)


def display_name(function: Any) -> str:
    """Return a function's name, or the class name of a callable object."""
    while isinstance(function, functools.partial):
        function = function.func
    known = getattr(function, "__name__", None)
    return known if isinstance(known, str) else type(function).__name__


def _kind(function: Any) -> str | None:
    """Return the kind of a function that runs its body later; None for a plain function."""
    for each in (function, getattr(function, "__call__", None)):  # noqa: B004  # callable objects
        if inspect.iscoroutinefunction(each):
            return COROUTINE
        if inspect.isgeneratorfunction(each):
            return "generator function"
        if inspect.isasyncgenfunction(each):
            return "async generator function"
    return None


def _innermost(function: Any) -> Any:
    """Return the function inside partial objects and `functools.wraps` wrappers."""
    while isinstance(function := inspect.unwrap(function), functools.partial):
        function = function.func
    return function


def name_formatter(template: str, function: Callable[..., Any]) -> Callable[..., str]:
    """Return a function that formats the lock's name from the arguments of a call.

    Args:
        template: format string. `{f_name}-{user.id}` gives the function's name and the `id` of its
            argument `user`.

    Raises:
        Malformed: the template refers to a parameter that `function` does not have.
    """
    try:
        fields = [field for _, field, _, _ in string.Formatter().parse(name("name", template))]
    except ValueError as error:
        text = f"name {template!r} has unbalanced braces: {error}"
        raise Malformed(text, field="name", allowed="{parameter}, or {{ for a brace") from error
    parameters = {
        field.partition(".")[0].partition("[")[0] for field in fields if field is not None
    }
    known = {FUNCTION: display_name(function)}
    if parameters <= known.keys():
        fixed = template.format(**known)
        return lambda *args, **kwargs: fixed
    signature = inspect.signature(function)
    for parameter in sorted(parameters - known.keys()):
        if parameter not in signature.parameters:
            text = f"{known[FUNCTION]} has no parameter {parameter!r}, which {template!r} names"
            allowed = ", ".join((FUNCTION, *signature.parameters))
            raise Malformed(text, field="name", allowed=allowed)

    def format_name(*args: Any, **kwargs: Any) -> str:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return template.format(**{**known, **bound.arguments})

    return format_name


def check_decorator(template: Any, if_locked: str) -> None:
    """Raise WrongType for `@client.synchronized` without a name, Malformed for `if_locked`."""
    if callable(template):
        example = f'@client.synchronized("{display_name(template)}")'
        text = f"synchronized needs a name for the lock: {example}"
        raise WrongType(text, field="name", allowed="a str")
    if if_locked not in CHOICES:
        text = f"if_locked is {if_locked!r}"
        raise Malformed(text, field="if_locked", allowed=" | ".join(CHOICES))
