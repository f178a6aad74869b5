"""The driver for asyncpg, used directly or through SQLAlchemy."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from importlib import import_module
from typing import Any, LiteralString

from raftcoord.contrib.postgres.drivers.base import REPLICATION_WAIT, AsyncDriver, Rows


class Asyncpg(AsyncDriver):
    """An asyncpg connection.

    Args:
        wrapper: the SQLAlchemy `AsyncConnection` that uses it, or None. SQLAlchemy sends BEGIN only
            before its own first statement, so ours must make it do that, or would commit alone.
    """

    def __init__(self, connection: Any, wrapper: Any) -> None:
        super().__init__(connection)
        self._wrapper = wrapper

    def in_transaction(self) -> bool:
        return bool(self.connection.is_in_transaction())

    def problem(self) -> str | None:
        return "closed" if self.connection.is_closed() else None

    def names(self) -> tuple[str, str]:
        return self.connection.get_settings().session_authorization, "its database"

    async def run(self, query: LiteralString, *values: object) -> Rows:
        await self._begin_in_wrapper()
        if not values:
            await self.connection.execute(query)
            return []
        numbered = query % tuple(f"${number + 1}" for number in range(len(values)))
        return [tuple(row) for row in await self.connection.fetch(numbered, *values)]

    async def _begin_in_wrapper(self) -> bool:
        """Make SQLAlchemy begin a transaction. Return whether it did; not with autocommit."""
        if self._wrapper is None or self.in_transaction():
            return False
        await self._wrapper.run_sync(lambda each: each.connection.cursor().execute("select 1"))
        return self.in_transaction()

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        if not await self._begin_in_wrapper():
            async with self.connection.transaction():
                yield
            return
        try:
            yield
        except BaseException:
            if not self.connection.is_closed():
                await self._wrapper.run_sync(lambda each: each.connection.rollback())
            raise
        await self._wrapper.run_sync(lambda each: each.connection.commit())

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
            self.connection.remove_log_listener(on_notice)
        if warnings:
            raise import_module("asyncpg").PostgresConnectionError(warnings[0])
