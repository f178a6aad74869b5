"""Tells the failures that a repeat can cure from all others, for a transaction with a key.

A repeat is always safe, so a wrong verdict costs no money. But a caller repeats `TryAgain` without
end, and reports any other error as a failure of its program.

An error with a code of its database is judged by that code. The drivers report a lost connection
with many types that have none, so those are judged by the state of the connections.

Sources: PostgreSQL's Appendix A, "Error Codes", and the error references of MySQL and MariaDB.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Final, Self

from raftcoord.client import Misused
from raftcoord.client.runtime.failure_log import one_line
from raftcoord.client.transport.retries import is_transient
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.two_phase.keys import Key
from raftcoord.contrib.sql.two_phase.stages import Begun
from raftcoord.errors import LimitReached, RaftcoordError, SessionGone, TransactionDecided
from raftcoord.shared import arguments

_POSTGRES: Final = "psycopg", "psycopg_pool", "asyncpg"
_MYSQL: Final = "pymysql", "MySQLdb", "mysql", "_mysql_connector", "asyncmy"
_ORMS: Final = "sqlalchemy", "django"
_TRANSIENT_STATES: Final = (
    "08",  # the connection
    "25P03",  # idle_in_transaction_session_timeout
    "25P04",  # transaction_timeout
    "40",  # a deadlock or a serialization failure
    *("53000", "53100", "53200", "53300"),  # a lack of disk space, memory or connections
    "55P03",  # a lock
    "57",  # a cancelled statement or a shutdown
)
_TRANSIENT_NUMBERS: Final = (
    *(1020, 1213, 1402, 1613, 1614),  # a deadlock, a changed row, or a part that was rolled back
    *(1205, 1969, 3024, 3572),  # a lock, or a statement's timeout
    *(1040, 1203, 1226),  # too many connections
    *(1053, 1317, 1927),  # a shutdown, or KILL
    *(1158, 1159, 1160, 1161, 2002, 2003, 2005, 2006, 2013, 2055, 4031),  # the connection
)
_FAILED_ROLLBACKS: Final = 1305, 1399
"""MySQL's numbers for a savepoint that is gone, and for a statement that a part does not allow."""
_PROTOCOL_VIOLATION: Final = "08P01"
"""A wrong number of parameters, or any error with which PgBouncer closes a connection."""


class TryAgain(Exception):
    """Raised after a passing fault, if the transaction has a key. The key may have committed.

    Repeat the call with the same key and request. `__cause__` has the original error.
    """


class Failures:
    """Encloses a call, and raises TryAgain for its passing faults if it has a key."""

    def __init__(self, key: Key | None) -> None:
        self._key = key
        self._databases: Collection[Driver] | None = None
        self._begun: Begun | None = None
        self._of_block: Exception | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        try:
            # After a commit, an error comes from one of Django's hooks, which no repeat runs.
            has_committed = self._begun is not None and self._begun.decision == "commit"
            if self._key is None or error is None or has_committed or not self._may_pass(error):
                return
        finally:
            self._of_block = None  # its traceback refers to this object
        key = arguments.shown(self._key.text)
        raise TryAgain(f"repeat the transaction with the key {key}: {one_line(error)}") from error

    def watch(self, databases: Collection[Driver]) -> None:
        """Record that the call has connected to its databases."""
        # No repeat opens a closed connection, unless an ORM owns it.
        self._databases = [db for db in databases if db.orm.is_present or not db.is_lost]

    @contextmanager
    def block(self, begun: Begun) -> Iterator[None]:
        """Enclose the user's code."""
        self._begun = begun
        try:
            yield
        except Exception as error:
            self._of_block = error
            raise

    @property
    def _lacks_connection(self) -> bool:
        return self._databases is None or any(db.is_lost for db in self._databases)

    def _may_pass(self, error: BaseException) -> bool:
        if isinstance(error, ExceptionGroup):  # the block may use its databases concurrently
            return all(
                not isinstance(each, RaftcoordError) and self._may_pass(each)
                for each in error.exceptions
            )
        if isinstance(error, Misused):
            return error.fields["reason"] == "closed" and self._lacks_connection
        if isinstance(error, RaftcoordError):
            return error is not self._of_block and _may_pass_in_cluster(error)
        if isinstance(error, OSError):  # asyncpg passes these on
            return self._lacks_connection
        return self._may_pass_in_database(error)

    def _may_pass_in_database(self, error: BaseException) -> bool:
        package = _package_of(error)
        if package in _ORMS:
            return self._may_pass_in_orm(error)
        state = getattr(error, "sqlstate", None) if package in _POSTGRES else None
        if state and state != _PROTOCOL_VIOLATION:
            return bool(state.startswith(_TRANSIENT_STATES))
        if package in _MYSQL and (number := _number_of(error)) > 0:
            if number in _FAILED_ROLLBACKS:
                return self._hides_passing_error(error)
            return number in _TRANSIENT_NUMBERS
        if package not in (*_POSTGRES, *_MYSQL):
            return _is_a(error, "NotReplicated")
        if _is_a(error, "ProgrammingError"):
            return self._hides_passing_error(error)
        # asyncpg can raise the latter before it has noticed the loss.
        return self._lacks_connection or _is_a(error, "InternalClientError")

    def _hides_passing_error(self, error: BaseException) -> bool:
        """Look behind the error of an ORM's rollback, which a part does not allow."""
        return error.__context__ is not None and self._may_pass_in_database(error.__context__)

    def _may_pass_in_orm(self, error: BaseException) -> bool:
        if getattr(error, "connection_invalidated", False) or _is_a(error, "TimeoutError"):
            return True  # the latter is that of SQLAlchemy's pool
        if _is_a(error, "PendingRollbackError", "TransactionManagementError"):
            return self._databases is not None and self._lacks_connection
        wrapped = getattr(error, "orig", None) or error.__cause__
        return wrapped is not None and self._may_pass(wrapped)


def _may_pass_in_cluster(error: RaftcoordError) -> bool:
    if isinstance(error, TransactionDecided):
        return error.fields.get("reason") != "guard"
    return is_transient(error) or isinstance(error, SessionGone | LimitReached)


def _number_of(error: BaseException) -> int:
    """Return the number of a MySQL driver's error; 0 or less if it has none."""
    number = getattr(error, "errno", None) or next(iter(error.args), None)
    return number if isinstance(number, int) else 0


def _package_of(error: BaseException) -> str:
    return type(error).__module__.partition(".")[0]


def _is_a(error: BaseException, *names: str) -> bool:
    """Compare classes by name, so that no driver is imported."""
    return any(kind.__name__ in names for kind in type(error).__mro__)
