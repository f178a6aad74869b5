"""A web application's way to get a connection for each request, for every variant.

With the further word `begin` in the variant, SQLAlchemy commits at the end of the request.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    closing,
    contextmanager,
    suppress,
)
from importlib import import_module
from typing import Any

from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker

from raftcoord.client import AsyncClient, Client
from raftcoord.contrib import sql
from raftcoord.contrib.sql.blocking import awaitable, complete, scope
from raftcoord.testing import MemoryCluster
from tests.contrib.sql.databases import Database, is_async
from tests.contrib.sql.programs import Program

Opener = Callable[[], AbstractAsyncContextManager[Any]]


class Pool:
    """The connections to one database. Without a pool, each request has a new one.

    Attributes:
        engine: SQLAlchemy's engine, or None.
    """

    def __init__(self, database: Database, variant: str) -> None:
        self.database = database
        self.variant = variant
        self.engine: Any = None
        self._exits = AsyncExitStack()

    async def __aenter__(self) -> Pool:
        self._open = await self._opener(self.variant.split())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._exits.aclose()

    async def _opener(self, words: list[str]) -> Opener:
        database, variant = self.database, self.variant
        if "session" in words or "connection" in words:
            engine = self.engine = database.engine(variant)
            if "session" in words:
                sessions = (async_sessionmaker if is_async(variant) else sessionmaker)(engine)
                opening = sessions.begin if "begin" in words else sessions
            else:
                opening = engine.begin if "begin" in words else engine.connect
            if is_async(variant):
                self._exits.push_async_callback(engine.dispose)
                return opening
            return lambda: awaitable(opening())
        if "django" in words:
            django = database.connect(variant)
            django.settings_dict["CONN_MAX_AGE"] = None
            return lambda: awaitable(_django_request(django))
        if words == ["asyncpg", "pool"]:
            pool = import_module("asyncpg").create_pool(database.url(), min_size=1, max_size=1)
            await self._exits.enter_async_context(pool)
            return lambda: _from_asyncpg(pool)
        if is_async(variant):
            return lambda: database.async_open(variant)
        return lambda: awaitable(closing(database.connect(variant)))

    @scope
    async def request(self) -> AsyncIterator[Program]:
        async with self._open() as connection:
            yield Program(connection, self.variant)


@scope
async def _from_asyncpg(pool: Any) -> AsyncIterator[Any]:
    connection = await pool.acquire()
    try:
        yield connection
    finally:
        with suppress(Exception):  # the pool's reset can fail, after a plain transaction too
            await pool.release(connection)


@contextmanager
def _django_request(connection: Any) -> Iterator[Any]:
    try:
        yield connection
    finally:
        connection.close_if_unusable_or_obsolete()


def transaction(
    client: Client | AsyncClient, *, key: str | None = None, **programs: Program
) -> Any:
    """Return `sql.transaction` or its twin, for `async with`."""
    databases = {name: each.connection for name, each in programs.items()}
    if isinstance(client, AsyncClient):
        return sql.async_transaction(client, databases, key=key, request=key)
    return awaitable(sql.transaction(client, databases, key=key, request=key))


def serve(
    cluster: MemoryCluster, variant: str, main: Callable[[Client | AsyncClient], Awaitable[Any]]
) -> Any:
    """Run a coroutine function with the kind of client that the variant needs."""

    async def with_async_client() -> Any:
        async with AsyncClient(cluster.address) as client:
            return await main(client)

    if is_async(variant):
        return asyncio.run(with_async_client())
    with cluster.client() as client:
        return complete(main(client))  # without an event loop, in which Django rejects queries
