"""One test's database, with the same methods for PostgreSQL, MySQL, MariaDB and SQLite.

A *variant* names a way to connect: a driver, by its name in SQLAlchemy's URLs, and then any of the
words `connection` or `session` (SQLAlchemy's), `django`, `pool` (mysql-connector's) and
`autocommit`. Without a driver's name, it uses the first of `Database.drivers`, and with the word
`async` the first asynchronous one. So "", "session", "async session" and "django" suit every kind.
"""

from __future__ import annotations

import sqlite3
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing, suppress
from importlib import import_module
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, ClassVar

import pytest

from tests.contrib.harness import packages
from tests.contrib.harness.servers import memory_folder

KINDS = "postgres", "mysql", "mariadb", "sqlite"
ASYNC_DRIVERS = "asyncpg", "psycopg_async", "asyncmy", "aiomysql", "aiosqlite"
DAY = 86_400
_MODULES = {"mysqldb": "MySQLdb", "mysqlconnector": "mysql.connector", "psycopg_async": "psycopg"}
_numbers = count(1)


def on(*kinds: str) -> pytest.MarkDecorator:
    """Run a test only on these kinds of database."""
    return pytest.mark.parametrize("database", kinds, indirect=True)


def through(*cases: str, deferred: Collection[str] = ()) -> pytest.MarkDecorator:
    """Run a test with `database` and `variant` from each case, such as "mysql asyncmy session".

    Args:
        deferred: those of the cases that `.ci/run` leaves to `.ci/long`.
    """
    unknown = set(deferred) - {case.strip() for case in cases}
    assert not unknown, f"these deferred cases are not among the test's: {unknown}"
    values = [
        pytest.param(
            *case.partition(" ")[::2],
            id=case.strip(),
            marks=pytest.mark.before_release if case.strip() in deferred else (),
        )
        for case in cases
    ]
    return pytest.mark.parametrize(("database", "variant"), values, indirect=["database"])


def is_async(variant: str) -> bool:
    """Return whether a variant needs `Database.async_open`."""
    return any(word in ("async", *ASYNC_DRIVERS) for word in variant.split())


def execute(connection: Any, statement: str) -> list[tuple[Any, ...]]:
    """Return the rows of a statement on a blocking connection of any variant, without a commit."""
    if type(connection).__module__.startswith("sqlalchemy"):
        result = connection.execute(import_module("sqlalchemy").text(statement))
        return list(map(tuple, result)) if result.returns_rows else []
    with closing(connection.cursor()) as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall()) if cursor.description else []


def age(database: Database, table: str, seconds: int, where: str = "true") -> None:
    """Make rows in one of the library's tables older."""
    unit = " * interval '1 second'" if database.kind == "postgres" else ""
    database.do(f"update {database.table(table)} set at = at - {seconds}{unit} where {where}")


def _load(driver: str) -> Any:
    module = _MODULES.get(driver, driver)
    return packages.load(module) if module in packages.PACKAGES else import_module(module)


class Database(ABC):
    """A new, empty database. `close` closes its blocking connections, and drops it.

    Attributes:
        kind: one of `KINDS`.
        server: the `Server` of `servers` or `mysql_server`, or None for SQLite.
        name: the database's name, or SQLite's path.
    """

    kind: str
    drivers: ClassVar[tuple[str, ...]]
    scheme: ClassVar[str]

    def __init__(self, server: Any) -> None:
        self.server = server
        self.name = f"test_{next(_numbers)}"
        self._opened = ExitStack()

    @abstractmethod
    def _connect(self, driver: str, *, autocommit: bool, **options: Any) -> Any:
        """Return a driver's connection, or the awaitable of an asynchronous one."""

    @abstractmethod
    def _location(self) -> str:
        """Return the URL without its scheme."""

    @abstractmethod
    def _django_settings(self) -> dict[str, Any]:
        """Return the entry of Django's DATABASES."""

    def url(self, driver: str | None = None) -> str:
        """Return the URL for `tx recover --dsn`, or with a driver the one for SQLAlchemy."""
        return f"{self.scheme}{'+' + driver if driver else ''}://{self._location()}"

    def table(self, name: str) -> str:
        """Return the full name of one of the library's tables, such as "steps"."""
        return f"raftcoord_{name}"

    def driver(self, variant: str) -> str:
        """Return the name of a variant's driver, which is then installed."""
        named = [each for each in self.drivers if each in variant.split()]
        suitable = [each for each in self.drivers if is_async(each) == is_async(variant)]
        driver = (named or suitable)[0]
        _load("sqlite3" if driver == "pysqlite" else driver)
        return driver

    def do(self, *statements: str) -> list[tuple[Any, ...]]:
        """Commit each statement on a connection of its own, and return the rows of the last."""
        with closing(self._connect(self.drivers[0], autocommit=True)) as connection:
            return [execute(connection, each) for each in statements][-1]

    def connect(self, variant: str = "", **options: Any) -> Any:
        """Open a blocking connection or session. The options go to the driver's `connect`."""
        words = variant.split()
        if "django" in words:
            return self._django(options)
        if "session" in words:
            made = import_module("sqlalchemy.orm").Session(self.engine(variant, **options))
        elif "connection" in words:
            made = self.engine(variant, **options).connect()
        else:
            if "pool" in words:
                options |= {"pool_name": f"pool_{next(_numbers)}", "pool_size": 1}
            made = self._connect(self.driver(variant), autocommit="autocommit" in words, **options)
        self._close_later(made.close)
        return made

    def engine(self, variant: str = "", **options: Any) -> Any:
        """Return a SQLAlchemy engine. The caller must dispose of an asynchronous one."""
        settings: dict[str, Any] = {"connect_args": options}
        if "autocommit" in variant.split():
            settings["isolation_level"] = "AUTOCOMMIT"
        url = self.url(self.driver(variant))
        if is_async(variant):
            return import_module("sqlalchemy.ext.asyncio").create_async_engine(url, **settings)
        made = import_module("sqlalchemy").create_engine(url, **settings)
        self._close_later(made.dispose)
        return made

    @asynccontextmanager
    async def async_open(self, variant: str = "async", **options: Any) -> AsyncIterator[Any]:
        """Yield an asynchronous connection or session, like `connect`."""
        words = variant.split()
        async with AsyncExitStack() as stack:
            if "session" in words or "connection" in words:
                engine = self.engine(variant, **options)
                stack.push_async_callback(engine.dispose)
                session = import_module("sqlalchemy.ext.asyncio").AsyncSession
                opening = session(engine) if "session" in words else engine.connect()
                yield await stack.enter_async_context(opening)
                return
            autocommit = "autocommit" in words
            made = await self._connect(self.driver(variant), autocommit=autocommit, **options)
            try:
                yield made
            finally:
                if (closed := made.close()) is not None:
                    await closed

    def _django(self, options: dict[str, Any]) -> Any:
        """Return Django's connection under a new alias, for this thread."""
        django = packages.load("django")
        settings = import_module("django.conf").settings
        if not settings.configured:
            settings.configure()
            django.setup()
        connections = import_module("django.db").connections
        alias = f"alias_{next(_numbers)}"
        entry = {"NAME": self.name, "OPTIONS": options, **self._django_settings()}
        connections.settings[alias] = connections.configure_settings({"default": entry})["default"]
        self._opened.callback(connections.settings.pop, alias)
        made = connections[alias]
        made.inc_thread_sharing()
        self._close_later(made.close)
        return made

    def _close_later(self, close: Callable[[], object]) -> None:
        def quietly() -> None:
            with suppress(Exception):  # the test may have closed it, or ended its server
                close()

        self._opened.callback(quietly)

    def close(self) -> None:
        """Close the connections, and drop the database."""
        self._opened.close()


class Postgres(Database):
    """A database on a PostgreSQL server."""

    kind = "postgres"
    drivers = "psycopg", "psycopg2", "asyncpg", "psycopg_async"
    scheme = "postgresql"

    def __init__(self, server: Any) -> None:
        super().__init__(server)
        with server.connect(autocommit=True) as admin:
            # From version 15 on, the default is slower: it writes each copied page to the WAL.
            strategy = "strategy file_copy" if admin.info.server_version >= 150_000 else ""
            admin.execute(f"create database {self.name} {strategy}")

    def _connect(self, driver: str, *, autocommit: bool, **options: Any) -> Any:
        address = {"host": str(self.server.folder), "user": "postgres", **options}
        module = _load(driver)
        if driver == "asyncpg":  # it is always in autocommit mode
            return module.connect(database=self.name, **address)
        if driver == "psycopg_async":
            return module.AsyncConnection.connect(
                dbname=self.name, autocommit=autocommit, **address
            )
        made = module.connect(dbname=self.name, **address)
        made.autocommit = autocommit
        return made

    def _location(self) -> str:
        return f"postgres@/{self.name}?host={self.server.folder}"

    def _django_settings(self) -> dict[str, Any]:
        host = str(self.server.folder)
        return {"ENGINE": "django.db.backends.postgresql", "HOST": host, "USER": "postgres"}

    def table(self, name: str) -> str:
        return f"raftcoord.{name}"

    def close(self) -> None:
        super().close()
        query = f"select gid from pg_prepared_xacts where database = '{self.name}'"
        with self.server.connect(autocommit=True) as admin:
            for (gid,) in execute(admin, query):
                self.do(f"rollback prepared '{gid}'")
            admin.execute(f"drop database {self.name} with (force)")


class MySql(Database):
    """A database on a MySQL or MariaDB server."""

    drivers = "pymysql", "mysqldb", "mysqlconnector", "asyncmy", "aiomysql"
    scheme = "mysql"

    def __init__(self, server: Any) -> None:
        super().__init__(server)
        self.kind = server.kind
        server.do(f"create database {self.name}")

    def _connect(self, driver: str, *, autocommit: bool, **options: Any) -> Any:
        if driver == "pymysql":
            return self.server.connect(self.name, autocommit=autocommit, **options)
        arguments = self.server.arguments(self.name) | options
        if driver == "aiomysql":
            arguments["db"] = arguments.pop("database")
        return _load(driver).connect(autocommit=autocommit, **arguments)

    def engine(self, variant: str = "", **options: Any) -> Any:
        if self.driver(variant) == "pymysql":  # see `Server.connect`
            options["ssl_disabled"] = True
        return super().engine(variant, **options)

    def _location(self) -> str:
        return self.server.url(self.name).partition("://")[2]

    def _django_settings(self) -> dict[str, Any]:
        _load("mysqldb")
        return {"ENGINE": "django.db.backends.mysql", "HOST": self.server.socket, "USER": "root"}

    def close(self) -> None:
        """Also roll back the prepared parts of the whole server, which would block the drop."""
        super().close()
        query = "select id from information_schema.processlist where db = %s"
        for (session,) in self.server.do(query, self.name):
            with suppress(_load("pymysql").Error):  # it has ended meanwhile
                self.server.do(f"kill {session}")
        with suppress(_load("pymysql").Error):  # a part may belong to another database's session
            self.server.roll_back_prepared()
        # A name is never used again, so a database that stays locked does no harm.
        with self.server.connect() as admin, suppress(_load("pymysql").OperationalError):
            execute(admin, "set lock_wait_timeout = 1, innodb_lock_wait_timeout = 1")
            execute(admin, f"drop database {self.name}")


class Sqlite(Database):
    """A SQLite file, in memory if possible. Any thread may use its connections."""

    kind = "sqlite"
    drivers = "pysqlite", "aiosqlite"
    scheme = "sqlite"

    def __init__(self) -> None:
        super().__init__(None)
        folder = TemporaryDirectory(
            prefix="sqlite-", dir=memory_folder(), ignore_cleanup_errors=True
        )
        self.name = str(Path(self._opened.enter_context(folder), f"{self.name}.sqlite3"))

    def _connect(self, driver: str, *, autocommit: bool, **options: Any) -> Any:
        options = {"timeout": 60, "check_same_thread": False, **options}
        if autocommit:
            options["isolation_level"] = None
        return (sqlite3 if driver == "pysqlite" else _load(driver)).connect(self.name, **options)

    def _location(self) -> str:
        return f"/{self.name}"

    def _django_settings(self) -> dict[str, Any]:
        return {"ENGINE": "django.db.backends.sqlite3"}
