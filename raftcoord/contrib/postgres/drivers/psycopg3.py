"""Drivers for psycopg 3, blocking and asynchronous."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
)
from functools import cached_property
from typing import Any, ClassVar, Literal, LiteralString

import psycopg
from psycopg import errors, sql
from psycopg.pq import ExecStatus, PipelineStatus, TransactionStatus
from psycopg.rows import tuple_row
from psycopg.types.string import TextLoader

from raftcoord.client.work.adapters import resolve
from raftcoord.contrib.postgres.drivers.recovering import Bridged
from raftcoord.contrib.postgres.parts import PostgresParts
from raftcoord.contrib.postgres.preparing import Preparing, own_settings
from raftcoord.contrib.postgres.records import PostgresRecords
from raftcoord.contrib.postgres.sessions import REPLICATION_WAIT, AsyncPostgres
from raftcoord.contrib.sql.blocking import awaitable
from raftcoord.contrib.sql.operations.driver import Call, Driver, Rows
from raftcoord.contrib.sql.operations.parts import Parts
from raftcoord.contrib.sql.operations.records import Records
from raftcoord.errors import TransactionDecided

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


def _at_last_result(cursor: Any) -> Any:
    """Move a cursor to the result of its last statement, and return it."""
    while cursor.nextset():
        pass
    return cursor


class _Common(Preparing):
    """What both kinds of connection share. Their methods have the same names."""

    connection: Connection | psycopg.AsyncConnection[Any]
    _had_autocommit = False
    _cursor_class: ClassVar[Any]

    @cached_property
    def _cursor(self) -> Any:
        """Cursor whose rows are tuples with `str` for texts, whatever the user has configured."""
        cursor = self._cursor_class(self.connection, row_factory=tuple_row)
        cursor.adapters.register_loader("text", _Text)
        return cursor

    @abstractmethod
    async def _execute(self, query: Query, *values: object) -> Any:
        """Execute one of the library's own statements, and return `_cursor`.

        The statement is never prepared on the server: behind PgBouncer in transaction mode, the
        next execution may reach another server connection.
        """

    async def run(self, query: LiteralString, *values: object) -> Rows:
        cursor = await self._execute(query, *values)
        result = cursor.pgresult  # None in pipeline mode
        has_result = result is not None and result.status == ExecStatus.TUPLES_OK
        return await resolve(cursor.fetchall()) if has_result else []

    async def has_rows(self, query: LiteralString) -> bool:
        return bool(_at_last_result(await self._execute(query)).rowcount > 0)

    def _is_closed(self) -> bool:
        return self.connection.closed

    async def _close(self) -> None:
        self.connection.pgconn.finish()  # a pool can make close() return the connection instead

    def is_in_failed_transaction(self) -> bool:
        return self.connection.pgconn.transaction_status == TransactionStatus.INERROR

    def in_transaction(self) -> bool:
        return self.connection.pgconn.transaction_status != TransactionStatus.IDLE

    def problem(self) -> str | None:
        if self.connection.closed:
            return "closed"
        if self.connection.read_only:
            return "read-only"
        return None if self.connection.pgconn.pipeline_status == PipelineStatus.OFF else "pipeline"

    def names(self) -> tuple[str, str]:
        return self.connection.info.user, self.connection.info.dbname

    @contextmanager
    def replicated(self) -> Iterator[None]:
        """Raise NotReplicated if the server cancels a wait for a standby in the block.

        PostgreSQL reports that as a warning of a successful statement, after pg_cancel_backend()
        or, for COMMIT PREPARED, after `statement_timeout`. The transaction must therefore evaluate
        `schema.SHOW_WARNINGS`.
        """
        warnings = []

        def on_notice(diagnostic: errors.Diagnostic) -> None:
            if diagnostic.source_function == REPLICATION_WAIT:
                warnings.append(diagnostic.message_primary)

        self.connection.add_notice_handler(on_notice)
        try:
            yield
        finally:
            self.connection.remove_notice_handler(on_notice)
        if warnings:
            raise NotReplicated(f"{self.connection.info.dbname}: {warnings[0]}")

    def parts(self) -> Parts:
        return PostgresParts(self)

    async def begin_part(self, gid: str) -> None:
        self._had_autocommit = self.connection.autocommit
        await resolve(self.connection.set_autocommit(False))
        await resolve(self.connection.tpc_begin(gid))  # it makes commit() and rollback() raise

    async def prepare_part(self, gid: str) -> bool:
        # Not tpc_prepare(), which ignores the server's reply.
        statements = sql.SQL("prepare transaction {}; show client_min_messages")
        cursor = await self._execute(statements.format(sql.Literal(gid)))
        if cursor.statusmessage != "PREPARE TRANSACTION":
            text = f"{gid} was not prepared: the database replied {cursor.statusmessage}"
            raise TransactionDecided(text, decision="abort", reason="branch")
        return bool(await resolve(_at_last_result(cursor).fetchone()) == ("error",))

    async def leave_part(self) -> None:
        await resolve(self.connection.tpc_rollback())
        await resolve(self.connection.set_autocommit(self._had_autocommit))

    async def end_prepared(self, verb: Literal["commit", "rollback"], gid: str) -> None:
        end = self.connection.tpc_commit if verb == "commit" else self.connection.tpc_rollback
        await resolve(end(gid))

    def _own_transaction(self) -> AbstractAsyncContextManager[object]:
        return self.transaction()

    async def read_alone(self, query: LiteralString) -> tuple[Any, ...]:
        autocommit = self.connection.autocommit
        await resolve(self.connection.set_autocommit(True))
        try:
            cursor = await self._execute(f"{own_settings()}; {query}")  # one transaction
        finally:
            if self.connection.pgconn.transaction_status == TransactionStatus.IDLE:
                await resolve(self.connection.set_autocommit(autocommit))
        rows: Rows = await resolve(_at_last_result(cursor).fetchall())
        return rows[0]


class Psycopg(_Common):
    """A `psycopg.Connection`."""

    connection: Connection
    _cursor_class = psycopg.Cursor

    async def _execute(self, query: Query, *values: object) -> Any:
        return self._cursor.execute(query, values or None, prepare=False)

    def records(self) -> Records:
        return PostgresRecords(self)

    def transaction(self) -> AbstractAsyncContextManager[object]:
        return awaitable(self.connection.transaction())


class AsyncPsycopg(_Common, AsyncPostgres):
    """A `psycopg.AsyncConnection`."""

    connection: psycopg.AsyncConnection[Any]
    _cursor_class = psycopg.AsyncCursor

    async def _execute(self, query: Query, *values: object) -> Any:
        async with self._discard_if_broken():
            return await self._cursor.execute(query, values or None, prepare=False)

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

    def bridged(self, call: Call) -> Driver:
        return Bridged(self, call)

    def _open_blocks(self) -> int:
        """Return psycopg's count of open blocks. It is private, so a later version may lack it."""
        return getattr(self.connection, "_num_transactions", 0)

    def _is_broken(self, error: BaseException) -> bool:
        return self.connection.closed  # psycopg closes it if it cannot cancel a statement
