"""The library's tables. Each feature creates its own on first use, and needs no other's."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, LiteralString

from psycopg import BaseConnection, errors

from raftcoord.client import Misused

BRANCHES: Final = """
create schema if not exists raftcoord;
create table if not exists raftcoord.branches
    (gid text primary key, at timestamptz not null default now());
create index if not exists branches_at on raftcoord.branches (at);
create table if not exists raftcoord.database (id text not null);
insert into raftcoord.database
    select gen_random_uuid() where not exists (select from raftcoord.database);
grant usage on schema raftcoord to public;
grant select, insert, delete on raftcoord.branches to public;
grant select on raftcoord.database to public;
"""
"""Markers of committed parts, and the database's own id."""


def _if_missing(table: LiteralString, columns: LiteralString, index: LiteralString) -> str:
    """Return a statement that creates a table if needed, within the caller's transaction.

    Other roles get no rights: a row in the outbox becomes a request that the cluster signs.
    """
    return f"""
do $$ begin
    if to_regclass('raftcoord.{table}') is not null then return; end if;
    perform pg_advisory_xact_lock(hashtext('raftcoord'));
    -- Unlike the advisory lock, a new table lock refreshes this session's cache of the catalog.
    perform from pg_catalog.pg_ts_template;
    if to_regclass('raftcoord.{table}') is not null then return; end if;
    if to_regnamespace('raftcoord') is null then
        create schema raftcoord;
        grant usage on schema raftcoord to public;
    end if;
    create table raftcoord.{table} ({columns});
    create index on raftcoord.{table} ({index});
end $$;
"""


STEPS: Final = _if_missing(
    "steps",
    """
        id text, participant text, cluster text not null, transaction bigint not null,
        state text not null default 'new', result text not null default 'null',
        unfinished int not null default 1, at timestamptz not null default now(),
        primary key (id, participant)""",
    "cluster, at",
)
"""Barrier rows. `unfinished` counts blocks that began but did not end; `at` is the last use."""

OUTBOX: Final = _if_missing(
    "outbox",
    """
        key text primary key, urls json not null, meta json not null, error text,
        at timestamptz not null default now(), due timestamptz not null default now()""",
    "(error is not null), due",
)
"""Messages that the cluster has not accepted yet. `error` is its reason for a rejection."""

SETUP: Final = BRANCHES + STEPS + OUTBOX
"""SQL that creates all missing tables."""


@contextmanager
def explain_rights(connection: BaseConnection[Any], table: str) -> Iterator[None]:
    """Raise Misused, with advice, if the role may not create or use the table in the block."""
    try:
        yield
    except errors.InsufficientPrivilege as error:
        text = (
            f"{error.diag.message_primary}: let the owner of {connection.info.dbname} execute"
            " raftcoord.contrib.postgres.SETUP and `grant select, insert, update, delete on"
            f' raftcoord.{table} to "{connection.info.user}"`'
        )
        raise Misused(text, reason="setup") from error
