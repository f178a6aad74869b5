"""The operations of fences, steps, rounds and senders, in the SQL that MySQL and SQLite share.

Unlike PostgreSQL, both go on after a failed statement, and both can end a transaction by
themselves: MySQL at a deadlock or a change of the schema, SQLite at a full disk. Later statements
then run in a new transaction. So the savepoint `BLOCK` precedes the user's work, and is released
after it. The release fails unless the transaction is still the same.

Rows are locked by an upsert, and then read. In InnoDB, a locking read of a missing row takes a gap
lock, on which even different keys deadlock. The count of changed rows depends on the driver.
"""

from __future__ import annotations

import json
from abc import abstractmethod
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from typing import ClassVar, Final

from raftcoord.client import Misused
from raftcoord.contrib.sql.blocking import scope
from raftcoord.contrib.sql.operations.driver import (
    BLOCK,
    FENCE_ALONE,
    MESSAGE_ALONE,
    RUN_ALONE,
    Barrier,
    Discard,
    Driver,
    Fence,
    Outgoing,
    Progress,
    Rows,
    no_table_of_runs,
    round_ended,
    unusable,
)
from raftcoord.contrib.sql.operations.records import ahead
from raftcoord.errors import Malformed

_ABORTED: Final = "savepoint raftcoord_aborted"
"""Replaces `BLOCK` after a fence has failed. The block can then refuse, but not succeed."""
MAX_KEY_BYTES: Final = 512
"""Width of MySQL's key columns. Without strict mode, it would truncate a longer value."""
_FENCE_ROW: Final = "raftcoord_fences where kind = %s and name = %s"
_STEP_KEY: Final = "where id = %s and participant = %s"


def old_snapshot() -> Misused:
    """Return the error for a fence in a transaction that misses an earlier holder's commit."""
    text = (
        "the transaction has read before its fence, and would not see the changes of the last"
        " holder: roll it back, and retry it. To avoid this, call fence() before the first query,"
        " or use the isolation level READ COMMITTED"
    )
    return Misused(text, reason="snapshot")


class Portable(Driver):
    """A connection to MySQL, MariaDB or SQLite."""

    steps_table = "raftcoord_steps"
    runs_table = "raftcoord_runs"
    on_conflict: ClassVar[str]
    """SQL between an insert and its assignments for an existing `{key}`."""

    @abstractmethod
    async def join_transaction(self, autocommit_text: str) -> None:
        """Check the database, and make sure that the next statement is in the user's transaction.

        Args:
            autocommit_text: message of the Misused for a connection in autocommit mode.
        """

    @abstractmethod
    async def abort_transaction(self) -> None:
        """Roll back the user's transaction, and leave one that rejects writes until it ends."""

    @abstractmethod
    async def check_for_recovery(self) -> None:
        """Raise Misused, with advice, unless the database is suitable and the connection idle."""

    @abstractmethod
    def alone(self, *, writes: bool) -> AbstractAsyncContextManager[None]:
        """Return a durable transaction of the library's own, which reads the latest commits."""

    @abstractmethod
    def is_missing_table(self, error: BaseException) -> bool:
        """Return whether a statement has failed because its table does not exist."""

    @abstractmethod
    def explaining(self) -> AbstractContextManager[None]:
        """Add advice to the errors of the library's statements in the block."""

    @scope
    async def writing(self) -> AsyncIterator[None]:
        """Run the block's statements in a transaction of the library's own."""
        with self.explaining():
            async with self.alone(writes=True):
                yield

    async def read(self, query: str, *values: str | float | None) -> Rows:
        """Return the committed rows of a query, or none if its table is missing."""
        with self.explaining():
            try:
                async with self.alone(writes=False):
                    return await self.run(query, *values)
            except Exception as error:
                if not self.is_missing_table(error):
                    raise
                return []

    async def insert(self, query: str, *values: str | float | None) -> None:
        """Execute an insert, which is each operation's first use of its table."""
        await self.run(query, *values)

    async def upsert(self, row: str, key: str, update: str, *values: str | float | None) -> None:
        """Insert a row, or update the one with this key. Either way, the row is then locked."""
        await self.insert(f"insert into {row} {self.on_conflict.format(key=key)} {update}", *values)

    async def store_tokens(self, fences: Sequence[Fence]) -> None:
        await self.orm.begin()
        with self.explaining():
            await self.join_transaction(FENCE_ALONE)
            await self._store_in_transaction(fences)

    async def _store_in_transaction(self, fences: Sequence[Fence]) -> None:
        # All locks come first, because the first plain read may fix the snapshot.
        latest = [await self._lock_fence(each) for each in fences]
        for each, (highest, uses) in zip(fences, latest, strict=True):
            if highest > each.token:
                await self.abort()
                raise each.stale(highest, "raftcoord_fences")
            seen = await self.run(f"select uses from {_FENCE_ROW}", each.kind, each.name)
            if seen != [(uses,)]:
                await self.abort()
                raise old_snapshot()
            await self.run(
                f"update raftcoord_fences set token = %s, uses = uses + 1, at = {self.now}"
                " where kind = %s and name = %s",
                *(each.token, each.kind, each.name),
            )

    async def _lock_fence(self, fence: Fence) -> tuple[int, int]:
        """Lock a fence's row, and return its latest token and count of uses."""
        # The row must not change yet: a transaction always sees its own version of a row.
        insert = f"raftcoord_fences (kind, name, token, uses, at) values (%s, %s, 0, 0, {self.now})"
        await self.upsert(insert, "kind, name", "uses = uses", fence.kind, fence.name)
        query = f"select token, uses from {_FENCE_ROW} {self.for_update}"
        ((token, uses),) = await self.run(query, fence.kind, fence.name)
        return token, uses

    async def abort(self) -> None:
        """Keep the user's work from committing, even if the user catches the fence's error.

        As in PostgreSQL, only the innermost savepoint is aborted. An ORM rolls back to it next, and
        would replace the fence's error with its own if it were gone.
        """
        if await self.orm.abort_savepoint(self.run):
            return
        if await self.has_savepoint(f"rollback to {BLOCK}"):
            await self.run(f"release {BLOCK}")
            await self.run(_ABORTED)
        elif not await self.has_savepoint(f"rollback to {_ABORTED}"):
            await self.abort_transaction()

    async def abort_without_savepoints(self) -> None:
        """Do the same as `abort` after the database has rolled the whole transaction back."""
        if not self.orm.forget_savepoints():
            await self.abort_transaction()

    async def has_savepoint(self, statement: str) -> bool:
        """Execute a statement that names a savepoint, and return whether that existed."""
        try:
            await self.run(statement)
        except Exception as error:
            if not self.is_lost_savepoint(error):
                raise
            return False
        return True

    async def add(self, row: Outgoing) -> None:
        await self.orm.begin()
        with self.explaining():
            await self.join_transaction(MESSAGE_ALONE)
            place = 0 if row.order is None else await self._next_place(row.order)
            await self.insert(
                "insert into raftcoord_outbox (id, name, place, kind, arguments, at, due)"
                f" values (%s, %s, %s, %s, %s, {self.now}, {self.now} + %s)",
                *(row.key, row.order, place, row.kind, json.dumps(row.request), ahead(row.kind)),
            )

    async def _next_place(self, order: str) -> int:
        """Lock an order until the commit, so that its places rise in the order of the commits."""
        # Not AUTO_INCREMENT, which would replace the user's LAST_INSERT_ID().
        insert = f"raftcoord_order_names (name, place, at) values (%s, 1, {self.now})"
        await self.upsert(insert, "name", f"place = place + 1, at = {self.now}", order)
        query = f"select place from raftcoord_order_names where name = %s {self.for_update}"
        ((place,),) = await self.run(query, order)
        return int(place)

    @contextmanager
    def explaining_runs(self) -> Iterator[None]:
        with self.explaining():
            try:
                yield
            except Exception as error:
                if not self.is_missing_table(error):
                    raise
                raise no_table_of_runs(self.runs_table) from error

    async def join_for_runs(self, *, creates: bool) -> None:
        await self.orm.begin()
        await self.orm.run_due_hooks()
        await self.join_transaction(RUN_ALONE)

    async def insert_run(self, row: str, *values: str | float | None) -> None:
        await self.upsert(row, "id", "place = place", *values)

    async def lock_step(self, barrier: Barrier, expires_in: float | None) -> Progress | None:
        if max(len(each.encode()) for each in barrier[:3]) > MAX_KEY_BYTES:
            allowed = f"{MAX_KEY_BYTES} bytes"
            text = f"the message's id, participant or cluster is longer than {allowed}"
            raise Malformed(text, field="message", allowed=allowed)
        await self.upsert(
            "raftcoord_steps (id, participant, cluster, transaction_id, state, result, unfinished,"
            f" at) values (%s, %s, %s, %s, 'new', 'null', 1, {self.now})",
            "id, participant",
            f"cluster = %s, transaction_id = %s, unfinished = unfinished + 1, at = {self.now}",
            *(*barrier, barrier.cluster, barrier.transaction),
        )
        query = f"select state, result, unfinished from raftcoord_steps {_STEP_KEY}"
        (row,) = await self.run(f"{query} {self.for_update}", barrier.id, barrier.participant)
        await self.run(BLOCK)
        return Progress(*row)

    @scope
    async def savepoint(self) -> AsyncIterator[None]:
        try:
            yield
        except Discard:  # after any other exception, the whole transaction is rolled back
            is_undone = await self.has_savepoint(f"rollback to {BLOCK}")
            if not is_undone and await self.has_savepoint(f"rollback to {_ABORTED}"):
                await self.run(BLOCK)
            raise
        except Exception as error:
            if self.is_lost_savepoint(error):  # one of SQLAlchemy's
                raise unusable("ended") from error
            raise

    async def record_step(self, barrier: Barrier, state: str, result: str) -> None:
        if not await self.has_savepoint(f"release {BLOCK}"):
            raise unusable("ended")
        await self.run(
            f"update raftcoord_steps set state = %s, result = %s, unfinished = 0 {_STEP_KEY}",
            *(state, result, barrier.id, barrier.participant),
        )

    async def begin_round(self, fences: Sequence[Fence], timeout: float, *, writes: bool) -> bool:
        await self._store_in_transaction(fences)
        await self.run(BLOCK)
        return True

    @scope
    async def around_round(self) -> AsyncIterator[None]:
        async with self.around_block(), self.savepoint():
            yield
        if not await self.has_savepoint(f"release {BLOCK}"):
            raise round_ended()
