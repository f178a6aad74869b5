"""sqlite3 and aiosqlite."""

import sqlite3
from collections.abc import Callable
from typing import TypeVar

from raftcoord.contrib.sql.operations.driver import Call, Driver, unusable
from raftcoord.contrib.sqlite.sessions import Sqlite

T = TypeVar("T")


class Sqlite3(Sqlite):
    """A `sqlite3.Connection`."""

    async def _use(self, function: Callable[[sqlite3.Connection], T]) -> T:
        return function(self.connection)


class Aiosqlite(Sqlite):
    """An aiosqlite connection.

    A cancelled call still runs in its thread, before the calls that clean up.
    """

    is_async = True

    def _is_closed(self) -> bool:
        return self.connection._connection is None or not self.connection._running

    async def _use(self, function: Callable[[sqlite3.Connection], T]) -> T:
        # Its public interface lacks `autocommit`, and before version 0.22 the authorizer.
        if self._is_closed():
            raise unusable("closed")
        result: T = await self.connection._execute(function, self.connection._connection)
        return result

    def bridged(self, call: Call) -> Driver:
        return _Bridged(self, call)


class _Bridged(Sqlite):
    def __init__(self, inner: Aiosqlite, call: Call) -> None:
        super().__init__(inner.connection)
        self._inner = inner
        self._call = call

    async def _use(self, function: Callable[[sqlite3.Connection], T]) -> T:
        return self._call(self._inner._use(function))
