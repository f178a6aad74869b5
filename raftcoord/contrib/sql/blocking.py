"""Runs a coroutine on a blocking connection, without an event loop.

A step, a fence and a message take the same course on blocking and asynchronous connections. Two
copies of each, for each database, would drift apart. An event loop for the blocking form fails in a
thread that already runs one, and Django refuses queries inside a loop.

A coroutine needs a loop only when it is suspended. A blocking driver's methods are `async def`, but
call the driver directly and never suspend. A coroutine that awaits nothing else therefore runs to
its end in its first `send`, in the caller's thread, like a plain function.
"""

from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
)
from typing import Any, TypeVar

T = TypeVar("T")


def complete(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    coroutine.close()
    raise AssertionError("an operation on a blocking connection was suspended")


@contextmanager
def entered(scope: AbstractAsyncContextManager[T]) -> Iterator[T]:
    """Run the block inside an asynchronous context manager that never suspends."""
    value = complete(scope.__aenter__())
    try:
        yield value
    except BaseException as error:
        if not complete(scope.__aexit__(type(error), error, error.__traceback__)):
            raise
    else:
        complete(scope.__aexit__(None, None, None))


@asynccontextmanager
async def awaitable(scope: AbstractContextManager[T]) -> AsyncIterator[T]:
    """Offer a blocking context manager to `async with`."""
    with scope as value:
        yield value
