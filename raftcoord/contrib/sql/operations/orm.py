"""What a driver must tell the ORM that wraps its connection.

The library's statements go to the driver's connection, beneath the ORM. The ORM therefore sees
neither their errors nor the transactions that they end. `raftcoord.contrib.sql.orms` has the
implementations.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from typing import ClassVar, Literal


class Orm:
    """The ORM around one connection. This class stands for a connection without one."""

    is_present: ClassVar[bool] = False
    remedy_for_transaction = (
        "commit it, or roll it back. If a SQLAlchemy hook begins it, pass the session itself,"
        " before its first use"
    )
    """Advice for a connection that must be idle, but has a transaction."""

    async def begin(self) -> None:
        """Begin the ORM's own transaction. Without one, its commit() would do nothing."""

    async def discard(self, *, is_lost: bool) -> None:
        """Make the ORM drop the connection, and open a new one for its next transaction.

        Args:
            is_lost: the server has ended the connection, and so perhaps all others in the pool.
        """

    async def roll_back_if_discarded(self) -> None:
        """End the ORM's transaction on a dropped connection, as its own block would."""

    def forbid_ending(self, text: str) -> AbstractContextManager[None]:
        """Raise Misused with this text if the ORM commits or rolls back within the block."""
        return nullcontext()

    def noting_commit(self, on_commit: Callable[[], None]) -> AbstractContextManager[None]:
        """Enclose the ORM's transaction, and call `on_commit` if it raises after its commit."""
        return nullcontext()

    async def abort_savepoint(self, run: Callable[[str], Awaitable[object]]) -> bool:
        """Keep the ORM's innermost block from committing. Return False if it has none.

        Args:
            run: executes a statement on the connection.
        """
        return False

    def forget_savepoints(self) -> bool:
        """Record that the database has rolled back. Return whether the ORM now rejects writes."""
        return False

    def may_have_run_hooks(self) -> bool:
        """Return whether the library's transaction may have begun with the ORM's begin hooks."""
        return False

    # SQLAlchemy's adapter for asyncpg keeps its own record of the database's transaction.

    async def send_begin(self) -> None:
        """Make the ORM's adapter send BEGIN, unless it is in autocommit mode."""

    async def send_end(self, verb: Literal["commit", "rollback"]) -> None:
        """Make the ORM's adapter end the transaction of `send_begin`."""

    # In SQLite, a SQLAlchemy hook may send BEGIN, and a savepoint without BEGIN commits by itself.

    def without_write_lock(self) -> AbstractContextManager[None]:
        """Keep the ORM from beginning its transactions in the block with BEGIN IMMEDIATE."""
        return nullcontext()

    async def run_due_hooks(self) -> None:
        """Run the ORM's begin hooks, if the database's transaction lacks them."""

    def record_begun(self, *, is_begun: bool) -> None:
        """Record whether the database's transaction is known to have begun outside a savepoint."""

    def may_be_in_bare_savepoint(self, *, hook_sends_begin: bool) -> bool:
        """Return whether the ORM has an open savepoint that BEGIN may not have preceded.

        Args:
            hook_sends_begin: whether a begin hook, if there is one, can be assumed to send BEGIN.
        """
        return False
