"""PyMySQL, mysqlclient, mysql-connector, aiomysql and asyncmy.

Each is imported already when its class here is used.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Any, ClassVar

from raftcoord.contrib.mysql.codes import code_of
from raftcoord.contrib.mysql.sessions import MySql
from raftcoord.contrib.mysql.xa import MySqlRecords, XaParts
from raftcoord.contrib.sql.operations.driver import Call, Driver
from raftcoord.contrib.sql.operations.parts import Parts
from raftcoord.contrib.sql.operations.records import Records


class _Common(MySql):
    package: ClassVar[str]

    @property
    def _package(self) -> Any:
        return sys.modules[self.package]

    def parts(self) -> Parts:
        return XaParts(self)

    def records(self) -> Records:
        return MySqlRecords(self)


class _Blocking(_Common):
    def _cursor(self) -> Any:
        return self.connection.cursor(sys.modules[f"{self.package}.cursors"].Cursor)

    async def _execute(self, statement: str) -> Sequence[Sequence[object]]:
        with closing(self._cursor()) as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall()) if cursor.description else []

    def _is_closed(self) -> bool:
        return not self.connection.open


class PyMySql(_Blocking):
    """A PyMySQL connection."""

    package = "pymysql"

    async def _close(self) -> None:
        self.connection._force_close()  # after close(), a second close() would raise


class MysqlClient(_Blocking):
    """A mysqlclient connection."""

    package = "MySQLdb"

    async def _close(self) -> None:
        # After close(), a second close() would raise.
        with suppress(self._package.Error):
            await self._execute("kill connection_id()")


class Connector(_Blocking):
    """A mysql-connector connection."""

    package = "mysql.connector"

    def _cursor(self) -> Any:
        return self.connection.cursor(buffered=True, raw=False)

    def _is_closed(self) -> bool:
        return False  # is_connected() would cost a round trip, and cursor() calls it anyway

    def _is_lost(self, error: Exception) -> bool:
        # The error of cursor() has no number.
        is_unnumbered = isinstance(error, self._package.OperationalError) and code_of(error) == -1
        return is_unnumbered or super()._is_lost(error)

    async def _close(self) -> None:
        self.connection.disconnect()


class PooledConnector(Connector):
    """A connection from mysql-connector's pool."""

    async def _close(self) -> None:
        # An ORM returns the connection to the pool, which loses its place if it is closed.
        if self.orm.is_present:
            self._replace_session()
        else:
            await super()._close()

    async def abandon(self) -> None:
        await super().abandon()
        if not self.orm.is_present:
            self._replace_session()

    def _replace_session(self) -> None:
        # The pool resets each connection that returns, and loses its place if that fails.
        with suppress(self._package.Error):
            self.connection.reconnect()


class _Asynchronous(_Common):
    is_async = True

    async def _execute(self, statement: str) -> Sequence[Sequence[object]]:
        async with self.connection.cursor(sys.modules[f"{self.package}.cursors"].Cursor) as cursor:
            await cursor.execute(statement)
            return list(await cursor.fetchall()) if cursor.description else []

    async def _close(self) -> None:
        self.connection.close()

    def bridged(self, call: Call) -> Driver:
        return _Bridged(self, call)


class _Bridged(_Common):
    def __init__(self, inner: _Asynchronous, call: Call) -> None:
        super().__init__(inner.connection)
        self._inner = inner
        self._call = call

    async def _execute(self, statement: str) -> Sequence[Sequence[object]]:
        return self._call(self._inner._execute(statement))

    def _is_closed(self) -> bool:
        return self._inner._is_closed()

    async def _close(self) -> None:
        self._call(self._inner._close())


class Aiomysql(_Asynchronous):
    """An aiomysql connection."""

    package = "aiomysql"

    def _is_closed(self) -> bool:
        return bool(self.connection.closed)


class Asyncmy(_Asynchronous):
    """An asyncmy connection."""

    package = "asyncmy"

    def _is_closed(self) -> bool:
        return not self.connection.connected
