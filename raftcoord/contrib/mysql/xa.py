"""Two-phase commit in MySQL and MariaDB, by XA.

The server's responses are not enough to finish a part safely:

- XA RECOVER lists the xids of the whole server, without their database or age.
- "Unknown XID" means committed, rolled back, or, on MariaDB, still held by an open connection.
- After a pool has reset such a connection, XA COMMIT succeeds but commits nothing. The part is
  *stranded*: it keeps its locks, and is listed again only after a restart of the server.

So each part inserts a marker row, with its xid and its whole name. An uncommitted read of the
markers shows which of the listed xids are this database's. A committed read shows which parts have
committed, and nothing else counts as proof.

A client that cannot finish its part disconnects. For a frozen client, `wait_timeout` does that.
`handover` keeps recovery away from the part until its session has ended.
"""

from __future__ import annotations

import hashlib
import time
import uuid
from collections.abc import Collection, Iterable
from contextlib import ExitStack, suppress
from datetime import timedelta
from typing import Final

from raftcoord.client import Misused
from raftcoord.contrib.mysql import codes
from raftcoord.contrib.mysql.codes import code_of
from raftcoord.contrib.mysql.handover import Handover, held
from raftcoord.contrib.mysql.sessions import MySql, log
from raftcoord.contrib.sql.blocking import complete, entered
from raftcoord.contrib.sql.identity import PREFIX
from raftcoord.contrib.sql.operations.driver import Rows, unusable
from raftcoord.contrib.sql.operations.parts import Branch, Damaged, Location, Parts, Unfinished
from raftcoord.contrib.sql.operations.portable import BLOCK
from raftcoord.contrib.sql.operations.portable_records import PortableRecords, Tables

GRACE: Final = 5.0
"""Seconds after the client's wait for the decision at which the server disconnects the client."""
MIN_AGE: Final = timedelta(seconds=1)
"""Age at which a prepared part may be abandoned. A live one lasts for milliseconds."""
MARKERS_PER_RUN: Final = 10_000
_MARKERS_PER_STATEMENT: Final = 500


def xid_of(gid: str) -> str:
    """Return a part's name in XA RECOVER. It has the transaction's id, and fits in 64 bytes."""
    return f"{PREFIX}{gid.split(':')[2]}:{hashlib.sha256(gid.encode()).hexdigest()[:32]}"


class XaParts(Tables, Parts):
    """The parts in one database of a server.

    Args:
        error: base class of the driver's errors.
    """

    is_held_by_client = True
    _db: MySql

    def __init__(self, db: MySql, error: type[Exception]) -> None:
        super().__init__(db)
        self._error = error
        self._handover = Handover(db, self._listed)

    def check(self) -> None:
        complete(self._db.check_idle())
        with self._db.explaining():
            complete(self._db.create_missing(["raftcoord_branches", "raftcoord_database"]))

    def is_used(self) -> bool:
        """Return whether the database has taken part in a transaction."""
        tables = "raftcoord_database", "raftcoord_branches"
        return any(self._read_uncommitted(f"select 1 from {table} limit 1") for table in tables)

    def locate(self) -> Location:
        query = "select id from raftcoord_database"
        if not (rows := self._read(query)):
            self._flush()
            rows = self._read(query)
        return Location(f"{self._db.settings.database}/{rows[0][0][:8]}", None)

    def _flush(self) -> None:
        """Make all visible commits durable, by a later one. It also gives the database its id."""
        row = "raftcoord_database (one, id, flushes) values (1, %s, 0)"
        with self._db.explaining(), entered(self._db.changed(autocommit=1)):
            complete(self._db.upsert(row, "one", "flushes = flushes + 1", str(uuid.uuid4())))

    def is_own(self, here: Location, part: Location) -> bool:
        return part.database == here.database

    def branch(self, gid: str, *, expires_in: float, wait: float) -> Branch:
        return XaBranch(self._db, self, gid, self._error, expires_in=expires_in, wait=wait)

    def is_taken(self, gid: str) -> bool:
        return bool(self._pending([gid]))

    def prepared(self, prefix: str, older_than: timedelta | None = None) -> list[str]:
        markers = self._markers(self._listed(), is_committed=False)
        return [
            gid
            for gid, age in sorted(markers, key=lambda marker: -marker[1])
            if gid.startswith(prefix) and (older_than is None or age >= older_than.total_seconds())
        ]

    def _listed(self) -> set[str]:
        """Return the xids of this library's prepared parts on the whole server."""
        # MySQL sends the xids as text, which the drivers cannot decode if another program's is
        # binary. MariaDB sends bytes.
        is_hex = self._db.release.product == "MySQL"
        query = "xa recover convert xid" if is_hex else "xa recover"
        rows = complete(self._db.attempt([codes.XA_FAILED, *codes.DENIED], query))
        if rows is None:
            text = (
                "this user may not list prepared parts: let an administrator execute"
                " GRANT XA_RECOVER_ADMIN ON *.* TO the user, and connect again"
            )
            raise Misused(text, reason="setup")
        xids = [row[3] for row in rows]
        if is_hex:
            xids = [bytes.fromhex(xid[2:]).decode(errors="replace") for xid in xids]
        return {xid for xid in xids if xid.startswith(PREFIX)}

    def _read_uncommitted(self, query: str, *values: str) -> Rows:
        with self._db.explaining():
            with entered(self._db.alone(writes=False, level="read uncommitted")):
                return complete(self._db.attempt([codes.NO_TABLE], query, *values)) or []

    def _markers(self, xids: Iterable[str], *, is_committed: bool) -> Rows:
        """Return the name and the age in seconds of each part that has a marker."""
        read, xids, rows = self._read if is_committed else self._read_uncommitted, list(xids), []
        query = f"select gid, {self._db.now} - began from raftcoord_branches where xid in"
        for start in range(0, len(xids), _MARKERS_PER_STATEMENT):
            batch = xids[start : start + _MARKERS_PER_STATEMENT]
            rows += read(f"{query} ({', '.join(['%s'] * len(batch))})", *batch)
        return rows

    def _marked(self, gids: Iterable[str], *, is_committed: bool) -> set[str]:
        return {gid for gid, _ in self._markers(map(xid_of, gids), is_committed=is_committed)}

    def _pending(self, gids: Iterable[str]) -> set[str]:
        """Return the parts whose marker is not committed."""
        begun = self._marked(gids, is_committed=False)
        return begun - self._marked(begun, is_committed=True)

    def stranded(self, gids: Collection[str]) -> set[str]:
        pending = self._pending(gids)
        listed = self._listed() if pending else set()
        # Once more: a part that was finished meanwhile is not listed either.
        return self._pending(gid for gid in pending if xid_of(gid) not in listed)

    def commit(self, gid: str) -> None:
        self._end("commit", gid)
        self.confirm_commit(gid)
        self._flush()  # another session may have committed it, and be waiting for its disk

    def roll_back(self, gid: str) -> None:
        self._end("rollback", gid)
        self.confirm_end(gid)

    def _end(self, verb: str, gid: str) -> None:
        # MariaDB finishes the part of another connection only in autocommit mode.
        with entered(self._db.changed(autocommit=1)):
            if self._handover.is_complete(xid_of(gid)):
                end(self._db, verb, gid)

    def confirm_commit(self, gid: str) -> None:
        """Raise Unfinished or Damaged unless a part's marker is committed."""
        if self._marked([gid], is_committed=True):
            return
        self.confirm_end(gid)
        if not self._marked([gid], is_committed=True):
            text = (
                f"{gid} was decided to commit, but is neither prepared nor committed in"
                f" {self._db.settings.database}: it was rolled back by hand, or lost in a failover"
                " of the database"
            )
            raise Damaged(text)

    def confirm_end(self, gid: str) -> None:
        """Raise Unfinished if a part still exists."""
        if self._pending([gid]):
            raise Unfinished("stranded" if self.stranded([gid]) else "busy")

    def committed(self, gids: Collection[str]) -> set[str]:
        done = self._marked(gids, is_committed=True)
        if done:
            self._flush()
        return done

    def old_markers(self, prefix: str, age: timedelta, limit: int) -> list[str]:
        rows = self._read(
            f"select gid from raftcoord_branches where at < {self._db.now} - %s"
            " and left(gid, %s) = %s order by at limit %s",
            *(age.total_seconds(), len(prefix.encode()), prefix, limit),
        )
        return [gid for (gid,) in rows]

    def delete_markers(self, gids: Collection[str]) -> None:
        if gids:
            with self._writing():
                for xid in sorted(map(xid_of, gids)):  # two recoveries must not deadlock
                    self._run("delete from raftcoord_branches where xid = %s", xid)

    def delete_old_markers(self, prefix: str, age: timedelta, kept: Collection[str]) -> None:
        old = self.old_markers(prefix, age, MARKERS_PER_RUN)
        self.delete_markers([gid for gid in old if gid not in kept])


def end(db: MySql, verb: str, gid: str) -> bool:
    """Execute XA COMMIT or XA ROLLBACK, and return whether the server has reported success."""
    gone = codes.UNKNOWN_XID, *codes.XA_ROLLED_BACK
    has_ended = complete(db.attempt(gone, f"xa {verb} %s", xid_of(gid))) is not None
    if verb == "rollback":
        complete(db.warn_of_kept_changes())
    return has_ended


class XaBranch(Branch):
    """One part on its client's connection. The arguments are those of `Parts.branch`."""

    log = log

    def __init__(
        self,
        db: MySql,
        parts: XaParts,
        gid: str,
        error: type[Exception],
        *,
        expires_in: float,
        wait: float,
    ) -> None:
        self.gid = gid
        self.errors = error, Misused, Unfinished
        self._db = db
        self._parts = parts
        self._expires_in = expires_in
        self._wait = wait
        self._deadline = 0.0
        self._settings = ExitStack()
        self._state = "new"
        """Then "active"; "prepared" from the moment at which it may be; and "finished"."""

    def _run(self, query: str, *values: str | float) -> None:
        complete(self._db.run(query, *values))

    def begin(self, deadline: float) -> None:
        db, self._deadline = self._db, deadline
        complete(db.check_idle())  # an earlier participant may have the same connection
        self._settings.enter_context(entered(db.changed(autocommit=0)))
        self._settings.enter_context(entered(db.lock_waits_limited(deadline - time.monotonic())))
        self._settings.enter_context(held(db, xid_of(self.gid)))
        self._settings.callback(lambda: complete(db.restore_database()))
        self._start()
        self._state = "active"
        with db.explaining():
            self._run(
                "insert into raftcoord_branches (xid, gid, began, at)"
                f" values (%s, %s, {db.now}, {db.now} + %s)",
                *(xid_of(self.gid), self.gid, self._expires_in),
            )
        self._run(BLOCK)

    def _start(self) -> None:
        try:
            self._run("xa start %s", xid_of(self.gid))
        except self.errors as error:
            if code_of(error) == codes.DUPLICATE_XID:
                text = f"{self.gid} was begun already, by an earlier attempt"
                raise Misused(text, reason="prepared") from error
            if code_of(error) == codes.NOT_SUPPORTED:
                text = f"{error}: this server cannot prepare a part, so use a saga"
                raise Misused(text, reason="cannot-prepare") from error
            raise

    def prepare(self) -> None:
        if not complete(self._db.has_savepoint(f"release {BLOCK}")):
            raise unusable("ended")
        wait = max(min(self._wait, self._deadline - time.monotonic()), 0)
        self._settings.enter_context(entered(self._db.limited(wait + GRACE, "wait_timeout")))
        self._run("xa end %s", xid_of(self.gid))
        self._state = "prepared"
        self._run("xa prepare %s", xid_of(self.gid))

    def finish(self, decision: str) -> None:
        if self._state == "prepared":
            self._finish_prepared(decision)
        elif self._state == "active":
            with suppress(*self.errors):  # it fails after a deadlock
                self._run("xa end %s", xid_of(self.gid))
            with suppress(*self.errors):  # `abandon` then disconnects, which rolls back too
                end(self._db, "rollback", self.gid)
                self._state = "finished"

    def _finish_prepared(self, decision: str) -> None:
        has_ended = end(self._db, "commit" if decision == "commit" else "rollback", self.gid)
        self._state = "finished"
        self._settings.close()
        if decision == "commit" and has_ended:
            self._parts.confirm_commit(self.gid)
        elif decision == "commit":  # MySQL lets a recovery finish the part of a live client
            self._parts.commit(self.gid)

    def abandon(self) -> None:
        if self._state in ("active", "prepared"):
            complete(self._db.abandon())
        self._settings.close()

    def is_timeout(self, error: BaseException) -> bool:
        return code_of(error) in codes.TIMEOUTS

    def explain(self, timeout: BaseException) -> str | None:
        """Name the oldest prepared part in the database. The server does not tell its locks."""
        with suppress(*self.errors):
            self.finish("abort")
            for gid in self._parts.prepared(PREFIX, MIN_AGE)[:1]:
                return (
                    "Run `raftcoord tx recover` if the client of a prepared part has died:"
                    f" {gid} holds locks in {self._db.settings.database}"
                )
        return None


class MySqlRecords(PortableRecords):
    """The library's rows in a database that can also have prepared parts."""

    def __init__(self, db: MySql, error: type[Exception]) -> None:
        super().__init__(db)
        self._parts = XaParts(db, error)

    def check(self) -> Parts | None:
        super().check()
        # XA RECOVER needs a privilege, which a program with only steps or an outbox can do without.
        return self._parts if self._parts.is_used() else None
