"""The versions and settings on which a commit or a prepared part survives a crash."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from raftcoord.client import Misused

# MySQL 8.0.28 loses acknowledged prepares in a crash. MariaDB drops a prepared part at a disconnect
# before 10.5, and has SKIP LOCKED since 10.6.
_OLDEST: Final = {"MySQL": (8, 0, 30), "MariaDB": (10, 6)}
IDLE_TIMEOUTS: Final = "wait_timeout", "idle_transaction_timeout", "idle_write_transaction_timeout"
"""Each of MariaDB's two, unless it is 0, overrides the one before it."""
LOCK_TIMEOUTS: Final = "innodb_lock_wait_timeout", "lock_wait_timeout"


class Release(NamedTuple):
    """A server's product, "MySQL" or "MariaDB", and its version."""

    product: str
    version: tuple[int, ...]

    @classmethod
    def parse(cls, text: str) -> Release:
        """Read the result of `version()`. Raises Misused if it is too old."""
        product = "MariaDB" if "mariadb" in text.lower() else "MySQL"
        version = tuple(map(int, re.findall(r"\d+", text)[:3]))
        if version < _OLDEST[product]:
            oldest = ".".join(map(str, _OLDEST[product]))
            text = f"version {text} of the server is not safe: use {product} {oldest} or later"
            raise Misused(text, reason="version")
        return cls(product, version)

    @property
    def settings_query(self) -> str:
        """The query for `Settings`. It begins no transaction, and takes no snapshot."""
        is_old = self.product == "MariaDB" and self.version < (11, 1)
        own = "@@session.xa_detach_on_prepare, @@session.max_execution_time, 0, 0, 0"
        if self.product == "MariaDB":
            own = (
                "0, 0, @@session.max_statement_time, @@session.idle_transaction_timeout,"
                " @@session.idle_write_transaction_timeout"
            )
        return (
            "select database(), @@global.read_only,"
            f" @@session.{'tx_read_only' if is_old else 'transaction_read_only'},"
            " @@global.innodb_flush_log_at_trx_commit, @@global.log_bin, @@global.sync_binlog,"
            " @@session.autocommit, @@session.innodb_lock_wait_timeout,"
            " @@session.lock_wait_timeout, @@session.wait_timeout,"
            f" {own}"
        )


class Settings(NamedTuple):
    """The variables of a session that can change at any time. The names are the server's.

    A variable that the product lacks is 0.
    """

    database: str | None
    read_only: int | str
    transaction_read_only: int
    innodb_flush_log_at_trx_commit: int
    log_bin: int
    sync_binlog: int
    autocommit: int
    innodb_lock_wait_timeout: int
    lock_wait_timeout: int
    wait_timeout: int
    xa_detach_on_prepare: int
    max_execution_time: int
    max_statement_time: float
    idle_transaction_timeout: int
    idle_write_transaction_timeout: int

    def check(self) -> None:
        """Raise Misused, with advice, unless the session can commit durably."""
        if self.database is None:
            text = "the connection has no default database: name one when you connect"
            raise Misused(text, reason="setup")
        if self.read_only not in (0, "OFF"):  # from MariaDB 12 on, it is an enumeration
            text = f"the server of {self.database} is read-only, like a replica: use the primary"
            raise Misused(text, reason="read-only")
        if self.transaction_read_only:
            text = "the session is read-only: execute SET SESSION TRANSACTION READ WRITE"
            raise Misused(text, reason="read-only")
        # MariaDB's value 3 syncs each commit as 1 does, even beside a binary log.
        flush = self.innodb_flush_log_at_trx_commit
        if flush not in (1, 3):
            raise self._not_durable("innodb_flush_log_at_trx_commit", flush)
        # With a binary log, crash recovery rolls back the commits that the log lacks.
        if self.log_bin and self.sync_binlog != 1 and flush != 3:
            raise self._not_durable("sync_binlog", self.sync_binlog)

    def _not_durable(self, name: str, value: int) -> Misused:
        text = (
            f"the server of {self.database} has {name} = {value}, so a crash can undo a commit:"
            f" execute SET GLOBAL {name} = 1, and set it in the server's option file too"
        )
        return Misused(text, reason="durability")


def statement_log() -> Misused:
    """Return the error for a binary log of statements, which rejects READ COMMITTED writes."""
    text = "binlog_format is STATEMENT, which cannot replicate these tables safely: set it to ROW"
    return Misused(text, reason="binlog_format")


def replica() -> Misused:
    """Return the error for a writable replica. A part that is finished there stops replication."""
    text = (
        "the server is a replica: use the primary. If this server replaces its primary, let it"
        " apply its relay log, and execute STOP REPLICA"
    )
    return Misused(text, reason="read-only")
