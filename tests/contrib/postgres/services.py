"""One interface for the connections of every driver."""

import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from typing import Any

import asyncpg
import psycopg
import psycopg2
from psycopg2.extras import RealDictCursor
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from raftcoord.client import Message
from raftcoord.contrib import sql
from tests.contrib.harness.servers import USER, Server

MAIL = {"mail": "https://mail.example/"}
DRIVERS = ["psycopg2", "sqlalchemy+psycopg2", "asyncpg", "sqlalchemy+asyncpg"]


class Service:
    """A program's connection. Blocking ones get the interface of the asynchronous ones."""

    def __init__(self, connection: Any, execute: Callable[[str], Any], *, is_async: bool) -> None:
        self.connection, self._execute, self._is_async = connection, execute, is_async

    async def finish(self, result: Any) -> Any:
        return await result if self._is_async else result

    async def execute(self, statement: str) -> None:
        await self.finish(self._execute(statement))

    async def work(self, action: str) -> None:
        await self.execute(f"insert into effects values (default, 0, 'stock', '{action}')")

    async def send(self, **options: Any) -> str:
        send = sql.async_send if self._is_async else sql.send
        return await self.finish(send(self.connection, MAIL, **options))

    async def fence(self, *grant: Any, **options: Any) -> None:
        fence = sql.async_fence if self._is_async else sql.fence
        await self.finish(fence(self.connection, *grant, **options))

    @asynccontextmanager
    async def step(self, message: Message) -> AsyncIterator[sql.Step]:
        if self._is_async:
            async with sql.async_step(self.connection, message) as step:
                yield step
        else:
            with sql.step(self.connection, message) as step:
                yield step

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        if isinstance(self.connection, asyncpg.Connection):
            async with self.connection.transaction():
                yield
            return
        try:
            yield
            await self.finish(self.connection.commit())
        finally:
            await self.finish(self.connection.rollback())


async def connect_asyncpg(server: Server, user: str = USER, **settings: str) -> Any:
    return await asyncpg.connect(
        host=str(server.folder), user=user, database="postgres", server_settings=settings
    )


@asynccontextmanager
async def service(
    server: Server, mode: str, user: str = USER, **settings: str
) -> AsyncIterator[Service]:
    driver, _, autocommit = mode.partition(" ")
    options: dict[str, Any] = {"poolclass": NullPool}
    if autocommit:
        options["isolation_level"] = "AUTOCOMMIT"

    switches = " ".join(f"-c {name}={value}" for name, value in settings.items())

    def connect_psycopg2(**more: Any) -> Any:
        return psycopg2.connect(server.dsn, user=user, options=switches, **more)

    if driver == "psycopg":
        with server.connect(user=user, options=switches) as connection:
            yield Service(connection, connection.execute, is_async=False)
    elif driver == "async-psycopg":
        opening = psycopg.AsyncConnection.connect(server.dsn, user=user, options=switches)
        async with await opening as connection:
            yield Service(connection, connection.execute, is_async=True)
    elif driver == "psycopg2":
        with closing(connect_psycopg2(cursor_factory=RealDictCursor)) as connection:
            connection.autocommit = bool(autocommit)
            yield Service(connection, connection.cursor().execute, is_async=False)
            assert connection.autocommit == bool(autocommit)
    elif driver == "sqlalchemy+psycopg2":
        engine = create_engine("postgresql+psycopg2://", creator=connect_psycopg2, **options)
        with Session(engine) as session:
            yield Service(session, lambda query: session.execute(text(query)), is_async=False)
    elif driver == "asyncpg":
        connection = await connect_asyncpg(server, user, **settings)
        await connection.set_type_codec(
            "json", encoder=json.dumps, decoder=json.loads, schema="pg_catalog"
        )
        try:
            yield Service(connection, connection.execute, is_async=True)
        finally:
            await connection.close()
    else:
        options["async_creator"] = lambda: connect_asyncpg(server, user, **settings)
        async with AsyncSession(create_async_engine("postgresql+asyncpg://", **options)) as opened:
            yield Service(opened, lambda query: opened.execute(text(query)), is_async=True)
