"""Each kind of source of a `sql.Database`."""

import asyncio
from collections.abc import Callable
from contextlib import asynccontextmanager, closing, contextmanager
from importlib import import_module
from typing import Any, NamedTuple

import pytest
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import (
    AsyncSession,
    async_scoped_session,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.orm import scoped_session, sessionmaker

from tests.contrib.harness import packages
from tests.contrib.sql.databases import KINDS, is_async
from tests.contrib.sql.programs import finish


class Source(NamedTuple):
    """An argument of `sql.Database`. A pool has one connection, so a leak stops the next call.

    Attributes:
        occupy: returns a context manager that takes that connection.
    """

    value: Any
    occupy: Callable[[], Any] | None = None


# Each of these functions takes a database, a variant, and a stack for its clean-up.


async def django(database, variant, exits):
    return Source(database.connect(f"django {variant}").alias)


async def django_pool(database, variant, exits):
    packages.load("psycopg_pool")
    wrapper = database.connect("django", pool={"min_size": 1, "max_size": 1, "timeout": 20})
    exits.callback(wrapper.close_pool)
    return Source(wrapper.alias, wrapper.pool.connection)


async def engine(database, variant, exits):
    create = create_async_engine if is_async(variant) else create_engine
    driver = database.driver(variant)
    options = {"ssl_disabled": True} if driver == "pymysql" else {}
    made = create(database.url(driver), pool_size=1, max_overflow=0, connect_args=options)
    exits.push_async_callback(lambda: finish(made.dispose()))
    return Source(made, made.connect)


async def sessions(database, variant, exits):
    bound = await engine(database, variant, exits)
    maker = async_sessionmaker if is_async(variant) else sessionmaker
    return bound._replace(value=maker(bound.value))


async def former_async_sessions(database, variant, exits):
    bound = await engine(database, variant, exits)
    return bound._replace(value=sessionmaker(bound.value, class_=AsyncSession))


async def scoped(database, variant, exits):
    maker = await sessions(database, variant, exits)
    if is_async(variant):
        return maker._replace(value=async_scoped_session(maker.value, asyncio.current_task))
    return maker._replace(value=scoped_session(maker.value))


async def unopened_pool(database, variant, exits):
    module = packages.load("psycopg_pool")
    kind = module.AsyncConnectionPool if is_async(variant) else module.ConnectionPool
    rows = {"row_factory": import_module("psycopg.rows").dict_row}
    pool = kind(database.url(), min_size=1, max_size=1, open=False, kwargs=rows)
    exits.push_async_callback(lambda: finish(pool.close()))
    return Source(pool, pool.connection)


async def pool(database, variant, exits):
    if variant == "asyncpg":
        made = import_module("asyncpg").create_pool(database.url(), min_size=1, max_size=1)
    elif database.kind == "postgres":
        source = await unopened_pool(database, variant, exits)
        await finish(source.value.open())
        return source
    else:
        arguments = database.server.arguments(database.name)
        if variant == "aiomysql":
            arguments["db"] = arguments.pop("database")
        made = packages.load(variant).create_pool(minsize=1, maxsize=1, **arguments)
    return Source(await exits.enter_async_context(made))


async def connect(database, variant, exits):
    """Return a plain function that calls the driver's `connect`."""
    driver = database.driver(variant)
    return Source(lambda: database._connect(driver, autocommit=False))


async def coroutine(database, variant, exits):
    call_driver = (await connect(database, variant, exits)).value

    async def open_connection():
        return await call_driver()

    return Source(open_connection)


async def engine_coroutine(database, variant, exits):
    made = (await engine(database, variant, exits)).value

    async def open_connection():
        return await made.connect()

    return Source(open_connection)


async def manager(database, variant, exits):
    @contextmanager
    def blocking():
        with closing(database.connect(variant)) as connection:
            yield connection

    @asynccontextmanager
    async def asynchronous():
        async with database.async_open(variant) as connection:
            yield connection

    return Source(asynchronous if is_async(variant) else blocking)


async def begin(database, variant, exits):
    """Return SQLAlchemy's context manager that commits at its end."""
    maker = await sessions(database, variant, exits)
    return Source(maker.value.begin, None if is_async(variant) else maker.occupy)


async def lender(database, variant, exits):
    """Return a function that lends the only connection of an asynchronous pool."""
    made = (await pool(database, variant, exits)).value
    return Source(lambda: made.acquire() if variant == "asyncpg" else made.connection())


def cases(make, *variants, kinds=KINDS, relays=True):
    return [
        pytest.param(kind, make, variant, relays, id=f"{kind} {make.__name__} {variant}".strip())
        for kind in kinds
        for variant in variants
    ]


POSTGRES, MYSQL = ["postgres"], ["mysql", "mariadb"]
each_source = pytest.mark.parametrize(
    ("database", "make", "variant", "relays"),
    [
        *cases(django, ""),
        *cases(django_pool, "", kinds=POSTGRES),
        *(each for make in (engine, sessions, scoped) for each in cases(make, "", "async")),
        *cases(engine, "psycopg_async", kinds=POSTGRES),
        *cases(engine, "psycopg2", kinds=POSTGRES),
        *cases(engine, "mysqldb", "mysqlconnector", "aiomysql", kinds=["mariadb"]),
        *cases(former_async_sessions, "async", kinds=POSTGRES),
        *cases(pool, "", "psycopg_async", kinds=POSTGRES),
        *cases(unopened_pool, "", "psycopg_async", kinds=POSTGRES),
        *cases(pool, "asyncpg", kinds=POSTGRES, relays=False),
        *cases(pool, "asyncmy", "aiomysql", kinds=MYSQL, relays=False),
        *(each for make in (connect, manager) for each in cases(make, "")),
        *cases(begin, "", kinds=POSTGRES),
        *(each for make in (connect, coroutine, manager) for each in cases(make, "async")),
        *cases(coroutine, "psycopg_async", kinds=POSTGRES),
        *cases(coroutine, "aiomysql", kinds=["mariadb"]),
        *cases(engine_coroutine, "async", kinds=POSTGRES),
        *cases(begin, "async", kinds=POSTGRES),
        *cases(lender, "asyncpg", "psycopg_async", kinds=POSTGRES),
    ],
    indirect=["database"],
)


def count_sessions(source):
    """Return the number of sessions that a scoped session keeps, for this thread or any task."""
    registry = getattr(source, "registry", None)
    if registry is None:
        return 0
    return len(registry.registry) if isinstance(registry.registry, dict) else int(registry.has())


def count_connections(database):
    """Return the number of other connections to the database."""
    if database.kind == "sqlite":
        return 0  # Python 3.13 warns of one that is not closed
    query = (
        "pg_stat_activity where backend_type = 'client backend' and datname"
        if database.kind == "postgres"
        else "information_schema.processlist where db"
    )
    return database.do(f"select count(*) from {query} = '{database.name}'")[0][0] - 1
