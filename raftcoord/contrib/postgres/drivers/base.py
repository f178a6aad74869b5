"""The interface of a database driver. Steps and the outbox send the same SQL through each."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
)
from importlib import import_module
from typing import Any, Final, LiteralString

from raftcoord.client import Misused
from raftcoord.contrib.postgres.schema import USE

Rows = list[tuple[Any, ...]]

SERIALIZATION_FAILURE, INSUFFICIENT_PRIVILEGE = "40001", "42501"
REPLICATION_WAIT: Final = "SyncRepWaitForLSN"
"""The server function that warns of a cancelled wait for a standby, in any language of messages."""
PROBLEMS: Final = {
    "closed": "the connection is closed, or was lost during its last use: open a new one",
    "read-only": "the connection is read-only: set read_only to False",
    "pipeline": "the connection is in a pipeline, which delays errors: use it after the pipeline",
    "in-transaction": (
        "the connection has a transaction already: commit it, or roll it back. If a SQLAlchemy"
        " hook begins it, pass the session itself, before its first use"
    ),
}
"""Reasons why a connection cannot begin a transaction that writes, and their messages."""


def sqlstate(error: BaseException) -> str | None:
    """Return the code of a driver's error, or None for any other exception."""
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)


class BaseDriver(ABC):
    """One connection, blocking or asynchronous.

    Attributes:
        connection: the driver's own connection object.
        wrapper: the SQLAlchemy `Connection` that uses it, or None. It is the blocking one even for
            an asynchronous driver.
    """

    def __init__(self, connection: Any, wrapper: Any = None) -> None:
        self.connection = connection
        self.wrapper = wrapper

    @abstractmethod
    def in_transaction(self) -> bool:
        """Return whether the server has an open transaction on the connection."""

    @abstractmethod
    def problem(self) -> str | None:
        """Return the key in `PROBLEMS` of a problem besides an open transaction, or None."""

    @abstractmethod
    def names(self) -> tuple[str, str]:
        """Return the role and the database, for messages."""

    @abstractmethod
    def replicated(self) -> AbstractContextManager[None]:
        """Enclose a transaction, and raise if its commit stopped waiting for a standby."""

    def check_writable(self) -> None:
        """Raise Misused, with advice, if the connection has a `problem`."""
        if (reason := self.problem()) is not None:
            raise Misused(PROBLEMS[reason], reason=reason)

    def check_idle(self) -> None:
        """Raise Misused, with advice, unless the connection can begin a transaction that writes."""
        self.check_writable()
        if self.in_transaction():
            raise Misused(PROBLEMS["in-transaction"], reason="in-transaction")

    @contextmanager
    def explain_rights(self, table: str) -> Iterator[None]:
        """Raise Misused, with advice, if the role may not create or use the table in the block."""
        try:
            yield
        except Exception as error:
            if sqlstate(error) != INSUFFICIENT_PRIVILEGE:
                raise
            user, database = self.names()
            role = '"' + user.replace('"', '""') + '"'
            # The first line of the server's message names the database, schema or table.
            text = (
                f"{str(error).splitlines()[0]}: let its owner or a superuser execute, in"
                f" {database}, raftcoord.contrib.postgres.SETUP and `grant usage on"
                f" schema raftcoord to {role}; grant {USE} on raftcoord.{table} to {role}`."
                " If the connection sets another role, grant to that role"
            )
            raise Misused(text, reason="setup") from error


class Driver(BaseDriver):
    """A blocking connection."""

    @abstractmethod
    def run(self, query: LiteralString, *values: object) -> Rows:
        """Execute a statement with `%s` for each value, and return its rows as tuples."""

    @abstractmethod
    def transaction(self) -> AbstractContextManager[object]:
        """Return a transaction, or a savepoint if the connection has one."""

    def before_commit(self) -> None:
        """Prepare the check of `replicated`, as the last statement of the transaction."""

    def after_commit(self) -> None:
        """End the check of `replicated` early, because Django's hooks use the connection next."""


class AsyncDriver(BaseDriver):
    """An asynchronous connection. The methods are those of `Driver`."""

    async def _in_greenlet(self, function: Callable[[], object]) -> None:
        """Call a function that uses `wrapper`."""
        await import_module("sqlalchemy.util").greenlet_spawn(function)

    @abstractmethod
    def _is_broken(self, error: BaseException) -> bool:
        """Return whether the connection is closed, or in an unknown state after this exception."""

    @asynccontextmanager
    async def _discard_if_broken(self) -> AsyncIterator[None]:
        """Keep the connection out of SQLAlchemy's pool if an exception has left it unusable.

        SQLAlchemy does that only for the statements that it sends itself. Its rollback would fail
        on such a connection, and that error would replace a cancellation.
        """
        try:
            yield
        except BaseException as error:
            if self.wrapper is not None and not self.wrapper.closed and self._is_broken(error):
                await self._in_greenlet(self.wrapper.invalidate)
            raise

    @abstractmethod
    async def run(self, query: LiteralString, *values: object) -> Rows: ...

    @abstractmethod
    def transaction(self) -> AbstractAsyncContextManager[object]: ...
