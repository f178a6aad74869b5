"""The operations of two-phase commit in PostgreSQL."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Final

from psycopg import errors

from raftcoord.contrib.postgres import branches, copies
from raftcoord.contrib.postgres.databases import make_ready, run_alone
from raftcoord.contrib.postgres.drivers.psycopg3 import Connection
from raftcoord.contrib.sql.operations.parts import Branch, Location, Parts, Unfinished
from raftcoord.errors import Malformed

MAX_GID_BYTES: Final = 199
"""Longest name of a prepared transaction that PostgreSQL accepts, in bytes."""

# Not starts_with(): with the C collation, it can lead to a scan of all this cluster's markers.
_OLD_MARKERS: Final = (
    "from raftcoord.branches where at < now() - %s::interval and strpos(gid, %s) = 1"
)


class PostgresParts(Parts):
    """The parts in a PostgreSQL database. Their names are those in `pg_prepared_xacts`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def check(self) -> None:
        make_ready(self._connection)

    def locate(self) -> Location:
        return copies.locate(self._connection)

    def is_own(self, here: Location, part: Location) -> bool:
        return copies.is_own(self._connection, here, part)

    def branch(self, gid: str, *, expires_in: float, wait: float) -> Branch:
        if not _fits(gid):
            participant = gid.split(":", 3)[3]
            text = f"participant name {participant} is too long: {gid} exceeds PostgreSQL's limit"
            raise Malformed(text, field="participant", allowed=f"{MAX_GID_BYTES} bytes in all")
        return branches.Branch(self._connection, gid, expires_in)

    def is_taken(self, gid: str) -> bool:
        return gid in self.prepared(gid)

    def prepared(self, prefix: str, older_than: timedelta | None = None) -> list[str]:
        return branches.prepared(self._connection, prefix, older_than)

    def commit(self, gid: str) -> None:
        with _explain_unfinished():
            branches.commit(self._connection, gid)

    def roll_back(self, gid: str) -> None:
        with _explain_unfinished():
            branches.roll_back(self._connection, gid)

    def committed(self, gids: Collection[str]) -> set[str]:
        done = branches.marked(self._connection, filter(_fits, gids))
        if done:
            branches.await_standbys(self._connection)
        return done

    def old_markers(self, prefix: str, age: timedelta, limit: int) -> list[str]:
        query = f"select gid {_OLD_MARKERS} order by at limit %s"
        return [gid for (gid,) in run_alone(self._connection, query, age, prefix, limit)]

    def delete_markers(self, gids: Collection[str]) -> None:
        if gids:
            query = "delete from raftcoord.branches where gid = any(%s)"
            run_alone(self._connection, query, list(gids))

    def delete_old_markers(self, prefix: str, age: timedelta, kept: Collection[str]) -> None:
        query = f"delete {_OLD_MARKERS} and gid <> all(%s)"
        run_alone(self._connection, query, age, prefix, list(filter(_fits, kept)))


def _fits(gid: str) -> bool:
    return len(gid.encode()) <= MAX_GID_BYTES


@contextmanager
def _explain_unfinished() -> Iterator[None]:
    try:
        yield
    except errors.ObjectNotInPrerequisiteState as error:
        raise Unfinished("busy") from error
    except errors.InsufficientPrivilege as error:
        raise Unfinished("forbidden") from error
