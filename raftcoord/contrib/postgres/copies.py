"""Tells a database's own parts from those of its copies, so that recovery can report a lost one.

A transaction's `meta` has the id of each part's database. A copy inherits that id, and nothing in
the copy says whether it replaces its source, like a promoted standby or a restored dump, or runs
beside it as another shard. A new id for every copy would hide the parts that a failover has lost.
PostgreSQL's own identifiers do not help either: to the server, a base backup is a restart.

So each database lists the servers that it has run on, with the time at which it arrived there, and
`meta` also has each part's server and time. A part is the database's own if the database was on
that server at that time. A replacement was, as it arrives on its new server only later. A shard
was already running elsewhere. The list is kept in `raftcoord.branches`, which every role may write.

Two cases cannot be decided from within one database:

- A part that was unfinished when the copy arrived counts for both the source and the copy. A copy
  arrives when this library first uses it; a plain base backup at its last start before that.
- A physical backup from before the source's last restart does not count the parts since that
  restart. Their transactions stay unfinished in the cluster, but are not reported as damaged.

Every transaction runs this code, so its SQL uses neither md5(), which fails in FIPS mode, nor
PL/pgSQL, which a role may lack. The digests are computed here, and must remain MD5: version 0.5
stores and compares them too.
"""

from __future__ import annotations

import hashlib
from typing import Final, LiteralString, NamedTuple

from raftcoord.contrib.postgres import timeouts
from raftcoord.contrib.postgres.preparing import Preparing
from raftcoord.contrib.postgres.schema import ID_SEED
from raftcoord.contrib.sql.operations.parts import Location, Server

_MICROSECONDS: Final = "(date_part('epoch', {}) * 1e6)::bigint"
_STARTED: Final = _MICROSECONDS.format("pg_postmaster_start_time()")
_STORAGE_SEED: Final = """concat_ws(' ',
    (select oid from pg_database where datname = current_database()),
    'raftcoord.database'::regclass::oid, (select xmin from raftcoord.database limit 1))"""
_IS_SERVER: Final = "gid > 'server' and gid < 'serves'"  # uses the index, with any collation

_LOCATE: Final = f"""
select current_database()::text, (select id from raftcoord.database limit 1),
    encode({ID_SEED}, 'hex'), {_STORAGE_SEED}, {_STARTED}, {_MICROSECONDS.format("now()")},
    (select coalesce(string_agg(gid, ' '), '') from raftcoord.branches
        where {_IS_SERVER} and split_part(gid, ':', 3) = (select {_STARTED}::text))
"""
_MAY_INSERT: Final = """
select current_setting('transaction_read_only') = 'off' and has_table_privilege(%s, 'insert')
"""
_STORE_ID: Final = """
insert into raftcoord.database select %s where not exists (select from raftcoord.database)
"""
_HAS_ONLY_RESTARTED: Final = f"""
select current_setting('restore_command') = '' and pg_last_wal_receive_lsn() is null
    and %s in (select split_part(gid, ':', 2) from raftcoord.branches where {_IS_SERVER})
"""
_ARRIVE: Final = """
insert into raftcoord.branches (gid, at)
values (%s, case when %s then pg_postmaster_start_time() else now() end) on conflict do nothing
"""
_ARRIVALS: Final = f"""
select split_part(gid, ':', 2), split_part(gid, ':', 3)::bigint, {_MICROSECONDS.format("at")}
from raftcoord.branches where {_IS_SERVER} order by at
"""
_HAS_ROW_BETWEEN: Final = """
select 1 from raftcoord.branches where at > to_timestamp(%s / 1e6) and at < to_timestamp(%s / 1e6)
limit 1
"""


class _Reading(NamedTuple):
    """The row of `_LOCATE`.

    Attributes:
        stored_id: None after a schema-only dump or a TRUNCATE.
        id_seed: `schema.ID_SEED` in hexadecimal.
        arrivals: names of the rows of servers with this start time, separated by spaces.
    """

    name: str
    stored_id: str | None
    id_seed: str
    storage_seed: str
    started: int
    time: int
    arrivals: str

    @property
    def id(self) -> str:
        """Id of the database."""
        return _md5(bytes.fromhex(self.id_seed)) if self.stored_id is None else self.stored_id

    @property
    def storage(self) -> str:
        """See `Server`."""
        return _md5(self.storage_seed.encode())[:8]

    @property
    def arrival(self) -> str:
        """Name of this server's row in `raftcoord.branches`."""
        return f"server:{self.storage}:{self.started}"


def _md5(data: bytes) -> str:
    return hashlib.md5(data, usedforsecurity=False).hexdigest()  # else FIPS mode rejects it


async def locate(db: Preparing) -> Location:
    """Return where a database is now, and record its arrival if the server is new.

    It is not cached: a connection outlives a TRUNCATE and, through a pool, a failover.
    """
    here = _Reading(*await db.read_alone(_LOCATE))
    if here.arrival not in here.arrivals.split():
        await _arrive(db)
        here = _Reading(*await db.read_alone(_LOCATE))
    server = Server(storage=here.storage, started=here.started, time=here.time)
    return Location(f"{here.name[:20]}/{here.id[:8]}", server)


async def _arrive(db: Preparing) -> None:
    """Store a missing id and this server's row, each if the session may."""
    async with db.alone():
        here = await _read(db)  # again: a pool may have given this transaction another server
        if here.stored_id is None and await _is_true(db, _MAY_INSERT, "raftcoord.database"):
            await db.run(_STORE_ID, here.id)
            here = await _read(db)  # the new row changes `storage`
        if await _is_true(db, _MAY_INSERT, "raftcoord.branches"):
            await db.run(_ARRIVE, here.arrival, await _has_only_restarted(db, here.storage))


async def _has_only_restarted(db: Preparing, storage: str) -> bool:
    """Return whether the database is known to have been on this server since its start.

    A standby starts long before it replaces its primary, and a dump is loaded into a running
    server.
    """
    await db.run("savepoint raftcoord")
    try:
        return await _is_true(db, _HAS_ONLY_RESTARTED, storage)
    except Exception as error:
        if timeouts.sqlstate(error) is None or timeouts.is_timeout(error):
            raise
    # A hosted service may withhold pg_last_wal_receive_lsn().
    await db.run("rollback to savepoint raftcoord")
    return False


async def _read(db: Preparing) -> _Reading:
    (row,) = await db.fetch(_LOCATE)
    return _Reading(*row)


async def _is_true(db: Preparing, query: LiteralString, value: str) -> bool:
    return await db.fetch(query, value) == [(True,)]


async def is_own(db: Preparing, here: Location, part: Location) -> bool:
    """Return whether a part was prepared in this database, or in the one that it has replaced."""
    if part.database != here.database:
        return False
    if part.server is None or (here.server is not None and here.server.is_same_run(part.server)):
        return True
    arrivals = [Server(*row) for row in await db.run_alone(_ARRIVALS)]
    earlier = [each for each in arrivals if each.time <= part.server.time]
    if not earlier or earlier[-1].is_same_run(part.server):
        return True
    later = arrivals[len(earlier) :]
    if not later or later[0].storage == earlier[-1].storage:
        return False
    # A dump was loaded after the part began, and may predate the part's server. If it has a row
    # from after that server's start, it comes from a database that ran beside it.
    return not await db.run_alone(_HAS_ROW_BETWEEN, part.server.started, later[0].time - 1)
