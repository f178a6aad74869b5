"""The operations of two-phase commit.

They are coroutines even for a blocking connection; see `raftcoord.contrib.sql.blocking`.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta
from typing import Any, NamedTuple

import msgspec

from raftcoord.client import Misused


class Damaged(Exception):
    """Raised when a part of a committed transaction is neither prepared nor committed.

    The databases are inconsistent. An operator rolled the part back manually, or its database
    failed over to a standby that had not received it, which synchronous replication prevents.
    """


class Unfinished(Exception):
    """Raised when this session cannot finish a prepared part. Its argument is a `Part.outcome`."""


def taken(gid: str) -> Misused:
    """Return the error for a part that an earlier attempt has begun."""
    text = f"{gid} is prepared already, or begun, by an earlier attempt: `recover` finishes it"
    return Misused(text, reason="prepared")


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

    def is_same(self, other: Location) -> bool:
        """Return whether two connections that are open now lead to the same database."""
        if self.server is None or other.server is None:
            return self == other
        return self.database == other.database and self.server.is_same_run(other.server)


class KeyRow(NamedTuple):
    """The row of a transaction's key in the table of steps. Its `content` is JSON."""

    id: str
    cluster: str
    transaction: int
    content: str


class Receipt(NamedTuple):
    """A `KeyRow` that an earlier transaction has committed."""

    transaction: int
    content: str
    age: timedelta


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
        log: the logger of its kind of database.
        changed_key: if set, `prepare` writes it over the row of `claim_key`.
    """

    gid: str
    log: logging.Logger
    changed_key: KeyRow | None = None

    @abstractmethod
    async def begin(self, deadline: float) -> None:
        """Begin the database's transaction, and limit its waits.

        Args:
            deadline: `time.monotonic()` at the transaction's timeout.
        """

    @abstractmethod
    async def claim_key(self, row: KeyRow) -> Receipt | None:
        """Insert a key's row, or return the committed one. Wait for one that is not committed."""

    @abstractmethod
    async def prepare(self) -> None:
        """Prepare the transaction with its marker, or raise if it lacks any work of the block."""

    @abstractmethod
    async def finish(self, decision: str) -> None:
        """Commit or roll back. Raises Damaged; after any other error, recovery does it."""

    @abstractmethod
    async def abandon(self) -> None:
        """Leave an unfinished part to recovery, and the connection either as it was or closed."""

    @abstractmethod
    def is_timeout(self, error: BaseException) -> bool:
        """Return whether this kind of database has cancelled a statement with this error."""

    @property
    def has_failed(self) -> bool:
        """Whether a statement is known to have failed in this part."""
        return False

    @abstractmethod
    async def explain(self, timeout: BaseException) -> str | None:
        """Return the cause of a timeout, if one is found. Afterwards, the part can only abort."""


class Parts(ABC):
    """The parts in one database. Each has a marker row, which commits with its work."""

    @abstractmethod
    async def check(self) -> None:
        """Create missing tables. Raise Misused, with advice, if the database cannot take part."""

    async def check_keys(self, location: Location) -> None:
        """Create the table for keys, unless `check` does."""
        return

    @abstractmethod
    async def locate(self) -> Location:
        """Return where the database is now."""

    @abstractmethod
    async def is_own(self, here: Location, part: Location) -> bool:
        """Return whether a part was prepared in this database, or in one that it has replaced."""

    @abstractmethod
    def branch(self, gid: str, *, expires_in: float, wait: float) -> Branch:
        """Return a new part. Raises Malformed if the database does not accept its name.

        Args:
            expires_in: seconds for which the decision may be pending. The marker ages from then on.
            wait: seconds for which the client waits for the decision, once it has prepared.
        """

    async def check_unused(self, gid: str) -> None:
        """Raise `taken` if an earlier attempt has left this part, unless `Branch.begin` does."""
        return

    async def is_held(self, gid: str) -> bool:
        """Return whether a prepared part is still with its client, out of recovery's reach."""
        return False

    @abstractmethod
    async def prepared(self, prefix: str, older_than: timedelta | None = None) -> list[str]:
        """Return the prepared parts in this database with this prefix, oldest first."""

    @abstractmethod
    async def commit(self, gid: str) -> None:
        """Make sure that a part has committed durably. Raises Unfinished and Damaged."""

    @abstractmethod
    async def roll_back(self, gid: str) -> None:
        """Make sure that a part is rolled back. Raises Unfinished."""

    @abstractmethod
    async def committed(self, gids: Collection[str]) -> set[str]:
        """Return which of these parts have committed durably."""

    async def stranded(self, gids: Collection[str]) -> set[str]:
        """Return which of these parts hold their rows, although the server does not list them."""
        return set()

    @abstractmethod
    async def old_markers(self, prefix: str, age: timedelta, limit: int) -> list[str]:
        """Return the oldest committed parts with this prefix that have at least this age."""

    @abstractmethod
    async def delete_markers(self, gids: Collection[str]) -> None:
        """Delete the markers of committed parts."""
