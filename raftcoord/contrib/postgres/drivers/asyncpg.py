"""The driver for asyncpg, used directly or through SQLAlchemy."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from importlib import import_module
from typing import Any, LiteralString

from raftcoord.contrib.postgres.drivers.base import REPLICATION_WAIT, AsyncPostgres
from raftcoord.contrib.sql.operations.driver import Rows
from raftcoord.contrib.sql.orms.wrappers import forbid_ending

_asyncpg = import_module("asyncpg")


class Asyncpg(AsyncPostgres):
    """An asyncpg connection.

    SQLAlchemy sends BEGIN only before its own first statement, so ours must make it do that, or
    would commit alone.
    """

    def in_transaction(self) -> bool:
        return bool(self.connection.is_in_transaction())

    def problem(self) -> str | None:
        return "closed" if self._is_closed() else None

    def _is_closed(self) -> bool:
        try:
            return bool(self.connection.is_closed())
        except _asyncpg.InterfaceError:  # a pool takes a lost connection back at once
            return True

    async def discard_if_closed(self) -> None:
        if self.wrapper is not None and self.connection.is_closed():
            await self.call(self.wrapper.invalidate)

    def _is_broken(self, error: BaseException) -> bool:
        return self._is_closed() or not isinstance(error, Exception)

    def names(self) -> tuple[str, str]:
        return self.connection.get_settings().session_authorization, "its database"

    async def run(self, query: LiteralString, *values: object) -> Rows:
        async with self._discard_if_broken():
            await self._begin_in_wrapper()
            if not values:
                await self.connection.execute(query)
                return []
            numbered = query % tuple(f"${number + 1}" for number in range(len(values)))
            # Unnamed: behind PgBouncer, the next transaction may get another server connection.
            statement = await self.connection.prepare(numbered, name="")
            return [tuple(row) for row in await statement.fetch(*values)]

    async def has_rows(self, query: LiteralString) -> bool:
        async with self._discard_if_broken():
            await self._begin_in_wrapper()
            # Fetching the rows would take a second round trip, to prepare the statement.
            status: str = await self.connection.execute(query)
            return status != "SELECT 0"

    async def _begin_in_wrapper(self) -> bool:
        """Make SQLAlchemy begin a transaction. Return whether it did; not with autocommit."""
        if self.wrapper is None or self.in_transaction():
            return False
        # Beneath the wrapper, whose begin hooks must wait for the transaction. Unlike SELECT, SHOW
        # takes no snapshot, so a hook can still set the isolation level.
        await self.call(lambda: self.wrapper.connection.cursor().execute("show timezone"))
        return self.in_transaction()

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        async with self._discard_if_broken():
            is_begun = await self._begin_in_wrapper()
            with forbid_ending(self.wrapper):
                async with self._end_in_wrapper() if is_begun else self._transaction():
                    yield

    @asynccontextmanager
    async def _transaction(self) -> AsyncIterator[None]:
        # Not `async with`: on a closed connection, it replaces the block's exception with an
        # InterfaceError. SQLAlchemy closes the connection when a statement is cancelled.
        transaction = self.connection.transaction()
        await transaction.start()
        try:
            yield
        except BaseException:
            if not self._is_closed():
                await transaction.rollback()
            raise
        await transaction.commit()

    @asynccontextmanager
    async def _end_in_wrapper(self) -> AsyncIterator[None]:
        """End the transaction beneath SQLAlchemy's session, as the other drivers do."""
        try:
            yield
        except Exception:
            if not self._is_closed():
                await self.call(self.wrapper.connection.rollback)
            raise
        await self.call(self.wrapper.connection.commit)

    @contextmanager
    def replicated(self) -> Iterator[None]:
        warnings = []

        def on_notice(connection: object, notice: Any) -> None:
            if notice.server_source_function == REPLICATION_WAIT:
                warnings.append(notice.message)

        self.connection.add_log_listener(on_notice)
        try:
            yield
        finally:
            if not self._is_closed():
                self.connection.remove_log_listener(on_notice)
        if warnings:
            raise _asyncpg.PostgresConnectionError(warnings[0])
