"""The operations of two-phase commit in PostgreSQL."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet

from raftcoord.client import Misused
from raftcoord.contrib.postgres import branches, copies, keys
from raftcoord.contrib.postgres.preparing import Preparing
from raftcoord.contrib.postgres.schema import BRANCHES
from raftcoord.contrib.postgres.timeouts import INSUFFICIENT_PRIVILEGE, UNDEFINED_TABLE, sqlstate
from raftcoord.contrib.sql.operations.parts import Branch, Location, Parts, Unfinished, taken
from raftcoord.errors import Malformed

MAX_GID_BYTES: Final = 199
"""Longest name of a prepared transaction that PostgreSQL accepts, in bytes."""

_READ_ONLY_TRANSACTION: Final = "25006"
_OUTCOMES: Final = {"55000": "busy", INSUFFICIENT_PRIVILEGE: "forbidden"}
"""The `Part.outcome` for an error of COMMIT PREPARED or ROLLBACK PREPARED."""

_ready: WeakSet[Any] = WeakSet()
"""The connections whose database has passed `check`."""
_ready_for_keys: WeakKeyDictionary[Any, str] = WeakKeyDictionary()
"""For each connection, the `Location.database` whose table of keys it has checked."""


class PostgresParts(Parts):
    """The parts in a PostgreSQL database. Their names are those in `pg_prepared_xacts`."""

    def __init__(self, db: Preparing) -> None:
        self._db = db
        # asyncpg's pool lends each connection in a new proxy, which has no public name for it.
        self._connection = getattr(db.connection, "_con", db.connection)
        self._may_create = False

    async def check(self, *, create: bool = True) -> None:
        """Check the connection and the tables. Without `create`, missing tables raise Misused."""
        self._db.check_idle()
        self._may_create = create
        if self._connection not in _ready:
            await self._set_up(create=create)
            with suppress(TypeError):  # another proxy may allow no weak references
                _ready.add(self._connection)

    async def check_keys(self, location: Location) -> None:
        # A schema that another connection has created again has a new id, and may lack the table.
        with suppress(TypeError):  # as in `check`
            if _ready_for_keys.get(self._connection) == location.database:
                return
        await keys.create_table(self._db)
        with suppress(TypeError):
            _ready_for_keys[self._connection] = location.database

    async def _set_up(self, *, create: bool) -> None:
        query = (
            "select current_database()::text, current_setting('max_prepared_transactions') = '0',"
            " to_regclass('raftcoord.database') is not null"
        )
        # Behind PgBouncer, the name in the connection string may be an alias.
        ((name, is_disabled, has_schema),) = await self._db.run_alone(query)
        if is_disabled:
            text = (
                f"the server of {name} does not allow prepared transactions: set"
                " max_prepared_transactions in its postgresql.conf to the value of max_connections,"
                " and restart it"
            )
            raise Misused(text, reason="max_prepared_transactions")
        if has_schema:
            return
        if not create:
            raise Misused(f"{name} has no table raftcoord.database", reason="setup")
        try:
            async with self._db.alone():
                await self._db.run(BRANCHES)
        except Exception as error:
            if sqlstate(error) == INSUFFICIENT_PRIVILEGE:
                text = (
                    f"{str(error).splitlines()[0]}: let its owner or a superuser execute"
                    f" raftcoord.contrib.postgres.SETUP in {name}"
                )
                raise Misused(text, reason="setup") from error
            if sqlstate(error) == _READ_ONLY_TRANSACTION:
                raise branches.read_only(name) from error
            raise

    async def locate(self) -> Location:
        try:
            return await copies.locate(self._db)
        except Exception as error:
            if sqlstate(error) not in UNDEFINED_TABLE:
                raise
        # The schema was dropped after this connection's checks, for example between two tests.
        with suppress(TypeError):  # as in `check`
            _ready.discard(self._connection)
        await self.check(create=self._may_create)
        return await copies.locate(self._db)

    async def is_own(self, here: Location, part: Location) -> bool:
        return await copies.is_own(self._db, here, part)

    def branch(self, gid: str, *, expires_in: float, wait: float) -> Branch:
        if not _fits(gid):
            participant = gid.split(":", 3)[3]
            text = f"participant name {participant} is too long: {gid} exceeds PostgreSQL's limit"
            raise Malformed(text, field="participant", allowed=f"{MAX_GID_BYTES} bytes in all")
        return branches.Branch(self._db, gid, expires_in)

    async def check_unused(self, gid: str) -> None:
        if gid in await self.prepared(gid):
            raise taken(gid)

    async def prepared(self, prefix: str, older_than: timedelta | None = None) -> list[str]:
        query = (
            "select gid from pg_prepared_xacts where database = current_database()"
            " and starts_with(gid, %s) and (prepared > now() - %s::interval) is not true"
            " order by prepared"
        )
        return [gid for (gid,) in await self._db.run_alone(query, prefix, older_than)]

    async def commit(self, gid: str) -> None:
        with _explain_unfinished():
            await branches.commit(self._db, gid)

    async def roll_back(self, gid: str) -> None:
        with _explain_unfinished():
            await branches.roll_back(self._db, gid)

    async def committed(self, gids: Collection[str]) -> set[str]:
        done = await branches.marked(self._db, filter(_fits, gids))
        if done:
            await branches.await_standbys(self._db)
        return done

    async def old_markers(self, prefix: str, age: timedelta, limit: int) -> list[str]:
        # Not starts_with(): with the C collation, it can lead to a scan of all this prefix's rows.
        query = (
            "select gid from raftcoord.branches where at < now() - %s::interval"
            " and strpos(gid, %s) = 1 order by at limit %s"
        )
        return [gid for (gid,) in await self._db.run_alone(query, age, prefix, limit)]

    async def delete_markers(self, gids: Collection[str]) -> None:
        if gids:
            query = "delete from raftcoord.branches where gid = any(%s)"
            await self._db.run_alone(query, list(gids))


def _fits(gid: str) -> bool:
    return len(gid.encode()) <= MAX_GID_BYTES


@contextmanager
def _explain_unfinished() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if (outcome := _OUTCOMES.get(sqlstate(error) or "")) is None:
            raise
        raise Unfinished(outcome) from error
