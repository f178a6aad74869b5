"""Finds the driver's connection behind a connection or session of SQLAlchemy or Django."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any

from raftcoord.client import Misused
from raftcoord.errors import Malformed


def is_django(connection: Any) -> bool:
    """Return whether this is Django's wrapper of a connection."""
    return hasattr(connection, "in_atomic_block")


def kind_of(connection: object) -> str:
    """Return the name of a connection's class, for messages."""
    return f"{type(connection).__module__}.{type(connection).__name__}"


def unwrap(connection: Any, remedy: str) -> tuple[Any, Any]:
    """Return the driver's connection, and SQLAlchemy's `Connection` around it or None.

    Raises Malformed, with `remedy`, if it is asynchronous.
    """
    if is_async(connection):
        text = f"{kind_of(connection)} is asynchronous: {remedy}"
        allowed = "a blocking connection or session"
        raise Malformed(text, field="databases", allowed=allowed)
    if is_django(connection):
        connection.ensure_connection()
    elif is_session(connection):
        connection = connection_of(connection)
    inner = getattr(connection, "connection", connection)
    wrapper = connection if hasattr(connection, "exec_driver_sql") else None
    return getattr(inner, "driver_connection", inner), wrapper


async def async_unwrap(connection: Any) -> tuple[Any, Any]:
    """Do the same as `unwrap` for an asynchronous connection. The wrapper is blocking."""
    if is_session(connection) and is_async(connection):
        with _explain_unbound(connection):
            connection = await connection.connection()
    if hasattr(connection, "get_raw_connection"):
        raw = await connection.get_raw_connection()
        return raw.driver_connection, connection.sync_connection
    return connection, None


def connection_of(session: Any) -> Any:
    """Return a blocking session's `Connection`. Raises Malformed if it has no default bind."""
    with _explain_unbound(session):
        return session.connection()


def all_sessions() -> list[Any]:
    """Return the SQLAlchemy sessions of all threads. A connection has no reference to its own."""
    references = getattr(sys.modules.get("sqlalchemy.orm.session"), "_sessions", None)
    sessions = [reference() for reference in references.valuerefs()] if references else []
    return [each for each in sessions if each is not None]


def acquired_by(session: Any) -> tuple[Any, ...]:
    """Return the connections of a session's transaction, and their engines."""
    return tuple(getattr(session.get_transaction(), "_connections", ()))


@contextmanager
def forbid_ending(wrapper: Any) -> Iterator[None]:
    """Raise Misused if SQLAlchemy commits or rolls back within the block, as psycopg 3 would.

    The connection is closed first: a session would return it to the pool while the step uses it.

    Args:
        wrapper: a SQLAlchemy `Connection`; with None, nothing is checked.
    """
    if wrapper is None:
        yield
        return
    event, has_ended = import_module("sqlalchemy.event"), False
    text = "a step ends its own transaction: do not commit or roll back, but call step.refuse()"

    def on_end(connection: Any) -> None:
        nonlocal has_ended
        if connection.invalidated:  # SQLAlchemy cleans up after a cancellation or a lost connection
            return
        # In SQLAlchemy 2.0, a second cancellation can interrupt the invalidation after the first.
        has_ended = not isinstance(sys.exception(), asyncio.CancelledError)
        connection.invalidate()
        if has_ended:
            raise Misused(text, reason="ended")

    for name in ("commit", "rollback"):
        event.listen(wrapper, name, on_end)
    try:
        yield
    finally:
        for name in ("commit", "rollback"):
            event.remove(wrapper, name, on_end)
        if has_ended:  # instead of the errors that follow on the closed connection
            raise Misused(text, reason="ended")


def is_session(connection: Any) -> bool:
    """Return whether this is a SQLAlchemy session, plain or scoped, blocking or asynchronous."""
    return hasattr(type(connection), "get_bind")


def is_async(connection: Any) -> bool:
    """Return whether this connection or session is asynchronous."""
    methods = (getattr(connection, name, None) for name in ("commit", "fetch"))
    return any(map(inspect.iscoroutinefunction, methods))


@contextmanager
def _explain_unbound(session: object) -> Iterator[None]:
    try:
        yield
    except import_module("sqlalchemy.exc").UnboundExecutionError as error:
        text = f"{kind_of(session)} has no default bind: pass the result of its method connection()"
        raise Malformed(text, field="connection", allowed="a session with a bind") from error
