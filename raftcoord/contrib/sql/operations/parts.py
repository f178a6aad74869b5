"""The operations of two-phase commit, which need a blocking connection."""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta
from typing import Any, ClassVar, NamedTuple

import msgspec


class Damaged(Exception):
    """Raised when a part of a committed transaction is neither prepared nor committed.

    The databases are inconsistent. An operator rolled the part back manually, or its database
    failed over to a standby that had not received it, which synchronous replication prevents.
    """


class Unfinished(Exception):
    """Raised when this session cannot finish a prepared part. Its argument is a `Part.outcome`."""


class Server(NamedTuple):
    """One run of a PostgreSQL server with a database on it, at one moment.

    Attributes:
        storage: changes when the database is loaded from a dump or created from a template.
        started: microseconds since 1970 at which the server started.
        time: the moment, in the same unit.
    """

    storage: str
    started: int
    time: int

    def is_same_run(self, other: Server) -> bool:
        """Return whether only the moment differs."""
        return (self.storage, self.started) == (other.storage, other.started)


class Location(NamedTuple):
    """A database's id, and its server. MySQL, and versions before 0.5, record no server."""

    database: str
    server: Server | None


class _Meta(msgspec.Struct):
    """The `meta` of a transaction, with one item per participant in each list."""

    databases: list[str]
    servers: list[Server | None] = []


def meta_of(locations: Sequence[Location]) -> dict[str, Any]:
    """Return the `meta` of a transaction whose participants are at these locations."""
    meta = _Meta([each.database for each in locations], [each.server for each in locations])
    return msgspec.structs.asdict(meta)


def locations_in(record: Mapping[str, Any]) -> dict[str, Location]:
    """Return the location of each participant; none if another program began the transaction."""
    try:
        meta = msgspec.convert(record.get("meta"), _Meta)
    except msgspec.ValidationError:
        return {}
    locations = map(Location, meta.databases, meta.servers or [None] * len(meta.databases))
    return dict(zip(record["participants"], locations, strict=False))


class Branch(ABC):
    """One part, from its first statement to its commit or rollback.

    Attributes:
        gid: its name.
        errors: the errors after which the part is left to recovery.
        log: the logger of its kind of database.
    """

    gid: str
    errors: tuple[type[Exception], ...]
    log: logging.Logger

    @abstractmethod
    def begin(self, deadline: float) -> None:
        """Begin the database's transaction, and limit its waits.

        Args:
            deadline: `time.monotonic()` at the transaction's timeout.
        """

    @abstractmethod
    def prepare(self) -> None:
        """Prepare the transaction with its marker, or raise if it lacks any work of the block."""

    @abstractmethod
    def finish(self, decision: str) -> None:
        """Commit or roll back. Raises `errors` if it cannot now, and Damaged."""

    def abandon(self) -> None:
        """Leave the part to recovery, unless it is finished."""
        return

    @abstractmethod
    def is_timeout(self, error: BaseException) -> bool:
        """Return whether this kind of database has cancelled a statement with this error."""

    @property
    def has_failed(self) -> bool:
        """Whether a statement is known to have failed in this part."""
        return False

    def explain(self, timeout: BaseException) -> str | None:
        """Return the cause of a timeout, if one is found. Afterwards, the part can only abort."""
        return None


class Parts(ABC):
    """The parts in one database. Each has a marker row, which commits with its work."""

    is_held_by_client: ClassVar[bool] = False
    """Whether a prepared part can stay with its client's connection, out of recovery's reach."""

    @abstractmethod
    def check(self) -> None:
        """Create missing tables. Raise Misused, with advice, if the database cannot take part."""

    @abstractmethod
    def locate(self) -> Location:
        """Return where the database is now."""

    @abstractmethod
    def is_own(self, here: Location, part: Location) -> bool:
        """Return whether a part was prepared in this database, or in one that it has replaced."""

    @abstractmethod
    def branch(self, gid: str, *, expires_in: float, wait: float) -> Branch:
        """Return a new part. Raises Malformed if the database does not accept its name.

        Args:
            expires_in: seconds for which the decision may be pending. The marker ages from then on.
            wait: seconds for which the client waits for the decision, once it has prepared.
        """

    @abstractmethod
    def is_taken(self, gid: str) -> bool:
        """Return whether an earlier attempt has left a part of this name."""

    @abstractmethod
    def prepared(self, prefix: str, older_than: timedelta | None = None) -> list[str]:
        """Return the prepared parts in this database with this prefix, oldest first."""

    @abstractmethod
    def commit(self, gid: str) -> None:
        """Make sure that a part has committed durably. Raises Unfinished and Damaged."""

    @abstractmethod
    def roll_back(self, gid: str) -> None:
        """Make sure that a part is rolled back. Raises Unfinished."""

    @abstractmethod
    def committed(self, gids: Collection[str]) -> set[str]:
        """Return which of these parts have committed durably."""

    def stranded(self, gids: Collection[str]) -> set[str]:
        """Return which of these parts hold their rows, although the server does not list them."""
        return set()

    @abstractmethod
    def old_markers(self, prefix: str, age: timedelta, limit: int) -> list[str]:
        """Return the oldest committed parts with this prefix that have at least this age."""

    @abstractmethod
    def delete_markers(self, gids: Collection[str]) -> None:
        """Delete the markers of committed parts."""

    @abstractmethod
    def delete_old_markers(self, prefix: str, age: timedelta, kept: Collection[str]) -> None:
        """Delete old markers with this prefix, except `kept`. A later call may delete more."""
