"""Runs a coroutine on a blocking connection, without an event loop.

A step, a fence, a message and a two-phase commit take the same course on blocking and asynchronous
connections. Two copies of each, for each database, would drift apart. An event loop for the
blocking form fails in a thread that already runs one, and Django refuses queries inside a loop.

A coroutine needs a loop only when it is suspended. A blocking driver's methods are `async def`, but
call the driver directly and never suspend. A coroutine that awaits nothing else therefore runs to
its end in its first `send`, in the caller's thread, like a plain function.

One tie to event loops remains. A loop adopts each asynchronous generator that starts in its thread,
and closes them all when it ends. Under gevent, that can be the loop of another greenlet, which
would roll back a step in the middle of its block. So these coroutines use `scope`, never
`asynccontextmanager`.
"""

import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
)
from functools import wraps
from typing import Any, ParamSpec, Self, TypeVar

from raftcoord.shared.coroutines import complete

__all__ = ["awaitable", "complete", "entered", "scope"]

P = ParamSpec("P")
T = TypeVar("T")


@contextmanager
def entered(manager: AbstractAsyncContextManager[T]) -> Iterator[T]:
    """Run the block inside an asynchronous context manager that never suspends."""
    value = complete(manager.__aenter__())
    try:
        yield value
    except BaseException as error:
        if not complete(manager.__aexit__(type(error), error, error.__traceback__)):
            raise
    else:
        complete(manager.__aexit__(None, None, None))


class _Unadopted:
    """An asynchronous generator that starts without the thread's hooks."""

    def __init__(self, generator: Any) -> None:
        self._generator = generator
        self.athrow = generator.athrow
        self.aclose = generator.aclose

    def __aiter__(self) -> Self:
        return self

    def __anext__(self) -> Awaitable[Any]:
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(firstiter=None, finalizer=None)
        try:
            step: Awaitable[Any] = anext(self._generator)  # runs none of its code yet
        finally:
            sys.set_asyncgen_hooks(*hooks)
        return step


def scope(function: Callable[P, AsyncIterator[T]]) -> Callable[P, AbstractAsyncContextManager[T]]:
    """Decorate like `asynccontextmanager`, but keep event loops from closing the generator."""

    @wraps(function)
    def start(*arguments: P.args, **options: P.kwargs) -> AsyncIterator[T]:
        return _Unadopted(function(*arguments, **options))

    return asynccontextmanager(start)


@scope
async def awaitable(manager: AbstractContextManager[T]) -> AsyncIterator[T]:
    """Offer a blocking context manager to `async with`."""
    with manager as value:
        yield value
