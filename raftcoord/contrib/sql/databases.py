"""Chooses the database and the driver by the connection. Only the driver in use is imported."""

from __future__ import annotations

import sys
from typing import Any, Final

from raftcoord.client.runtime import imports
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.orms.wrappers import async_unwrap, kind_of, unwrap
from raftcoord.errors import Malformed

_BLOCKING: Final = {
    "psycopg.Connection": "postgres.drivers.psycopg3.Psycopg",
    "psycopg2.extensions.connection": "postgres.drivers.psycopg2.Psycopg2",
    "pymysql.connections.Connection": "mysql.drivers.PyMySql",
    "MySQLdb.connections.Connection": "mysql.drivers.MysqlClient",
    "mysql.connector.abstracts.MySQLConnectionAbstract": "mysql.drivers.Connector",
    "mysql.connector.pooling.PooledMySQLConnection": "mysql.drivers.PooledConnector",
    "sqlite3.Connection": "sqlite.drivers.Sqlite3",
}
"""For the class of a connection, the `Driver` in `raftcoord.contrib`."""
_ASYNCHRONOUS: Final = {
    "psycopg.AsyncConnection": "postgres.drivers.psycopg3.AsyncPsycopg",
    "asyncpg.Connection": "postgres.drivers.asyncpg.Asyncpg",
    "aiomysql.Connection": "mysql.drivers.Aiomysql",
    "asyncmy.connection.Connection": "mysql.drivers.Asyncmy",
    "aiosqlite.Connection": "sqlite.drivers.Aiosqlite",
}
_USE_A_THREAD: Final = (
    "run the block in a thread (asyncio.to_thread) with a blocking connection, because this"
    " function has no asynchronous form"
)


def blocking(connection: Any, *, twin: str | None = None, begins: bool = False) -> Driver:
    """Return the driver for a connection or an ORM's wrapper of one. Raises Malformed.

    Args:
        twin: the public function that takes the other kind of connection, for the error message.
        begins: the library will begin a transaction, instead of joining the user's.
    """
    if isinstance(connection, Driver):  # from `Database.connect_relay`
        return connection
    remedy = _USE_A_THREAD if twin is None else f"use {twin}"
    found, orm = unwrap(connection, remedy, begins=begins)
    driver = _find(_BLOCKING, found)
    if driver is None or getattr(found, "async_", False):  # psycopg2 has a polled mode
        allowed = (
            "a connection of psycopg, psycopg2, PyMySQL, mysqlclient, mysql-connector or sqlite3,"
            " or a SQLAlchemy or Django wrapper of one"
        )
        text = f"{kind_of(connection)} is not {allowed}; for an asynchronous one, {remedy}"
        raise Malformed(text, field="databases", allowed=allowed)
    return driver(found, orm)


async def asynchronous(connection: Any, *, twin: str, begins: bool = False) -> Driver:
    """Do the same as `blocking` for an asynchronous connection."""
    found, orm = await async_unwrap(connection, begins=begins)
    driver = _find(_ASYNCHRONOUS, found)
    if driver is None:
        allowed = (
            "an asynchronous connection of psycopg, asyncpg, aiomysql, asyncmy or aiosqlite, or a"
            " SQLAlchemy wrapper of one"
        )
        text = f"{kind_of(connection)} is not {allowed}; for a blocking one, use {twin}"
        raise Malformed(text, field="connection", allowed=allowed)
    return driver(found, orm)


def _find(drivers: dict[str, str], connection: object) -> type[Driver] | None:
    for theirs, ours in drivers.items():
        module, _, name = theirs.rpartition(".")
        if isinstance(connection, getattr(sys.modules.get(module), name, ())):
            module, _, name = ours.rpartition(".")
            driver: type[Driver] = getattr(imports.load(f"raftcoord.contrib.{module}"), name)
            return driver
    return None
