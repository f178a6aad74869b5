"""Single rounds and listings without a cluster, so that a test chooses their tokens."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from raftcoord.client.pollers.rounds import Round
from raftcoord.contrib import sql
from raftcoord.shared.coroutines import complete
from tests.contrib.sql.databases import Database
from tests.contrib.sql.programs import Program, finish, run

Work = Callable[[Program], Awaitable[Any]]


def inserts(action: str) -> Work:
    """Return the work that records an action."""
    return lambda program: program.work(action)


def _source(program: Program) -> sql.Database:
    """Return a source that lends one connection, so that the test sees what a call has left."""

    @contextmanager
    def blocking() -> Iterator[Any]:
        yield program.connection

    @asynccontextmanager
    async def asynchronous() -> AsyncIterator[Any]:
        yield program.connection

    return sql.Database(asynchronous if program._is_async else blocking)


def _function(program: Program, work: Work) -> Callable[..., Any]:
    async def function(*given: Any) -> Any:
        return await work(program)

    return function if program._is_async else lambda *given: complete(function())


async def poll(
    program: Program,
    work: Work,
    *,
    key: str = "a",
    token: int = 5,
    timeout: float = 60,
    is_fenced: bool = True,
) -> None:
    """Do one round on a program's connection."""
    wrapper = _source(program)._polling(_function(program, work), timeout)
    await finish(wrapper(Round("tenants", 0, token, key=key, text=key), is_fenced))


async def list_keys(program: Program, work: Work, *, timeout: float = 60) -> list[Any]:
    """Do one listing on a program's connection."""
    return await finish(_source(program)._listing(_function(program, work), timeout)())


def poll_once(database: Database, variant: str, work: Work, **options: Any) -> None:
    """Do one round on a new connection. The options are those of `poll`."""
    run(database, variant, lambda program: poll(program, work, **options))
