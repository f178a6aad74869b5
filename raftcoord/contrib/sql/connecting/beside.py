"""Connections with the settings, the connection class and the hooks of a pool, but outside it.

Sessions that wait for a prepared part can fill a pool, and only the relay frees them. A URL would
not do instead: it lacks a password that a hook fetches, a TLS context, or a cloud's connector.

The pools of psycopg and asyncpg have no public name for their hooks.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from importlib import import_module
from typing import Any

from raftcoord.client.work.adapters import resolve
from raftcoord.contrib.sql.blocking import scope


@contextmanager
def django(alias: str) -> Iterator[Any]:
    """Yield a further connection of Django."""
    wrapper = import_module("django.db").connections.create_connection(alias)
    options = dict(wrapper.settings_dict["OPTIONS"])
    pool = options.pop("pool", None)
    if isinstance(pool, dict) and "connection_class" in pool:
        # Django uses that class only in a pool, and shares its pools by alias.
        options["pool"] = pool | {"min_size": 1}
        wrapper._connection_pools = {}
    wrapper.settings_dict = wrapper.settings_dict | {"OPTIONS": options}
    try:
        with closing(wrapper):
            yield wrapper
    finally:
        if "pool" in options:
            wrapper.close_pool()


@contextmanager
def engine(given: Any) -> Iterator[Any]:
    """Yield a driver's connection from a copy of the pool of a SQLAlchemy engine."""
    own = given.pool.recreate()
    try:
        with closing(own.connect()) as pooled:
            try:
                pooled.commit()  # a hook's `set` began a transaction, and a rollback would undo it
                yield pooled.driver_connection
            finally:
                pooled.invalidate()  # a rollback would log the error of a lost connection
    finally:
        own.dispose()


@asynccontextmanager
async def async_engine(given: Any) -> AsyncIterator[Any]:
    """Do the same as `engine` for an asynchronous one."""
    blocking = import_module("sqlalchemy").Engine(given.pool.recreate(), given.dialect, given.url)
    own = import_module("sqlalchemy.ext.asyncio").AsyncEngine(blocking)
    try:
        async with own.connect() as connection:
            try:
                await connection.run_sync(lambda inner: inner.connection.commit())
                yield (await connection.get_raw_connection()).driver_connection
            finally:
                await connection.invalidate()
    finally:
        await own.dispose()


@scope
async def psycopg_pool(pool: Any) -> AsyncIterator[Any]:
    """Yield a connection like those of a pool of psycopg. A blocking one never suspends."""
    conninfo = await resolve(pool.conninfo()) if callable(pool.conninfo) else pool.conninfo
    options = await resolve(pool.kwargs()) if callable(pool.kwargs) else pool.kwargs
    connection = await resolve(pool.connection_class.connect(conninfo or "", **(options or {})))
    try:
        if pool._configure is not None:
            await resolve(pool._configure(connection))
        yield connection
    finally:
        await resolve(connection.close())


@asynccontextmanager
async def asyncpg_pool(pool: Any) -> AsyncIterator[Any]:
    """Yield a connection like those of a pool of asyncpg."""
    connection = await pool._get_new_connection()
    try:
        if pool._setup is not None:
            await pool._setup(connection)
        yield connection
    finally:
        connection.terminate()
