"""The driver for asyncpg, used directly or through SQLAlchemy."""

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from importlib import import_module
from typing import Any, Final, Literal, LiteralString

from raftcoord.contrib.postgres.drivers.recovering import Bridged
from raftcoord.contrib.postgres.parts import PostgresParts
from raftcoord.contrib.postgres.preparing import Preparing
from raftcoord.contrib.postgres.sessions import REPLICATION_WAIT, AsyncPostgres, literal
from raftcoord.contrib.sql.operations.driver import Call, Driver, Rows
from raftcoord.contrib.sql.operations.parts import Parts

_asyncpg = import_module("asyncpg")
_PART_ENDS_ITSELF: Final = (
    "a two-phase transaction commits when its block ends: do not commit or roll back inside it"
)


def _has_rows(status: str) -> bool:
    """Return whether a command tag, such as `INSERT 0 1`, counts any rows."""
    return int(status.rpartition(" ")[2]) > 0


class Asyncpg(AsyncPostgres, Preparing):
    """An asyncpg connection.

    SQLAlchemy sends BEGIN only before its own first statement, so ours must make it do that, or
    would commit alone.
    """

    _part: Any = None
    """asyncpg's record of a part's transaction, unless SQLAlchemy has begun that."""

    def in_transaction(self) -> bool:
        return bool(self.connection.is_in_transaction())

    def problem(self) -> str | None:
        return "closed" if self._is_closed() else None

    def _is_closed(self) -> bool:
        try:
            return bool(self.connection.is_closed())
        except _asyncpg.InterfaceError:  # a pool takes a lost connection back at once
            return True

    async def _close(self) -> None:
        self.connection.terminate()

    def _is_broken(self, error: BaseException) -> bool:
        return self._is_closed() or not isinstance(error, Exception)

    def names(self) -> tuple[str, str]:
        is_closed = self._is_closed()  # it then has no settings
        role = "its role" if is_closed else self.connection.get_settings().session_authorization
        return role, "its database"

    async def run(self, query: LiteralString, *values: object) -> Rows:
        if values:
            return await self.fetch(query, *values)
        async with self._discard_if_broken():
            await self._begin_in_wrapper()
            await self.connection.execute(query)
            return []

    async def fetch(self, query: LiteralString, *values: object) -> Rows:
        if values:
            query %= tuple(f"${number + 1}" for number in range(len(values)))
        async with self._discard_if_broken():
            await self._begin_in_wrapper()
            # Unnamed: behind PgBouncer, the next transaction may get another server connection.
            statement = await self.connection.prepare(query, name="")
            return [tuple(row) for row in await statement.fetch(*values)]

    async def has_rows(self, query: LiteralString) -> bool:
        async with self._discard_if_broken():
            await self._begin_in_wrapper()
            # Fetching the rows would take a second round trip, to prepare the statement.
            return _has_rows(await self.connection.execute(query))

    async def _begin_in_wrapper(self) -> bool:
        """Make SQLAlchemy begin a transaction. Return whether it did; not with autocommit."""
        # On a closed connection, is_in_transaction() can raise AttributeError, whereas the caller's
        # statement raises asyncpg's own error.
        if self._is_closed() or self.in_transaction():
            return False
        await self.orm.send_begin()
        return self.in_transaction()

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        async with self._discard_if_broken():
            is_begun = await self._begin_in_wrapper()
            with self.orm.forbid_ending(self.ends_itself):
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
                await self.orm.send_end("rollback")
            raise
        await self.orm.send_end("commit")

    def parts(self) -> Parts:
        return PostgresParts(self)

    def bridged(self, call: Call) -> Driver:
        return Bridged(self, call)

    def around_part(self) -> AbstractContextManager[None]:
        return self.orm.forbid_ending(_PART_ENDS_ITSELF)

    async def begin_part(self, gid: str) -> None:
        # Not BEGIN in SQL: asyncpg must know of it, to turn the block's transactions to savepoints.
        if not await self._begin_in_wrapper():
            self._part = self.connection.transaction()
            await self._part.start()

    async def prepare_part(self, gid: str) -> bool:
        # In a failed transaction, SELECT raises, whereas PREPARE would roll back in silence. BEGIN
        # gives `leave_part` a transaction to end, without which the server would log a warning.
        statements = (
            f"select; prepare transaction {literal(gid)}; begin isolation level read committed;"
            " select where current_setting('client_min_messages') = 'error'"
        )
        return _has_rows(await self.connection.execute(statements))

    async def leave_part(self) -> None:
        await (self.orm.send_end("rollback") if self._part is None else self._part.rollback())

    async def end_prepared(self, verb: Literal["commit", "rollback"], gid: str) -> None:
        await self.connection.execute(f"{verb} prepared {literal(gid)}")

    @asynccontextmanager
    async def _own_transaction(self) -> AsyncIterator[None]:
        async with self._discard_if_broken():
            await self.connection.execute("begin")
            try:
                yield
            except Exception:
                if not self._is_closed():
                    await self.connection.execute("rollback")
                raise
            await self.connection.execute("commit")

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
