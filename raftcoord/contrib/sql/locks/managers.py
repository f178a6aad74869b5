"""The context managers that `Database.lock` returns.

Those of `contextlib` are also decorators, which would miss the body of a coroutine function. And
their errors for a second use, or for the wrong kind of statement, do not say what to do.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, AbstractContextManager
from itertools import count
from typing import Any, Final, Generic, NoReturn, TypeVar

from raftcoord.client import Misused
from raftcoord.shared import arguments

M = TypeVar("M")

BLOCKING: Final = "a Client and `with`"
ASYNCHRONOUS: Final = "an AsyncClient and `async with`"


class _Once(Generic[M]):
    """A wrapper of a context manager that serves one statement."""

    def __init__(self, manager: M) -> None:
        self._manager = manager
        self._uses = count()

    def _first_use(self) -> M:
        if next(self._uses):
            text = "the result of Database.lock serves one block: call lock() again for each"
            raise Misused(text, reason="ended")
        return self._manager


class Block(_Once[AbstractContextManager[Any]]):
    """The block of a `Client`."""

    def __enter__(self) -> Any:
        return self._first_use().__enter__()

    def __exit__(self, *outcome: Any) -> bool | None:
        return self._manager.__exit__(*outcome)

    async def __aenter__(self) -> NoReturn:
        raise _wrong_statement()

    async def __aexit__(self, *outcome: Any) -> None:
        """Do nothing. `async with` looks this method up before it calls `__aenter__`."""


class AsyncBlock(_Once[AbstractAsyncContextManager[Any]]):
    """The block of an `AsyncClient`."""

    async def __aenter__(self) -> Any:
        return await self._first_use().__aenter__()

    async def __aexit__(self, *outcome: Any) -> bool | None:
        return await self._manager.__aexit__(*outcome)

    def __enter__(self) -> NoReturn:
        raise _wrong_statement()

    def __exit__(self, *outcome: Any) -> None:
        """Do nothing. `with` looks this method up before it calls `__enter__`."""


def _wrong_statement() -> arguments.WrongType:
    allowed = f"{BLOCKING}, or {ASYNCHRONOUS}"
    return arguments.WrongType(f"Database.lock needs {allowed}", field="client", allowed=allowed)
