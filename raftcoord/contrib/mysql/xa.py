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
from contextlib import AsyncExitStack, suppress
from datetime import timedelta
from typing import Final

from raftcoord.client import Misused
from raftcoord.contrib.mysql import codes
from raftcoord.contrib.mysql.codes import code_of
from raftcoord.contrib.mysql.handover import Handover, held
from raftcoord.contrib.mysql.servers import IDLE_TIMEOUTS
from raftcoord.contrib.mysql.sessions import MySql, log
from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.identity import PREFIX
from raftcoord.contrib.sql.operations.driver import BLOCK, Rows, unusable
from raftcoord.contrib.sql.operations.parts import (
    Branch,
    Damaged,
    KeyRow,
    Location,
    Parts,
    Receipt,
    Unfinished,
    taken,
)
from raftcoord.contrib.sql.operations.portable_records import PortableRecords

GRACE: Final = 5.0
"""Seconds after the client's wait for the decision at which the server disconnects the client."""
MIN_AGE: Final = timedelta(seconds=1)
"""Age at which a prepared part may be abandoned. A live one lasts for milliseconds."""
_MARKERS_PER_STATEMENT: Final = 500
_KEY_ROW: Final = "where id = %s and participant = 'key'"


def xid_of(gid: str) -> str:
    """Return a part's name in XA RECOVER. It has the transaction's id, and fits in 64 bytes."""
    return f"{PREFIX}{gid.split(':')[2]}:{hashlib.sha256(gid.encode()).hexdigest()[:32]}"


class XaParts(Parts):
    """The parts in one database of a server."""

    def __init__(self, db: MySql) -> None:
        self._db = db
        self._handover = Handover(db, self._listed)

    async def check(self) -> None:
        await self._db.check_idle()
        with self._db.explaining():
            await self._db.create_missing(["raftcoord_branches", "raftcoord_database"])

    async def is_used(self) -> bool:
        """Return whether the database has taken part in a transaction."""
        for table in "raftcoord_database", "raftcoord_branches":
            if await self._read_uncommitted(f"select 1 from {table} limit 1"):
                return True
        return False

    async def locate(self) -> Location:
        db = self._db
        while True:
            try:
                with db.explaining():
                    async with db.keeping_level():
                        rows = await db.run("select id from raftcoord_database")
                    if rows:
                        return Location(f"{db.settings.database}/{rows[0][0][:8]}", None)
                    async with db.keeping_level():
                        await self._count_flush()
            except Exception as error:
                # At the level SERIALIZABLE, MariaDB rejects a read that meets another's `_flush`.
                if code_of(error) != codes.RECORD_CHANGED:
                    raise

    async def _flush(self) -> None:
        """Make all visible commits durable, by a later one."""
        async with self._db.writing():
            await self._count_flush()

    async def _count_flush(self) -> None:
        """Change the database's row. The first call gives the database its id."""
        row = "raftcoord_database (one, id, flushes) values (1, %s, 0)"
        await self._db.upsert(row, "one", "flushes = flushes + 1", str(uuid.uuid4()))

    async def is_own(self, here: Location, part: Location) -> bool:
        return part.database == here.database

    def branch(self, gid: str, *, expires_in: float, wait: float) -> Branch:
        return XaBranch(self._db, self, gid, expires_in=expires_in, wait=wait)

    async def is_held(self, gid: str) -> bool:
        return not await self._handover.is_complete(xid_of(gid))

    async def prepared(self, prefix: str, older_than: timedelta | None = None) -> list[str]:
        markers = await self._markers(await self._listed(), is_committed=False)
        return [
            gid
            for gid, age in sorted(markers, key=lambda marker: -marker[1])
            if gid.startswith(prefix) and (older_than is None or age >= older_than.total_seconds())
        ]

    async def _listed(self) -> set[str]:
        """Return the xids of this library's prepared parts on the whole server."""
        # MySQL sends the xids as text, which the drivers cannot decode if another program's is
        # binary. MariaDB sends bytes.
        is_hex = self._db.release.product == "MySQL"
        query = "xa recover convert xid" if is_hex else "xa recover"
        rows = await self._db.attempt([codes.XA_FAILED, *codes.DENIED], query)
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

    async def _read_uncommitted(self, query: str, *values: str) -> Rows:
        with self._db.explaining():
            async with self._db.alone(writes=False, level="read uncommitted"):
                return await self._db.attempt([codes.NO_TABLE], query, *values) or []

    async def _markers(self, xids: Collection[str], *, is_committed: bool) -> Rows:
        """Return the name and the age in seconds of each part that has a marker."""
        read = self._db.read if is_committed else self._read_uncommitted
        query = f"select gid, {self._db.now} - began from raftcoord_branches where xid in"
        xids = list(xids)
        rows: Rows = []
        for start in range(0, len(xids), _MARKERS_PER_STATEMENT):
            batch = xids[start : start + _MARKERS_PER_STATEMENT]
            rows += await read(f"{query} ({', '.join(['%s'] * len(batch))})", *batch)
        return rows

    async def _marked(self, gids: Iterable[str], *, is_committed: bool) -> set[str]:
        markers = await self._markers(list(map(xid_of, gids)), is_committed=is_committed)
        return {gid for gid, _ in markers}

    async def _pending(self, gids: Iterable[str]) -> set[str]:
        """Return the parts whose marker is not committed."""
        begun = await self._marked(gids, is_committed=False)
        return begun - await self._marked(begun, is_committed=True)

    async def stranded(self, gids: Collection[str]) -> set[str]:
        pending = await self._pending(gids)
        listed = await self._listed() if pending else set()
        # Once more: a part that was finished meanwhile is not listed either.
        return await self._pending(gid for gid in pending if xid_of(gid) not in listed)

    async def commit(self, gid: str) -> None:
        await self._end("commit", gid)
        await self.confirm_commit(gid)
        await self._flush()  # another session may have committed it, and be waiting for its disk

    async def roll_back(self, gid: str) -> None:
        await self._end("rollback", gid)
        await self._confirm_end(gid)

    async def _end(self, verb: str, gid: str) -> None:
        # MariaDB finishes the part of another connection only in autocommit mode.
        async with self._db.changed(autocommit=1):
            if not await self.is_held(gid):
                await end(self._db, verb, gid)

    async def confirm_commit(self, gid: str) -> None:
        """Raise Unfinished or Damaged unless a part's marker is committed."""
        if await self._marked([gid], is_committed=True):
            return
        await self._confirm_end(gid)
        if not await self._marked([gid], is_committed=True):
            text = (
                f"{gid} was decided to commit, but is neither prepared nor committed in"
                f" {self._db.settings.database}: it was rolled back by hand, or lost in a failover"
                " of the database"
            )
            raise Damaged(text)

    async def _confirm_end(self, gid: str) -> None:
        """Raise Unfinished if a part still exists."""
        if await self._pending([gid]):
            raise Unfinished("stranded" if await self.stranded([gid]) else "busy")

    async def committed(self, gids: Collection[str]) -> set[str]:
        done = await self._marked(gids, is_committed=True)
        if done:
            await self._flush()
        return done

    async def old_markers(self, prefix: str, age: timedelta, limit: int) -> list[str]:
        rows = await self._db.read(
            f"select gid from raftcoord_branches where at < {self._db.now} - %s"
            " and left(gid, %s) = %s order by at limit %s",
            *(age.total_seconds(), len(prefix.encode()), prefix, limit),
        )
        return [gid for (gid,) in rows]

    async def delete_markers(self, gids: Collection[str]) -> None:
        if gids:
            async with self._db.writing():
                for xid in sorted(map(xid_of, gids)):  # two recoveries must not deadlock
                    await self._db.run("delete from raftcoord_branches where xid = %s", xid)


async def end(db: MySql, verb: str, gid: str) -> bool:
    """Execute XA COMMIT or XA ROLLBACK, and return whether the server has reported success."""
    gone = codes.UNKNOWN_XID, *codes.XA_ROLLED_BACK
    has_ended = await db.attempt(gone, f"xa {verb} %s", xid_of(gid)) is not None
    if verb == "rollback":
        await db.warn_of_kept_changes()
    return has_ended


class XaBranch(Branch):
    """One part on its client's connection. The arguments are those of `Parts.branch`."""

    log = log

    def __init__(
        self, db: MySql, parts: XaParts, gid: str, *, expires_in: float, wait: float
    ) -> None:
        self.gid = gid
        self._xid = xid_of(gid)
        self._db = db
        self._parts = parts
        self._expires_in = expires_in
        self._wait = wait
        self._deadline = 0.0
        self._settings = AsyncExitStack()
        self._state = "new"
        """Then "active"; "prepared" from the moment at which it may be; and "finished"."""

    async def begin(self, deadline: float) -> None:
        db = self._db
        self._deadline = deadline
        await db.check_idle()  # an earlier participant may have the same connection
        await self._settings.enter_async_context(db.changed(autocommit=0))
        await self._settings.enter_async_context(db.lock_waits_limited(deadline - time.monotonic()))
        await self._settings.enter_async_context(held(db, self._xid))
        self._settings.push_async_callback(db.restore_database)
        await self._start()
        self._state = "active"
        with db.explaining():
            await db.run(
                "insert into raftcoord_branches (xid, gid, began, at)"
                f" values (%s, %s, {db.now}, {db.now} + %s)",
                *(self._xid, self.gid, self._expires_in),
            )
        await db.run(BLOCK)

    async def _start(self) -> None:
        try:
            await self._db.run("xa start %s", self._xid)
        except Exception as error:
            if code_of(error) == codes.DUPLICATE_XID:
                raise taken(self.gid) from error
            if code_of(error) == codes.NOT_SUPPORTED:
                text = f"{error}: this server cannot prepare a part, so use a saga"
                raise Misused(text, reason="cannot-prepare") from error
            raise

    async def claim_key(self, row: KeyRow) -> Receipt | None:
        db = self._db
        with db.explaining():
            await db.upsert(
                "raftcoord_steps (id, participant, cluster, transaction_id, state, result,"
                f" unfinished, at) values (%s, 'key', %s, %s, 'done', %s, 0, {db.now})",
                "id, participant",
                "unfinished = 1",  # it tells a duplicate, which always rolls back
                *row,
            )
            ((is_duplicate, transaction, content, age),) = await db.run(
                f"select unfinished, transaction_id, result, {db.now} - at from raftcoord_steps"
                f" {_KEY_ROW} for update",
                row.id,
            )
        return Receipt(transaction, content, timedelta(seconds=age)) if is_duplicate else None

    async def prepare(self) -> None:
        db = self._db
        if not await db.has_savepoint(f"release {BLOCK}"):
            raise unusable("ended")
        if (row := self.changed_key) is not None:
            await db.restore_database()
            await db.run(f"update raftcoord_steps set result = %s {_KEY_ROW}", row.content, row.id)
        wait = max(min(self._wait, self._deadline - time.monotonic()), 0)
        await self._settings.enter_async_context(db.limited(wait + GRACE, *IDLE_TIMEOUTS))
        await db.run("xa end %s", self._xid)
        self._state = "prepared"
        await db.run("xa prepare %s", self._xid)

    async def finish(self, decision: str) -> None:
        if self._state == "prepared":
            await self._finish_prepared(decision)
        elif self._state == "active":
            with suppress(Exception):  # it fails after a deadlock
                await self._db.run("xa end %s", self._xid)
            with suppress(Exception):  # `abandon` then disconnects, which rolls back too
                await end(self._db, "rollback", self.gid)
                self._state = "finished"

    async def _finish_prepared(self, decision: str) -> None:
        has_ended = await end(self._db, "commit" if decision == "commit" else "rollback", self.gid)
        self._state = "finished"
        await self._settings.aclose()
        if decision == "commit" and has_ended:
            await self._parts.confirm_commit(self.gid)
        elif decision == "commit":  # MySQL lets a recovery finish the part of a live client
            await self._parts.commit(self.gid)

    async def abandon(self) -> None:
        if self._state in ("active", "prepared"):
            self._state = "finished"
            await self._db.abandon()
        await self._settings.aclose()

    def is_timeout(self, error: BaseException) -> bool:
        return code_of(error) in codes.TIMEOUTS

    async def explain(self, timeout: BaseException) -> str | None:
        """Name the oldest prepared part in the database. The server does not tell its locks."""
        with suppress(Exception):
            await self.finish("abort")
            for gid in (await self._parts.prepared(PREFIX, MIN_AGE))[:1]:
                return (
                    "Run `raftcoord tx recover` if the client of a prepared part has died:"
                    f" {gid} holds locks in {self._db.settings.database}"
                )
        return None


class MySqlRecords(PortableRecords):
    """The library's rows in a database that can also have prepared parts."""

    _db: MySql

    def check(self) -> Parts | None:
        super().check()
        parts = XaParts(self._db)
        # XA RECOVER needs a privilege, which a program with only steps or an outbox can do without.
        return parts if complete(parts.is_used()) else None
