"""Recovery on the connections that cannot prepare a part in the relay's thread."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Literal, LiteralString, NoReturn

from raftcoord.contrib.postgres.preparing import Preparing
from raftcoord.contrib.postgres.records import PostgresRecords
from raftcoord.contrib.sql.blocking import scope
from raftcoord.contrib.sql.operations.driver import Call, Rows
from raftcoord.contrib.sql.operations.records import Records


class Recovering(Preparing):
    """A blocking connection that finishes prepared parts, but begins none."""

    def records(self) -> Records:
        return PostgresRecords(self)

    async def begin_part(self, gid: str) -> NoReturn:
        self._require_psycopg()

    async def prepare_part(self, gid: str) -> NoReturn:
        self._require_psycopg()

    async def leave_part(self) -> NoReturn:
        self._require_psycopg()


class Bridged(Recovering):
    """An asynchronous connection of psycopg or asyncpg; see `Driver.bridged`."""

    def __init__(self, inner: Preparing, call: Call) -> None:
        super().__init__(inner.connection)
        self._inner = inner
        self._call = call

    async def run(self, query: LiteralString, *values: object) -> Rows:
        return self._call(self._inner.run(query, *values))

    async def fetch(self, query: LiteralString, *values: object) -> Rows:
        return self._call(self._inner.fetch(query, *values))

    async def run_alone(self, query: LiteralString, *values: object) -> Rows:
        return self._call(self._inner.run_alone(query, *values))

    async def read_alone(self, query: LiteralString) -> tuple[Any, ...]:
        return self._call(self._inner.read_alone(query))

    async def has_rows(self, query: LiteralString) -> bool:
        return self._call(self._inner.has_rows(query))

    async def end_prepared(self, verb: Literal["commit", "rollback"], gid: str) -> None:
        self._call(self._inner.end_prepared(verb, gid))

    async def _close(self) -> None:
        self._call(self._inner._close())

    def transaction(self) -> AbstractAsyncContextManager[object]:
        return self._entered(self._inner.transaction())

    def _own_transaction(self) -> AbstractAsyncContextManager[object]:
        return self._entered(self._inner._own_transaction())

    @scope
    async def _entered(self, manager: AbstractAsyncContextManager[object]) -> AsyncIterator[None]:
        self._call(manager.__aenter__())
        try:
            yield
        except BaseException as error:
            self._call(manager.__aexit__(type(error), error, error.__traceback__))
            raise
        self._call(manager.__aexit__(None, None, None))

    def replicated(self) -> AbstractContextManager[None]:
        return self._inner.replicated()

    def in_transaction(self) -> bool:
        return self._inner.in_transaction()

    def problem(self) -> str | None:
        return self._inner.problem()

    def names(self) -> tuple[str, str]:
        return self._inner.names()

    def _is_closed(self) -> bool:
        return self._inner._is_closed()
