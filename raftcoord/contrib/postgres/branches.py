"""One database's part of a transaction.

Source: PostgreSQL's documentation of PREPARE TRANSACTION, COMMIT PREPARED and ROLLBACK PREPARED.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from raftcoord.client import Misused
from raftcoord.contrib.postgres import blockers, keys, timeouts
from raftcoord.contrib.postgres.preparing import Preparing, log
from raftcoord.contrib.postgres.schema import SHOW_WARNINGS
from raftcoord.contrib.postgres.timeouts import sqlstate
from raftcoord.contrib.sql.operations import parts
from raftcoord.contrib.sql.operations.parts import Damaged, KeyRow, Receipt

_FEATURE_NOT_SUPPORTED: Final = "0A000"
_UNDEFINED_OBJECT: Final = "42704"


def read_only(name: str) -> Misused:
    """Return the error for a database that accepts no writes."""
    text = (
        f"transactions in {name} are read-only: connect to the primary, and switch"
        " default_transaction_read_only off"
    )
    return Misused(text, reason="read-only")


class Branch(parts.Branch):
    """One part, from its first statement to its commit or rollback.

    Args:
        db: checked by `Parts.check`. Its user must not end the transaction.
        expires_in: seconds for which the decision may be pending. The marker ages from then on.
    """

    log = log

    def __init__(self, db: Preparing, gid: str, expires_in: float) -> None:
        self.gid = gid
        self._db = db
        self._expires_in = expires_in
        self._is_on_connection = False
        self._may_be_prepared = False
        self._may_hide_warnings = True
        self._users = "", ""

    async def begin(self, deadline: float) -> None:
        """Begin the database's transaction, and mark it so that `prepare` recognizes it.

        Raises Misused if the database accepts no writes.
        """
        self._db.check_idle()  # an earlier participant may have the same connection
        self._is_on_connection = True
        await self._db.begin_part(self.gid)
        ((_, *users, is_read_only, name, _),) = await self._db.fetch(
            "select set_config('raftcoord.gid', %s, true), session_user::text, current_user::text,"
            " current_setting('transaction_read_only') = 'on', current_database()::text,"
            f" {timeouts.limit_waits(deadline - time.monotonic())}",
            self.gid,
        )
        self._users = users[0], users[1]
        if is_read_only:
            raise read_only(name)

    async def claim_key(self, row: KeyRow) -> Receipt | None:
        async with self._db.closing_if_cancelled():
            return await keys.claim(self._db, row)

    async def prepare(self) -> None:
        """Prepare the transaction, after which the database can still commit or roll back.

        Raises:
            The driver's error: PREPARE failed, or the block has caught the error of a statement.
            Misused: SQL in the block ended the transaction.
            TransactionDecided: the database rolled back without an error.
        """
        async with self._db.closing_if_cancelled():
            await self._mark()
            if self.changed_key is not None:  # only now, because the block may have set a role
                await keys.change(self._db, self.changed_key)
            self._may_be_prepared = True
            try:
                with self._db.replicated():
                    self._may_hide_warnings = await self._db.prepare_part(self.gid)
            except Exception as error:
                if sqlstate(error) == _FEATURE_NOT_SUPPORTED:
                    text = (
                        f"{self.gid}: {error}. A block cannot use temporary tables, LISTEN, NOTIFY,"
                        " exported snapshots or cursors WITH HOLD: move these before or after it"
                    )
                    error.args = (text,)
                raise
        await self._leave()

    async def _mark(self) -> None:
        """Insert the marker, as the role that has begun the part."""
        rows = await self._db.fetch(
            "insert into raftcoord.branches (gid, at) select %s, now() + make_interval(secs => %s)"
            " where current_setting('raftcoord.gid', true) = %s"
            f" returning session_user::text, current_user::text, {SHOW_WARNINGS}",
            *(self.gid, self._expires_in, self.gid),
        )
        if not rows:
            text = f"the transaction {self.gid} was ended inside its block, by a commit or rollback"
            raise Misused(text, reason="ended")
        if rows[0][:2] != self._users:
            await self._restore_users()

    async def _restore_users(self) -> None:
        """Undo SET ROLE and SET SESSION AUTHORIZATION of the block.

        Only the role that prepares a transaction, or a superuser, can finish it, and after PREPARE
        the connection has its former role again. Not LOCAL: that would leave a role in place that
        the block has set for the whole session.
        """
        session_user, current_user = self._users
        await self._db.run(
            "select set_config('session_authorization', %s, false), set_config('role', %s, false)",
            *(session_user, "none" if current_user == session_user else current_user),
        )

    def is_timeout(self, error: BaseException) -> bool:
        return timeouts.is_timeout(error)

    @property
    def has_failed(self) -> bool:
        """Whether a statement has failed, and no savepoint has been rolled back since."""
        return self._db.is_in_failed_transaction()

    async def explain(self, timeout: BaseException) -> str | None:
        """Return the result of `blockers.search`. Afterwards, the part can only abort."""
        async with self._db.closing_if_cancelled():
            with suppress(Exception):
                if self._db.in_transaction():
                    await self._db.run("rollback and chain")  # keeps PgBouncer's server connection
            return await blockers.search(self._db, timeout)

    async def _leave(self) -> None:
        """Make the connection usable for other work, or close it. Roll back unless prepared."""
        if not self._is_on_connection:
            return
        self._is_on_connection = False
        async with self._db.closing_if_cancelled():
            try:
                await self._db.leave_part()
            except Exception:  # noqa: BLE001  # the server rolls back at a disconnect
                await self._db.discard_if_closed()
                await self._db.disconnect()

    async def finish(self, decision: str) -> None:
        await self._leave()
        async with self._db.closing_if_cancelled():
            if decision == "commit":
                await commit(self._db, self.gid, may_hide_warnings=self._may_hide_warnings)
            elif self._may_be_prepared:
                await roll_back(self._db, self.gid)

    async def abandon(self) -> None:
        if self._is_on_connection:
            await self._db.disconnect()


async def commit(db: Preparing, gid: str, *, may_hide_warnings: bool = True) -> None:
    """Commit a prepared part, or do nothing if it has been committed.

    Args:
        may_hide_warnings: the result of `Preparing.prepare_part`, if this connection has prepared.

    Raises:
        Damaged: it is neither prepared nor committed.
        The error of `Driver.replicated`: it is committed, and a failover may undo that.
    """
    try:
        with db.explain_stall(f"COMMIT PREPARED of {gid}"), db.replicated():
            await db.end_prepared("commit", gid)
    except Exception as error:
        if sqlstate(error) != _UNDEFINED_OBJECT:
            raise
        if not await marked(db, [gid]):
            text = (
                f"{gid} was decided to commit, but is neither prepared nor committed in"
                f" {db.names()[1]}: it was rolled back by hand, or lost in a failover of"
                " the database without synchronous replication"
            )
            raise Damaged(text) from None
        await await_standbys(db)  # the wait of the session that committed may have been cancelled
    else:
        # COMMIT PREPARED runs outside a transaction, so SET LOCAL cannot enable its warning. Behind
        # PgBouncer, SET would reach another server connection.
        if may_hide_warnings and await db.read_alone("show client_min_messages") == ("error",):
            await await_standbys(db)


async def await_standbys(db: Preparing) -> None:
    """Wait until the synchronous standbys have all commits that are visible now.

    A commit is visible earlier if its wait was cancelled. Raises if this wait is cancelled too.
    """
    query = f"select pg_logical_emit_message(true, 'raftcoord', '')::text, {SHOW_WARNINGS}"
    with db.replicated():
        await db.run_alone(query)


async def roll_back(db: Preparing, gid: str) -> None:
    """Roll a prepared part back, or do nothing if it has been rolled back."""
    try:
        with db.explain_stall(f"ROLLBACK PREPARED of {gid}"):
            await db.end_prepared("rollback", gid)
    except Exception as error:
        if sqlstate(error) != _UNDEFINED_OBJECT:
            raise


async def marked(db: Preparing, gids: Iterable[str]) -> set[str]:
    """Return which of these parts have committed."""
    query = "select gid from raftcoord.branches where gid = any(%s)"
    return {gid for (gid,) in await db.run_alone(query, list(gids))}
