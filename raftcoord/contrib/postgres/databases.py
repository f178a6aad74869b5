"""Checks and queries for two-phase commit and recovery, which need psycopg 3."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final, LiteralString
from weakref import WeakSet

import psycopg
from psycopg import errors

from raftcoord.client import Misused
from raftcoord.contrib.postgres import timeouts
from raftcoord.contrib.postgres.drivers.psycopg3 import (
    Connection,
    NotReplicated,
    Psycopg,
    Query,
    run,
)
from raftcoord.contrib.postgres.schema import BRANCHES
from raftcoord.contrib.sql.operations.driver import Rows
from raftcoord.contrib.stalls import warn_if_blocked

__all__ = [
    "NotReplicated",
    "alone",
    "explain_stall",
    "has_table",
    "log",
    "make_ready",
    "read_alone",
    "read_only",
    "run_alone",
]

# Queues grow and shrink faster than their statistics, so the planner would often scan or sort a
# whole table for one batch. JIT would compile each plan that still needs a disabled node.
_ALONE: Final = (
    "set transaction isolation level read committed; set local enable_seqscan = off;"
    " set local enable_bitmapscan = off; set local enable_sort = off; set local jit = off"
)
LOCK_TIMEOUT: Final = 30.0
"""Seconds that the library's queries wait for a lock. Recovery may be queued behind a VACUUM FULL,
which waits for a prepared part that only the next recovery can finish."""
_POOL_ADVICE: Final = (
    "Behind PgBouncer in transaction mode, sessions that wait for the row locks of a prepared part"
    " can take all server connections, so that the part cannot be finished: run `raftcoord tx"
    " recover` on a direct connection to end the stall, and connect `transaction` and `branch`"
    " directly or in session mode. Otherwise check the database, its locks and its synchronous"
    " standbys"
)

log = logging.getLogger("raftcoord.postgres")
_ready: WeakSet[Connection] = WeakSet()


@contextmanager
def explain_stall(connection: Connection, call: str) -> Iterator[None]:
    """Log the likely cause if a statement that needs a server connection from a pool is blocked."""
    call = f"{call} in {connection.info.dbname}"
    try:
        with warn_if_blocked(log, call, _POOL_ADVICE):
            yield
    except psycopg.Error as error:
        if "query_wait_timeout" in str(error):  # PgBouncer has no SQLSTATE of its own for it
            log.warning("%s got no server connection. %s", call, _POOL_ADVICE)
        raise


@contextmanager
def alone(connection: Connection) -> Iterator[None]:
    """Run the block in a transaction of its own, with the settings for the library's queries."""
    with ExitStack() as stack:
        with explain_stall(connection, "BEGIN"):
            stack.enter_context(connection.transaction())
        run(connection, _settings())
        yield


def _settings() -> LiteralString:
    return f"{_ALONE}; select {timeouts.lower('lock_timeout', LOCK_TIMEOUT)}"


def run_alone(connection: Connection, query: Query, *values: object) -> Rows:
    """Return the rows of a statement that is executed in a transaction of its own."""
    with alone(connection):
        cursor = run(connection, query, *values)
        return cursor.fetchall() if cursor.description else []


def read_alone(connection: Connection, query: LiteralString) -> tuple[Any, ...]:
    """Return the only row of a query like `run_alone`, but in one round trip instead of four."""
    autocommit, connection.autocommit = connection.autocommit, True
    try:
        cursor = run(connection, f"{_settings()}; {query}")  # one message is one transaction
    finally:
        if not connection.closed:
            connection.autocommit = autocommit
    while cursor.nextset():
        pass
    (row,) = cursor.fetchall()
    return row


def has_table(connection: Connection, table: str) -> bool:
    """Return whether one of the library's tables exists, and the role may delete its rows."""
    query = "select has_table_privilege(to_regclass(%s), 'delete')"
    return run_alone(connection, query, f"raftcoord.{table}") == [(True,)]


def make_ready(connection: Connection, *, create: bool = True) -> None:
    """Check the connection and the tables for prepared parts.

    Args:
        create: create the tables if they are missing.

    Raises Misused, with advice, if the database or the connection cannot participate.
    """
    Psycopg(connection).check_idle()
    if connection not in _ready:
        _set_up(connection, create=create)
        _ready.add(connection)


def _set_up(connection: Connection, *, create: bool) -> None:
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


def read_only(name: str) -> str:
    """Return the message for a database that accepts no writes."""
    return (
        f"transactions in {name} are read-only: connect to the primary, and switch"
        " default_transaction_read_only off"
    )
