"""Connection checks, and the library's own queries in a participating database."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Final, LiteralString
from weakref import WeakKeyDictionary

import psycopg
from psycopg import errors, sql
from psycopg.pq import PipelineStatus, TransactionStatus
from psycopg.rows import tuple_row
from psycopg.types.string import TextLoader

from raftcoord.client import Misused
from raftcoord.contrib.postgres.schema import BRANCHES
from raftcoord.errors import Malformed

DURABLE: Final = (
    "set_config('synchronous_commit',"
    " replace(current_setting('synchronous_commit'), 'off', 'on'), true)"
)
"""SQL expression that overrides `synchronous_commit = off` for the current transaction."""

# Queues grow and shrink faster than their statistics, so the planner would often scan or sort a
# whole table for one batch. JIT would compile each plan that still needs a disabled node.
_ALONE: Final = (
    "set transaction isolation level read committed; set local enable_seqscan = off;"
    " set local enable_bitmapscan = off; set local enable_sort = off; set local jit = off"
)

Connection = psycopg.Connection[Any]
Query = LiteralString | sql.Composed
Rows = list[tuple[Any, ...]]
_ready: WeakKeyDictionary[Connection, str] = WeakKeyDictionary()


class _Text(TextLoader):
    """Loader that returns `str` also from SQL_ASCII databases, where psycopg returns bytes."""

    def load(self, data: Any) -> str:
        text = super().load(data)
        return text if isinstance(text, str) else text.decode("utf-8", "surrogateescape")


def is_django(connection: Any) -> bool:
    """Return whether this is Django's wrapper of a connection."""
    return hasattr(connection, "in_atomic_block")


def _is_session(connection: Any) -> bool:
    """Return whether this is a SQLAlchemy session, plain or scoped, blocking or asynchronous."""
    return hasattr(type(connection), "get_bind")


def _is_async(connection: Any) -> bool:
    return inspect.iscoroutinefunction(getattr(connection, "commit", None))


def _kind(connection: object) -> str:
    return f"{type(connection).__module__}.{type(connection).__name__}"


@contextmanager
def _explain_unbound(session: object) -> Iterator[None]:
    try:
        yield
    except import_module("sqlalchemy.exc").UnboundExecutionError as error:
        text = f"{_kind(session)} has no default bind: pass the result of its method connection()"
        raise Malformed(text, field="connection", allowed="a session with a bind") from error


def driver_of(connection: Any) -> Connection:
    """Return the psycopg connection of a SQLAlchemy or Django connection or a session."""
    if isinstance(connection, psycopg.Connection):
        return connection
    allowed = "psycopg.Connection, sqlalchemy.Connection, sqlalchemy.orm.Session"
    if _is_async(connection):
        text = (
            f"{_kind(connection)} is asynchronous, which is not supported: run the block in a"
            " thread (asyncio.to_thread) with a connection from psycopg.connect()."
            " For steps and the outbox, use async_step and async_send"
        )
        raise Malformed(text, field="databases", allowed=allowed)
    wrapper = connection
    if is_django(connection):
        connection.ensure_connection()
    elif _is_session(connection):
        with _explain_unbound(connection):
            wrapper = connection.connection()
    inner = getattr(wrapper, "connection", None)
    found = getattr(inner, "driver_connection", inner)
    if not isinstance(found, psycopg.Connection):
        text = "is not a psycopg 3 connection or a SQLAlchemy or Django wrapper of one"
        raise Malformed(f"{_kind(connection)} {text}", field="databases", allowed=allowed)
    return found


async def async_driver_of(connection: Any) -> psycopg.AsyncConnection[Any]:
    """Return the psycopg connection of an asynchronous SQLAlchemy connection or session."""
    found = connection
    if _is_session(found) and _is_async(found):
        with _explain_unbound(found):
            found = await found.connection()
    if hasattr(found, "get_raw_connection"):
        found = (await found.get_raw_connection()).driver_connection
    if not isinstance(found, psycopg.AsyncConnection):
        allowed = "psycopg.AsyncConnection or a SQLAlchemy wrapper of one"
        text = f"{_kind(connection)} is not a {allowed}"
        raise Malformed(text, field="connection", allowed=allowed)
    return found


def run(connection: Connection, query: Query, *values: object) -> psycopg.Cursor[tuple[Any, ...]]:
    """Execute one of the library's own statements, whatever the connection's user has configured.

    Rows are tuples and texts are `str`. The statement is never prepared on the server: behind
    PgBouncer in transaction mode, the next execution may reach another server connection.
    """
    cursor = psycopg.Cursor(connection, row_factory=tuple_row)
    cursor.adapters.register_loader("text", _Text)
    return cursor.execute(query, values or None, prepare=False)


async def run_async(
    connection: psycopg.AsyncConnection[Any], query: Query, *values: object
) -> Rows:
    """Execute a statement like `run`, and return its rows."""
    cursor = psycopg.AsyncCursor(connection, row_factory=tuple_row)
    cursor.adapters.register_loader("text", _Text)
    await cursor.execute(query, values or None, prepare=False)
    return await cursor.fetchall() if cursor.description else []


def run_alone(connection: Connection, query: Query, *values: object) -> Rows:
    """Return the rows of a statement that is executed in a transaction of its own."""
    with connection.transaction():
        run(connection, _ALONE)
        cursor = run(connection, query, *values)
        return cursor.fetchall() if cursor.description else []


def has_table(connection: Connection, table: str) -> bool:
    """Return whether one of the library's tables exists, and the role may delete its rows."""
    query = "select has_table_privilege(to_regclass(%s), 'delete')"
    return run_alone(connection, query, f"raftcoord.{table}") == [(True,)]


class NotReplicated(psycopg.OperationalError):
    """Raised when the server stopped waiting for its synchronous standby.

    The statement took effect on the primary, but a failover may undo it.
    """


@contextmanager
def replicated(connection: psycopg.BaseConnection[Any]) -> Iterator[None]:
    """Raise NotReplicated if the server cancels a wait for synchronous replication in the block.

    PostgreSQL reports that as a warning of a successful statement, after pg_cancel_backend() or,
    for COMMIT PREPARED, after `statement_timeout`.
    """
    warnings = []

    def on_notice(diagnostic: errors.Diagnostic) -> None:
        # The function's name identifies the warning in every language of the server's messages.
        if diagnostic.source_function == "SyncRepWaitForLSN":
            warnings.append(diagnostic.message_primary)

    connection.add_notice_handler(on_notice)
    try:
        yield
    finally:
        connection.remove_notice_handler(on_notice)
    if warnings:
        raise NotReplicated(f"{connection.info.dbname}: {warnings[0]}")


def make_ready(connection: Connection, *, create: bool = True) -> str:
    """Check the connection and the tables for prepared parts, and return the database's identifier.

    Args:
        create: create the tables if they are missing.

    Raises Misused, with advice, if the database or the connection cannot participate.
    """
    check_idle(connection)
    if connection not in _ready:
        _ready[connection] = _set_up(connection, create=create)
    return _ready[connection]


def check_idle(connection: psycopg.BaseConnection[Any]) -> None:
    """Raise Misused, with advice, unless the connection can begin a transaction that writes."""
    problem = _problem_of(connection)
    if problem is not None:
        reason, text = problem
        raise Misused(text, reason=reason)


def _problem_of(connection: psycopg.BaseConnection[Any]) -> tuple[str, str] | None:
    if connection.closed:
        return "closed", "the connection is closed"
    if connection.read_only:
        return "read-only", "the connection is read-only: set read_only to False"
    if connection.pgconn.pipeline_status != PipelineStatus.OFF:
        text = "the connection is in a pipeline, which delays errors: use it after the pipeline"
        return "pipeline", text
    if connection.info.transaction_status != TransactionStatus.IDLE:
        text = "the connection has a transaction already: commit it, or roll it back"
        return "in-transaction", text
    return None


def _set_up(connection: Connection, *, create: bool) -> str:
    query = (
        "select current_database()::text, current_setting('max_prepared_transactions') = '0',"
        " to_regclass('raftcoord.database') is not null"
    )
    # Behind PgBouncer, the name in the connection string may be an alias.
    ((name, is_disabled, has_schema),) = run_alone(connection, query)
    if is_disabled:
        text = (
            f"the server of {name} does not allow prepared transactions: set"
            " max_prepared_transactions in its postgresql.conf to the value of max_connections,"
            " and restart it"
        )
        raise Misused(text, reason="max_prepared_transactions")
    if not has_schema and not create:
        raise Misused(f"{name} has no table raftcoord.database", reason="setup")
    if not has_schema:
        try:
            run_alone(connection, BRANCHES)
        except errors.InsufficientPrivilege as error:
            text = (
                f"{error.diag.message_primary}: let its owner or a superuser execute"
                f" raftcoord.contrib.postgres.SETUP in {name}"
            )
            raise Misused(text, reason="setup") from error
        except errors.ReadOnlySqlTransaction as error:
            raise Misused(read_only(name), reason="read-only") from error
    ((identity,),) = run_alone(connection, "select id from raftcoord.database limit 1")
    return f"{name[:20]}/{identity[:8]}"


def read_only(name: str) -> str:
    """Return the message for a database that accepts no writes."""
    return (
        f"transactions in {name} are read-only: connect to the primary, and switch"
        " default_transaction_read_only off"
    )
