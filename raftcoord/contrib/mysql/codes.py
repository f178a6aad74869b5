"""The error numbers of MySQL and MariaDB."""

from typing import Final

RECORD_CHANGED: Final = 1020
"""MariaDB with `innodb_snapshot_isolation`: a row to lock is newer than the snapshot."""
DENIED: Final = (1044, 1142, 1143, 1227)
NO_TABLE: Final = 1146
NOT_ROLLED_BACK: Final = 1196
"""A warning: a table without transactions, such as one of MyISAM, has kept its changes."""
TIMEOUTS: Final = (1205, 1969, 3024)
"""A lock timeout, MariaDB's `max_statement_time`, and MySQL's `max_execution_time`."""
DEADLOCK: Final = 1213
NOT_SUPPORTED: Final = 1235
NO_SAVEPOINT: Final = 1305
UNKNOWN_XID: Final = 1397
XA_STATE: Final = 1399
"""The statement is not allowed in the present state of a two-phase transaction."""
XA_FAILED: Final = 1401
DUPLICATE_XID: Final = 1440
XA_ROLLED_BACK: Final = (1402, 1613, 1614)
IN_TRANSACTION: Final = 1568
CONNECTION_LOST: Final = (1927, 2006, 2013, 2055, 4031)


def code_of(error: BaseException) -> int | None:
    """Return the number of a driver's error, also inside SQLAlchemy's or Django's."""
    error = getattr(error, "orig", None) or error
    number = getattr(error, "errno", None) or next(iter(error.args), None)
    return number if isinstance(number, int) else None
