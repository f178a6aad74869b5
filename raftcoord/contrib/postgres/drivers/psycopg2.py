"""The driver for psycopg2."""

from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from importlib import import_module
from typing import Any, Literal, LiteralString

from raftcoord.contrib.postgres.drivers.recovering import Recovering
from raftcoord.contrib.postgres.sessions import Postgres
from raftcoord.contrib.sql.blocking import awaitable
from raftcoord.contrib.sql.operations.driver import Rows
from raftcoord.contrib.sql.operations.orm import Orm
from raftcoord.contrib.sql.operations.records import Records

_psycopg2 = import_module("psycopg2")


class Psycopg2(Postgres):
    """A psycopg2 connection."""

    def __init__(self, connection: Any, orm: Orm | None = None) -> None:
        super().__init__(connection, orm)
        self._notices = connection.notices
        self._warnings: list[str] = []

    def _is_closed(self) -> bool:
        return bool(self.connection.closed)

    async def _close(self) -> None:
        self.connection.close()

    def in_transaction(self) -> bool:
        status = self.connection.info.transaction_status
        return bool(status != _psycopg2.extensions.TRANSACTION_STATUS_IDLE)

    def problem(self) -> str | None:
        if self.connection.closed:
            return "closed"
        return "read-only" if self.connection.readonly else None

    def names(self) -> tuple[str, str]:
        return self.connection.info.user, self.connection.info.dbname

    async def run(self, query: LiteralString, *values: object) -> Rows:
        return self._run(query, *values)

    def _run(self, query: LiteralString, *values: object) -> Rows:
        # Not the connection's `cursor_factory`, which may return dicts.
        with self.connection.cursor(cursor_factory=_psycopg2.extensions.cursor) as cursor:
            cursor.execute(query, values or None)
            return list(cursor) if cursor.description else []

    def transaction(self) -> AbstractAsyncContextManager[object]:
        return awaitable(self._savepoint() if self.in_transaction() else self._transaction())

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        connection, autocommit = self.connection, self.connection.autocommit
        connection.autocommit = False
        try:
            with self.orm.forbid_ending(self.ends_itself):
                yield
            connection.commit()
        finally:
            if not connection.closed:
                connection.rollback()
                connection.autocommit = autocommit

    @contextmanager
    def _savepoint(self) -> Iterator[None]:
        self._run("savepoint raftcoord")
        try:
            yield
        except BaseException:
            if not self.connection.closed:
                self._run("rollback to savepoint raftcoord")
            raise
        self._run("release savepoint raftcoord")

    async def _run_last(self, query: LiteralString, *values: object) -> None:
        # psycopg2 shows only the text of a notice, which may be in any language. Once the deferred
        # triggers have run, a warning of the commit can only be about the standby.
        watch = "set constraints all immediate; set local client_min_messages = warning"
        if values:  # psycopg2 puts them into the text, which a violated constraint would log
            self._run(query, *values)
            self._run(watch)
        else:
            self._run(f"{query}; {watch}")
        self.connection.notices = self._warnings

    def after_commit(self) -> None:
        self.connection.notices = self._notices

    @contextmanager
    def replicated(self) -> Iterator[None]:
        try:
            yield
        finally:
            self.after_commit()
        if self._warnings:
            raise _psycopg2.OperationalError(f"{self.names()[1]}: {self._warnings[0].strip()}")

    def records(self) -> Records:
        return _Recovering(self.connection).records()


class _Recovering(Recovering, Psycopg2):
    """A psycopg2 connection during recovery, beneath any ORM."""

    def _own_transaction(self) -> AbstractAsyncContextManager[object]:
        return self.transaction()

    async def end_prepared(self, verb: Literal["commit", "rollback"], gid: str) -> None:
        end = self.connection.tpc_commit if verb == "commit" else self.connection.tpc_rollback
        end(gid)

    @contextmanager
    def replicated(self) -> Iterator[None]:
        # As in `_run_last`: recovery's own statements cause no other notice.
        self._warnings.clear()
        self.connection.notices = self._warnings
        with super().replicated():
            yield
