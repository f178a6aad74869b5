"""The database drivers that steps and the outbox support. Only the one in use is imported."""

from __future__ import annotations

import sys
from typing import Any

from raftcoord.client.runtime import imports
from raftcoord.contrib.postgres.drivers.base import AsyncDriver, Driver
from raftcoord.contrib.postgres.wrappers import async_unwrap, kind_of, unwrap
from raftcoord.errors import Malformed


def blocking(connection: Any, *, twin: str) -> Driver:
    """Return the driver for a connection or an ORM's wrapper of one. Raises Malformed.

    Args:
        twin: the public function that takes the other kind of connection, for the error message.
    """
    remedy = f"use postgres.{twin}"
    found, wrapper = unwrap(connection, remedy)
    if _is_instance(found, "psycopg", "Connection"):
        imports.load(f"{__name__}.psycopg3")
        from raftcoord.contrib.postgres.drivers.psycopg3 import Psycopg

        return Psycopg(found, wrapper)
    if _is_instance(found, "psycopg2.extensions", "connection") and not found.async_:
        imports.load(f"{__name__}.psycopg2")
        from raftcoord.contrib.postgres.drivers.psycopg2 import Psycopg2

        return Psycopg2(found, wrapper)
    allowed = "a connection of psycopg or psycopg2, or a SQLAlchemy or Django wrapper of one"
    text = f"{kind_of(connection)} is not {allowed}; for an asynchronous one, {remedy}"
    raise Malformed(text, field="databases", allowed=allowed)


async def asynchronous(connection: Any, *, twin: str) -> AsyncDriver:
    """Do the same as `blocking` for an asynchronous connection."""
    found, wrapper = await async_unwrap(connection)
    blocking_wrapper = None if wrapper is None else wrapper.sync_connection
    if _is_instance(found, "psycopg", "AsyncConnection"):
        imports.load(f"{__name__}.psycopg3")
        from raftcoord.contrib.postgres.drivers.psycopg3 import AsyncPsycopg

        return AsyncPsycopg(found, blocking_wrapper)
    if _is_instance(found, "asyncpg", "Connection"):
        imports.load(f"{__name__}.asyncpg")
        from raftcoord.contrib.postgres.drivers.asyncpg import Asyncpg

        if wrapper is not None and found.is_closed():  # SQLAlchemy would keep it in its pool
            await wrapper.invalidate()
        return Asyncpg(found, blocking_wrapper)
    allowed = "a psycopg.AsyncConnection, an asyncpg.Connection or a SQLAlchemy wrapper of one"
    text = f"{kind_of(connection)} is not {allowed}; for a blocking one, use postgres.{twin}"
    raise Malformed(text, field="connection", allowed=allowed)


def _is_instance(connection: object, module: str, name: str) -> bool:
    return isinstance(connection, getattr(sys.modules.get(module), name, ()))
