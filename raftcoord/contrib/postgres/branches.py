"""One database's part of a transaction.

Source: PostgreSQL's documentation of PREPARE TRANSACTION, COMMIT PREPARED and ROLLBACK PREPARED.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterable
from contextlib import suppress
from datetime import timedelta

import psycopg
from psycopg import errors, sql
from psycopg.pq import TransactionStatus

from raftcoord.client import Misused
from raftcoord.contrib.postgres import blockers, timeouts
from raftcoord.contrib.postgres.databases import (
    explain_stall,
    log,
    read_alone,
    read_only,
    run_alone,
)
from raftcoord.contrib.postgres.drivers.psycopg3 import Connection, Psycopg, replicated, run
from raftcoord.contrib.postgres.schema import SHOW_WARNINGS
from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.operations import parts
from raftcoord.contrib.sql.operations.parts import Damaged
from raftcoord.errors import TransactionDecided


class Branch(parts.Branch):
    """One part, from its first statement to its commit or rollback.

    Args:
        connection: checked by `make_ready`. Its user must not end the transaction.
        expires_in: seconds for which the decision may be pending. The marker ages from then on.
    """

    errors = (psycopg.Error,)
    log = log

    def __init__(self, connection: Connection, gid: str, expires_in: float = 0.0) -> None:
        self._expires_in = expires_in
        self.connection = connection
        self.gid = gid
        self._may_be_prepared = False
        self._autocommit = connection.autocommit
        self._users = "", ""

    def begin(self, deadline: float = math.inf) -> None:
        """Begin the database's transaction, and mark it so that `prepare` recognizes it.

        Args:
            deadline: `time.monotonic()` at the transaction's timeout.

        Raises Misused if the database accepts no writes.
        """
        if self._autocommit:
            self.connection.autocommit = False
        self.connection.tpc_begin(self.gid)
        cursor = run(
            self.connection,
            "select set_config('raftcoord.gid', %s, true), session_user::text, current_user::text,"
            " current_setting('transaction_read_only') = 'on', current_database()::text,"
            f" {timeouts.limit_waits(deadline - time.monotonic())}",
            self.gid,
        )
        ((_, *users, is_read_only, name, _),) = cursor.fetchall()
        self._users = users[0], users[1]
        if is_read_only:
            raise Misused(read_only(name), reason="read-only")

    def prepare(self) -> None:
        """Prepare the transaction, after which the database can still commit or roll back.

        Raises:
            psycopg.Error: PREPARE failed, or an earlier statement failed and its error was caught.
            Misused: SQL in the block ended the transaction.
            TransactionDecided: the database rolled back without an error.
        """
        cursor = run(
            self.connection,
            "insert into raftcoord.branches (gid, at) select %s, now() + make_interval(secs => %s)"
            " where current_setting('raftcoord.gid', true) = %s"
            f" returning session_user::text, current_user::text, {SHOW_WARNINGS}",
            *(self.gid, self._expires_in, self.gid),
        )
        row = cursor.fetchone()
        if row is None:
            text = f"the transaction {self.gid} was ended inside its block, by a commit or rollback"
            raise Misused(text, reason="ended")
        if row[:2] != self._users:
            self._restore_users()
        self._may_be_prepared = True
        try:
            with replicated(self.connection):
                statement = sql.SQL("prepare transaction {}").format(sql.Literal(self.gid))
                cursor = run(self.connection, statement)
        except errors.FeatureNotSupported as error:
            text = (
                f"{self.gid}: {error}. A block cannot use temporary tables, LISTEN, NOTIFY,"
                " exported snapshots or cursors WITH HOLD: move these before or after it"
            )
            error.args = (text,)
            raise
        if cursor.statusmessage != "PREPARE TRANSACTION":
            text = f"{self.gid} was not prepared: the database replied {cursor.statusmessage}"
            raise TransactionDecided(text, decision="abort", reason="branch")
        self.leave()

    def _restore_users(self) -> None:
        """Undo SET ROLE and SET SESSION AUTHORIZATION of the block.

        Only the role that prepares a transaction, or a superuser, can finish it, and after PREPARE
        the connection has its former role again. Not LOCAL: that would leave a role in place that
        the block has set for the whole session.
        """
        session_user, current_user = self._users
        run(
            self.connection,
            "select set_config('session_authorization', %s, false), set_config('role', %s, false)",
            *(session_user, "none" if current_user == session_user else current_user),
        )

    def is_timeout(self, error: BaseException) -> bool:
        return timeouts.is_timeout(error)

    @property
    def has_failed(self) -> bool:
        """Whether a statement has failed, and no savepoint has been rolled back since."""
        return self.connection.pgconn.transaction_status == TransactionStatus.INERROR

    def explain(self, timeout: BaseException) -> str | None:
        """Return the result of `blockers.search`. Afterwards, the part can only abort."""
        if self.has_failed:
            with suppress(psycopg.Error):
                run(self.connection, "rollback and chain")  # keeps PgBouncer's server connection
        return complete(blockers.search(Psycopg(self.connection), timeout))

    def leave(self) -> None:
        """Make the connection usable for other work; roll back unless it is prepared."""
        with suppress(psycopg.Error):  # the server rolls back if the connection is broken
            self.connection.tpc_rollback()
        if self._autocommit and not self.connection.closed:
            self.connection.autocommit = True

    def finish(self, decision: str) -> None:
        """Commit or roll back.

        Raises psycopg.Error if the database cannot do it now, and Damaged.
        """
        if decision == "commit":
            commit(self.connection, self.gid)
            return
        self.leave()
        if self._may_be_prepared:
            roll_back(self.connection, self.gid)


def commit(connection: Connection, gid: str) -> None:
    """Commit a prepared part, or do nothing if it has been committed.

    Raises:
        Damaged: it is neither prepared nor committed.
        NotReplicated: it is committed, and a failover may undo that.
    """
    try:
        with explain_stall(connection, f"COMMIT PREPARED of {gid}"), replicated(connection):
            connection.tpc_commit(gid)
    except errors.UndefinedObject:
        if not marked(connection, [gid]):
            text = (
                f"{gid} was decided to commit, but is neither prepared nor committed in"
                f" {connection.info.dbname}: it was rolled back by hand, or lost in a failover of"
                " the database without synchronous replication"
            )
            raise Damaged(text) from None
        await_standbys(connection)  # the wait of the session that committed may have been cancelled
    else:
        # COMMIT PREPARED runs outside a transaction, so SET LOCAL cannot enable its warning. Behind
        # PgBouncer, SET would reach another server connection.
        if read_alone(connection, "show client_min_messages") == ("error",):
            await_standbys(connection)


def await_standbys(connection: Connection) -> None:
    """Wait until the synchronous standbys have all commits that are visible now.

    A commit is visible earlier if its wait was cancelled. Raises NotReplicated if this wait is
    cancelled too.
    """
    query = f"select pg_logical_emit_message(true, 'raftcoord', ''), {SHOW_WARNINGS}"
    with replicated(connection):
        run_alone(connection, query)


def roll_back(connection: Connection, gid: str) -> None:
    """Roll a prepared part back, or do nothing if it has been rolled back."""
    with suppress(errors.UndefinedObject), explain_stall(connection, f"ROLLBACK PREPARED of {gid}"):
        connection.tpc_rollback(gid)


def marked(connection: Connection, gids: Iterable[str]) -> set[str]:
    """Return which of these parts have committed."""
    query = "select gid from raftcoord.branches where gid = any(%s)"
    return {gid for (gid,) in run_alone(connection, query, list(gids))}


def prepared(connection: Connection, prefix: str, older_than: timedelta | None = None) -> list[str]:
    """Return the prepared parts in this database with this prefix, oldest first."""
    query = (
        "select gid from pg_prepared_xacts where database = current_database()"
        " and starts_with(gid, %s) and (prepared > now() - %s::interval) is not true"
        " order by prepared"
    )
    return [gid for (gid,) in run_alone(connection, query, prefix, older_than)]
