"""A participant that records its work in the table `effects`, on any database and variant."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import asynccontextmanager
from importlib import import_module
from typing import Any

from msgspec.structs import replace
from sqlalchemy import text
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from raftcoord.client import Message
from raftcoord.contrib import sql
from raftcoord.contrib.sql.blocking import complete
from tests.cluster.harness import wait_for
from tests.contrib.sql.databases import Database, execute, is_async

MYSQL = "mysql", "mariadb"
SERVERS = "postgres", *MYSQL
DO = Message("test", 1, "stock", ask="at_once", uid="1-a")
UNDO, CONFIRM = replace(DO, decision="abort"), replace(DO, decision="commit")
MAIL = {"mail": "https://mail.example/"}

VARIANTS = (
    *(
        f"postgres {driver}{wrapper}"
        for driver in ("psycopg", "psycopg2", "asyncpg", "psycopg_async")
        for wrapper in ("", " session")
    ),
    "postgres django",
    # The two servers share the drivers' code, so each combination runs on one of them.
    *("mysql pymysql", "mariadb pymysql session", "mysql pymysql connection"),
    *("mariadb mysqldb", "mysql mysqldb session", "mysql django", "mariadb django"),
    *("mysql mysqlconnector", "mariadb mysqlconnector pool", "mariadb mysqlconnector connection"),
    *("mysql asyncmy", "mariadb asyncmy session", "mysql asyncmy connection"),
    *("mariadb aiomysql", "mysql aiomysql session"),
    *(f"sqlite {wrapper}" for wrapper in ("", "session", "connection", "django")),
    *(f"sqlite aiosqlite {wrapper}" for wrapper in ("", "session", "connection")),
)
"""Cases for `through`: each driver, bare and through an ORM."""
AUTOCOMMIT = (
    *(f"postgres {each} autocommit" for each in ("psycopg2", "psycopg2 session", "async session")),
    *("mariadb pymysql autocommit", "mysql mysqldb autocommit", "mysql session autocommit"),
    *("mariadb mysqlconnector autocommit", "mariadb asyncmy autocommit"),
    *("mysql aiomysql autocommit", "mariadb async session autocommit"),
    *(f"sqlite {each}autocommit" for each in ("", "session ", "async ", "async session ")),
)
"""Further cases, in autocommit mode."""
ASYNC_ON_SERVERS = (
    *(
        f"postgres {driver} {wrapper}"
        for driver in ("asyncpg", "psycopg_async")
        for wrapper in ("", "session", "connection")
    ),
    "postgres asyncpg session autocommit",
    *("mysql asyncmy", "mariadb asyncmy session", "mariadb aiomysql"),
    *("mysql aiomysql connection", "mariadb aiomysql session autocommit"),
)
"""The asynchronous drivers of the servers, bare and through SQLAlchemy."""


class Base(DeclarativeBase):
    pass


class Effect(Base):
    __tablename__ = "effects"
    action: Mapped[str] = mapped_column(primary_key=True)


def insert(action: str) -> str:
    """Return the statement that records an action."""
    return f"insert into effects values ('{action}')"


def effects(database: Database) -> list[str]:
    """Return the committed actions, sorted."""
    return sorted(action for (action,) in database.do("select action from effects"))


def count_rows(database: Database, table: str) -> int:
    """Return the number of committed rows in one of the library's tables."""
    return database.do(f"select count(*) from {database.table(table)}")[0][0]


def apply(
    db: Any, message: Message = DO, during: Callable[[], object] = lambda: None
) -> sql.StepResponse:
    """Execute a request. Its actions get the prefix `meta["label"]`."""
    with sql.step(db, message) as step:
        for action in ("do", "undo", "confirm"):
            if getattr(step, action):
                execute(db, insert(message.meta.get("label", "") + action))
                step.result = threading.get_ident()
        during()
        if step.do and message.meta.get("refuses"):
            step.refuse("sold out")
    return step.response


def isolate(database: Database, db: Any, level: str) -> None:
    """Set the isolation level of an idle connection. SQLite is always serializable."""
    if database.kind != "sqlite":
        scope = "session characteristics as" if database.kind == "postgres" else "session"
        execute(db, f"set {scope} transaction isolation level {level}")
        db.commit()


def atomic(db: Any) -> Any:
    """Return `atomic()` for Django's connection."""
    return import_module("django.db.transaction").atomic(db.alias)


async def finish(result: Any) -> Any:
    """Return the result of a blocking or an asynchronous call."""
    return await result if inspect.isawaitable(result) else result


class Program:
    """A connection of any variant. A blocking one gets the interface of an asynchronous one."""

    def __init__(self, connection: Any, variant: str) -> None:
        self.connection = connection
        self._is_async = is_async(variant)
        self._package = type(connection).__module__.partition(".")[0]

    async def execute(self, statement: str) -> None:
        if not self._is_async:
            execute(self.connection, statement)
        elif self._package == "sqlalchemy":
            await self.connection.execute(text(statement))
        elif self._package in ("aiomysql", "asyncmy"):
            async with self.connection.cursor() as cursor:
                await cursor.execute(statement)
        else:
            await self.connection.execute(statement)

    async def work(self, action: str) -> None:
        await self.execute(insert(action))

    async def call(self, name: str, /, *arguments: Any, **options: Any) -> Any:
        """Call a function of `sql`, or its asynchronous twin, with the connection."""
        function = getattr(sql, f"async_{name}" if self._is_async else name)
        return await finish(function(self.connection, *arguments, **options))

    @asynccontextmanager
    async def step(self, message: Message = DO) -> AsyncIterator[sql.Step]:
        if self._is_async:
            async with sql.async_step(self.connection, message) as step:
                yield step
        else:
            with sql.step(self.connection, message) as step:
                yield step

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        if self._package == "asyncpg":
            async with self.connection.transaction():
                yield
        elif self._package == "django":
            with atomic(self.connection):
                yield
        else:
            try:
                yield
                await finish(self.connection.commit())
            finally:
                await finish(self.connection.rollback())


def run(
    database: Database, variant: str, work: Callable[[Program], Awaitable[Any]], **options: Any
) -> Any:
    """Run a coroutine function on a new connection, and return its result."""

    async def main() -> Any:
        async with database.async_open(variant, **options) as connection:
            return await work(Program(connection, variant))

    if is_async(variant):
        return asyncio.run(main())
    # Without an event loop, in which Django would reject queries.
    return complete(work(Program(database.connect(variant, **options), variant)))


class Rivals:
    """Threads that wait for a lock in a database, each on its own blocking connection."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._pool = ThreadPoolExecutor(8)

    def start(self, work: Callable[[Any], Any], variant: str = "") -> Future[Any]:
        """Call `work(connection)` in a thread, and return once it waits for a lock."""
        is_writing = threading.Event()

        def trace(statement: str) -> None:
            if statement.lower().startswith(("begin immediate", "insert")):
                is_writing.set()

        def main() -> Any:
            db = self._database.connect(variant)
            if self._database.kind == "sqlite":  # it cannot list its waiters
                if "django" in variant:
                    db.ensure_connection()
                getattr(db, "connection", db).set_trace_callback(trace)
            return work(db)

        before = self._waiters()
        future = self._pool.submit(main)
        wait_for(
            lambda: future.done() or is_writing.is_set() or self._waiters() > before,
            "the rival waits",
        )
        assert not future.done(), f"the rival did not wait, but returned {future.result()}"
        return future

    def _waiters(self) -> int:
        if self._database.kind == "sqlite":
            return 0
        query = "show global status like 'Innodb_row_lock_current_waits'"
        if self._database.kind == "postgres":
            query = "select count(*) from pg_locks where not granted"
        return int(self._database.do(query)[0][-1])

    def close(self) -> None:
        """Leave a failed test's threads to end when the database is dropped."""
        self._pool.shutdown(wait=False)
