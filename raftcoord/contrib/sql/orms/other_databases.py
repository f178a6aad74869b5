"""The databases of a SQLAlchemy session that take no part in the library's transaction.

If a block catches an error of such a database, its work there may be gone: PostgreSQL aborts the
transaction, and after a deadlock MySQL rolls it back and begins another. The rest must then abort.

Only the release of an earlier savepoint reveals both cases. The session's own savepoint must last
until the outcome is known, so each of these connections gets a second one.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any


class OtherDatabases:
    """The other databases that join a session's savepoint until `close`.

    Args:
        takes_part: returns whether a `Connection` belongs to the library's transaction.
    """

    def __init__(self, savepoint: Any, takes_part: Callable[[Any], bool]) -> None:
        self._savepoint = savepoint
        self._takes_part = takes_part
        self._name = f"raftcoord_{id(self)}"
        self._connections: list[Any] = []
        import_module("sqlalchemy.event").listen(savepoint.session, "after_begin", self._join)

    def _join(self, session: Any, transaction: Any, connection: Any) -> None:
        if transaction is self._savepoint and not self._takes_part(connection):
            connection.dialect.do_savepoint(connection, self._name)
            self._connections.append(connection)

    def check(self) -> None:
        """Raise SQLAlchemy's error if one of these databases has lost the block's work."""
        for connection in self._connections:
            connection.dialect.do_release_savepoint(connection, self._name)

    def close(self) -> None:
        """Stop listening to the session."""
        import_module("sqlalchemy.event").remove(self._savepoint.session, "after_begin", self._join)
