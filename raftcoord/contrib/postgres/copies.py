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
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from raftcoord.contrib.postgres.databases import read_alone, run_alone
from raftcoord.contrib.postgres.drivers.psycopg3 import Connection
from raftcoord.contrib.postgres.schema import DEFAULT_ID, RESTORE_ID

_MICROSECONDS: Final = "(date_part('epoch', {}) * 1e6)::bigint"
_STARTED: Final = _MICROSECONDS.format("pg_postmaster_start_time()")
_STORAGE: Final = """left(md5(concat_ws(' ',
    (select oid from pg_database where datname = current_database()),
    'raftcoord.database'::regclass::oid, (select xmin from raftcoord.database limit 1))), 8)"""
_ROW: Final = f"concat_ws(':', 'server', {_STORAGE}, {_STARTED})"
_IS_SERVER: Final = "gid > 'server' and gid < 'serves'"  # uses the index, with any collation

_LOCATE: Final = f"""
select current_database()::text,
    coalesce((select id from raftcoord.database limit 1), {DEFAULT_ID}),
    {_STORAGE}, {_STARTED}, {_MICROSECONDS.format("now()")},
    exists (select from raftcoord.branches where gid = {_ROW})
"""
# A standby starts long before it replaces its primary, and a dump is loaded into a running server.
_ARRIVE: Final = f"""{RESTORE_ID}
do $$ declare arrived timestamptz := now(); begin
    if current_setting('transaction_read_only') = 'on'
        or not has_table_privilege('raftcoord.branches', 'insert')
    then return; end if;
    begin
        if current_setting('restore_command') = '' and pg_last_wal_receive_lsn() is null
            and {_STORAGE} in (
                select split_part(gid, ':', 2) from raftcoord.branches where {_IS_SERVER})
        then arrived := pg_postmaster_start_time(); end if;
    exception when others then null;  -- a hosted service may withhold the function
    end;
    insert into raftcoord.branches (gid, at) values ({_ROW}, arrived) on conflict do nothing;
end $$
"""
_ARRIVALS: Final = f"""
select split_part(gid, ':', 2), split_part(gid, ':', 3)::bigint, {_MICROSECONDS.format("at")}
from raftcoord.branches where {_IS_SERVER} order by at
"""
_HAS_ROW_BETWEEN: Final = """
select 1 from raftcoord.branches where at > to_timestamp(%s / 1e6) and at < to_timestamp(%s / 1e6)
limit 1
"""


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
    """A database's id, and its server. Versions before 0.5 record no server."""

    database: str
    server: Server | None


class _Meta(msgspec.Struct):
    """The `meta` of a transaction, with one item per participant in each list."""

    databases: list[str]
    servers: list[Server | None] = []


def locate(connection: Connection) -> Location:
    """Return where a database is now, and record its arrival if the server is new.

    It is not cached: a connection outlives a TRUNCATE and, through a pool, a failover.
    """
    name, identity, *server, has_arrived = read_alone(connection, _LOCATE)
    if not has_arrived:
        run_alone(connection, _ARRIVE)
        name, identity, *server, _ = read_alone(connection, _LOCATE)
    return Location(f"{name[:20]}/{identity[:8]}", Server(*server))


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


def is_own(connection: Connection, here: Location, part: Location) -> bool:
    """Return whether a part was prepared in this database, or in the one that it has replaced."""
    if part.database != here.database:
        return False
    if part.server is None or (here.server is not None and here.server.is_same_run(part.server)):
        return True
    arrivals = [Server(*row) for row in run_alone(connection, _ARRIVALS)]
    earlier = [each for each in arrivals if each.time <= part.server.time]
    if not earlier or earlier[-1].is_same_run(part.server):
        return True
    later = arrivals[len(earlier) :]
    if not later or later[0].storage == earlier[-1].storage:
        return False
    # A dump was loaded after the part began, and may predate the part's server. If it has a row
    # from after that server's start, it comes from a database that ran beside it.
    return not run_alone(connection, _HAS_ROW_BETWEEN, part.server.started, later[0].time - 1)
