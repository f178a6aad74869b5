"""A connection that can prepare transactions, and the library's own queries on it."""

from __future__ import annotations

import logging
from abc import abstractmethod
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    contextmanager,
)
from typing import Any, Final, Literal, LiteralString

from raftcoord.contrib.postgres import timeouts
from raftcoord.contrib.postgres.sessions import Postgres
from raftcoord.contrib.sql.blocking import complete, scope
from raftcoord.contrib.sql.operations.driver import Rows
from raftcoord.contrib.stalls import warn_if_blocked

# Queues grow and shrink faster than their statistics, so the planner would often scan or sort a
# whole table for one batch. JIT would compile each plan that still needs a disabled node.
_ALONE: Final = (
    "set transaction isolation level read committed; set local enable_seqscan = off;"
    " set local enable_bitmapscan = off; set local enable_sort = off; set local jit = off"
)
LOCK_TIMEOUT: Final = 30.0
"""Seconds that the library's queries wait for a lock. Recovery may be queued behind a VACUUM FULL,
which waits for a prepared part that only the next recovery can finish."""
_POOL_ADVICE: Final = (
    "Check whether the database or the network hangs, and its locks and synchronous standbys."
    " Behind PgBouncer in transaction mode, sessions that wait for the row locks of a prepared part"
    " can take all server connections, so that the part cannot be finished: run `raftcoord tx"
    " recover` on a direct connection to end the stall, and connect `transaction` and `branch`"
    " directly or in session mode"
)

log = logging.getLogger("raftcoord.postgres")


def own_settings() -> LiteralString:
    """Return the statements that begin each transaction of the library's own."""
    return f"{_ALONE}; select {timeouts.lower('lock_timeout', LOCK_TIMEOUT)}"


class Preparing(Postgres):
    """A connection of psycopg 3 or asyncpg, or one of psycopg2 during recovery."""

    async def fetch(self, query: LiteralString, *values: object) -> Rows:
        """Execute a single statement like `run`, and return its rows."""
        return await self.run(query, *values)

    def is_in_failed_transaction(self) -> bool:
        """Return whether the driver knows that a statement of the transaction has failed."""
        return False

    @abstractmethod
    async def begin_part(self, gid: str) -> None:
        """Begin a part's transaction, with the connection's isolation level."""

    @abstractmethod
    async def prepare_part(self, gid: str) -> bool:
        """Execute PREPARE TRANSACTION. Raise if the server rolls back instead.

        Return whether `client_min_messages` is then `error`, in the same round trip. Any earlier, a
        SET LOCAL could mask the session's value, which COMMIT PREPARED will have. The read must
        take no serializable snapshot, because a deferrable one would wait for this very part.
        """

    @abstractmethod
    async def leave_part(self) -> None:
        """Undo `begin_part` in the driver, and roll back unless the part is prepared."""

    @abstractmethod
    async def end_prepared(self, verb: Literal["commit", "rollback"], gid: str) -> None:
        """Execute COMMIT PREPARED or ROLLBACK PREPARED."""

    @abstractmethod
    def _own_transaction(self) -> AbstractAsyncContextManager[object]:
        """Return a transaction that the ORM does not see."""

    @contextmanager
    def explain_stall(self, call: str) -> Iterator[None]:
        """Log the likely cause if a statement that needs a pooled server connection is blocked."""
        call = f"{call} in {self.names()[1]}"
        try:
            with warn_if_blocked(log, call, _POOL_ADVICE, is_async=self.is_async):
                yield
        except Exception as error:
            if "query_wait_timeout" in str(error):  # PgBouncer has no SQLSTATE of its own for it
                log.warning("%s got no server connection. %s", call, _POOL_ADVICE)
            raise

    @scope
    async def alone(self) -> AsyncIterator[None]:
        """Run the block in a transaction of its own, with `own_settings`."""
        async with AsyncExitStack() as stack:
            with self.explain_stall("BEGIN"):
                await stack.enter_async_context(self._own_transaction())
            await self.run(own_settings())
            yield

    async def run_alone(self, query: LiteralString, *values: object) -> Rows:
        """Return the rows of a statement that is executed in a transaction of its own."""
        async with self.alone():
            return await self.fetch(query, *values)

    def query_alone(self, query: LiteralString, *values: object) -> Rows:
        """Return the rows of `run_alone` on a blocking connection, for recovery."""
        return complete(self.run_alone(query, *values))

    async def read_alone(self, query: LiteralString) -> tuple[Any, ...]:
        """Return the only row of a query like `run_alone`, in as few round trips as possible."""
        (row,) = await self.run_alone(query)
        return row
