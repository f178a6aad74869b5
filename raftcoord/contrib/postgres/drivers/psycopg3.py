"""Drivers for psycopg 3, the only library that `transaction` and `recover` support too."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
)
from typing import Any, LiteralString

import psycopg
from psycopg import errors, sql
from psycopg.pq import PipelineStatus, TransactionStatus
from psycopg.rows import tuple_row
from psycopg.types.string import TextLoader

from raftcoord.contrib.postgres.drivers.base import REPLICATION_WAIT, AsyncPostgres, Postgres
from raftcoord.contrib.sql.blocking import awaitable
from raftcoord.contrib.sql.operations.driver import Rows

Connection = psycopg.Connection[Any]
Query = LiteralString | sql.Composed


class NotReplicated(psycopg.OperationalError):
    """Raised when the server stopped waiting for its synchronous standby.

    The statement took effect on the primary, but a failover may undo it.
    """


class _Text(TextLoader):
    """Loader that returns `str` also from SQL_ASCII databases, where psycopg returns bytes."""

    def load(self, data: Any) -> str:
        text = super().load(data)
        return text if isinstance(text, str) else text.decode("utf-8", "surrogateescape")


def run(connection: Connection, query: Query, *values: object) -> psycopg.Cursor[tuple[Any, ...]]:
    """Execute one of the library's own statements, whatever the connection's user has configured.

    Rows are tuples and texts are `str`. The statement is never prepared on the server: behind
    PgBouncer in transaction mode, the next execution may reach another server connection.
    """
    cursor = psycopg.Cursor(connection, row_factory=tuple_row)
    cursor.adapters.register_loader("text", _Text)
    return cursor.execute(query, values or None, prepare=False)


@contextmanager
def replicated(connection: psycopg.BaseConnection[Any]) -> Iterator[None]:
    """Raise NotReplicated if the server cancels a wait for synchronous replication in the block.

    PostgreSQL reports that as a warning of a successful statement, after pg_cancel_backend() or,
    for COMMIT PREPARED, after `statement_timeout`. The transaction must therefore evaluate
    `schema.SHOW_WARNINGS`.
    """
    warnings = []

    def on_notice(diagnostic: errors.Diagnostic) -> None:
        if diagnostic.source_function == REPLICATION_WAIT:
            warnings.append(diagnostic.message_primary)

    connection.add_notice_handler(on_notice)
    try:
        yield
    finally:
        connection.remove_notice_handler(on_notice)
    if warnings:
        raise NotReplicated(f"{connection.info.dbname}: {warnings[0]}")


class _Common(Postgres):
    connection: psycopg.BaseConnection[Any]

    def in_transaction(self) -> bool:
        return self.connection.info.transaction_status != TransactionStatus.IDLE

    def problem(self) -> str | None:
        if self.connection.closed:
            return "closed"
        if self.connection.read_only:
            return "read-only"
        return None if self.connection.pgconn.pipeline_status == PipelineStatus.OFF else "pipeline"

    def names(self) -> tuple[str, str]:
        return self.connection.info.user, self.connection.info.dbname

    def replicated(self) -> AbstractContextManager[None]:
        return replicated(self.connection)


class Psycopg(_Common):
    """A `psycopg.Connection`."""

    connection: Connection

    async def run(self, query: LiteralString, *values: object) -> Rows:
        cursor = run(self.connection, query, *values)
        return cursor.fetchall() if cursor.description else []

    def transaction(self) -> AbstractAsyncContextManager[object]:
        return awaitable(self.connection.transaction())


class AsyncPsycopg(_Common, AsyncPostgres):
    """A `psycopg.AsyncConnection`."""

    connection: psycopg.AsyncConnection[Any]

    async def run(self, query: LiteralString, *values: object) -> Rows:
        cursor = psycopg.AsyncCursor(self.connection, row_factory=tuple_row)
        cursor.adapters.register_loader("text", _Text)
        async with self._discard_if_broken():
            await cursor.execute(query, values or None, prepare=False)
        return await cursor.fetchall() if cursor.description else []

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        connection = self.connection
        async with self._discard_if_broken(), AsyncExitStack() as stack:
            depth = self._open_blocks()
            try:
                await stack.enter_async_context(connection.transaction())
            except BaseException:
                # After a cancelled BEGIN or SAVEPOINT, psycopg 3.2 still counts the block as open,
                # and rejects every later commit and rollback.
                if self._open_blocks() > depth:
                    await connection.close()
                raise
            yield

    def _open_blocks(self) -> int:
        """Return psycopg's count of open blocks. It is private, so a later version may lack it."""
        return getattr(self.connection, "_num_transactions", 0)

    def _is_broken(self, error: BaseException) -> bool:
        return self.connection.closed  # psycopg closes it if it cannot cancel a statement
