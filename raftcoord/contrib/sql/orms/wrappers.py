"""Finds the driver's connection behind a connection or session of SQLAlchemy or Django."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from typing import Any

from raftcoord.contrib.sql.operations.orm import Orm
from raftcoord.contrib.sql.orms import alchemy, alchemy_private, begin_hooks, endings
from raftcoord.contrib.sql.orms.django import Django
from raftcoord.errors import Malformed


def is_django(connection: Any) -> bool:
    """Return whether this is Django's wrapper of a connection."""
    return hasattr(connection, "in_atomic_block")


def is_session(connection: Any) -> bool:
    """Return whether this is a SQLAlchemy session, plain or scoped, blocking or asynchronous."""
    return hasattr(type(connection), "get_bind")


def is_async(connection: Any) -> bool:
    """Return whether this connection or session is asynchronous."""
    methods = (getattr(connection, name, None) for name in ("commit", "fetch"))
    return any(map(inspect.iscoroutinefunction, methods))


def plain_session(connection: Any) -> Any:
    """Return the `Session` behind a scoped or an asynchronous one."""
    session = connection() if callable(connection) else connection
    return getattr(session, "sync_session", session)


def kind_of(connection: object) -> str:
    """Return the name of a connection's class, for messages."""
    return f"{type(connection).__module__}.{type(connection).__name__}"


def unwrap(connection: Any, remedy: str, *, begins: bool) -> tuple[Any, Orm]:
    """Return the driver's connection, and the ORM around it.

    Raises Malformed, with `remedy`, if it is asynchronous.

    Args:
        begins: the library will begin a transaction, instead of joining the user's.
    """
    if is_async(connection):
        text = f"{kind_of(connection)} is asynchronous: {remedy}"
        allowed = "a blocking connection or session"
        raise Malformed(text, field="databases", allowed=allowed)
    if is_django(connection):
        django = Django(connection)
        return getattr(django.connection, "driver_connection", django.connection), django
    if begins and (is_session(connection) or _is_alchemy(connection)):
        _connect(connection)
    if is_session(connection):
        with _explain_unbound(connection):
            connection = connection.connection()
    inner = getattr(connection, "connection", connection)
    orm = alchemy.Alchemy(connection, is_async=False) if _is_alchemy(connection) else Orm()
    return getattr(inner, "driver_connection", inner), orm


async def async_unwrap(connection: Any, *, begins: bool) -> tuple[Any, Orm]:
    """Do the same as `unwrap` for an asynchronous connection."""
    if begins and is_async(connection) and (is_session(connection) or _is_alchemy(connection)):
        await alchemy.call(partial(_connect, connection), is_async=True)
    if is_session(connection) and is_async(connection):
        with _explain_unbound(connection):
            connection = await connection.connection()
    if hasattr(connection, "get_raw_connection"):
        raw = await connection.get_raw_connection()
        return raw.driver_connection, alchemy.Alchemy(connection.sync_connection, is_async=True)
    return connection, Orm()


def _is_alchemy(connection: Any) -> bool:
    return hasattr(connection, "exec_driver_sql")


def _connect(connection: Any) -> None:
    """Get a session or connection of SQLAlchemy ready for a transaction of the library."""
    if not is_session(connection):
        if (wrapper := getattr(connection, "sync_connection", connection)) is not None:
            endings.end_if_spent(wrapper, {wrapper})
        return
    session = plain_session(connection)
    endings.end_if_spent(session, alchemy_private.acquired_by(session))
    with _explain_unbound(session):
        begin_hooks.connect(session)


@contextmanager
def _explain_unbound(session: object) -> Iterator[None]:
    try:
        yield
    except import_module("sqlalchemy.exc").UnboundExecutionError as error:
        text = f"{kind_of(session)} has no default bind: pass the result of its method connection()"
        raise Malformed(text, field="connection", allowed="a session with a bind") from error
