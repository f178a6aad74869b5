"""The library's tables and their rights. Each feature creates its own tables on first use.

The rights do not depend on which role comes first. Every role that could have created the schema
may create tables in it, and every role that could have created a table may use it. Other roles get
no rights on steps, fences, runs and the outbox: a row in the outbox becomes a request that the
cluster signs.

The statements contain no percent sign, which some drivers would take for a placeholder.
"""

from typing import Final, LiteralString

SHOW_WARNINGS: Final = (
    "set_config('client_min_messages',"
    " replace(current_setting('client_min_messages'), 'error', 'warning'), true)"
)
"""SQL expression that overrides `client_min_messages = error` for the current transaction.

A warning is the server's only report that it has cancelled a wait for a standby.
"""

DURABLE: Final = (
    "set_config('synchronous_commit',"
    f" replace(current_setting('synchronous_commit'), 'off', 'on'), true) || {SHOW_WARNINGS}"
)
"""SQL expression like `SHOW_WARNINGS` that also overrides `synchronous_commit = off`."""

USE: Final = "select, insert, update, delete"
_LOCK_KEY: Final = "hashtext('raftcoord')"
_LOCK: Final = f"""
    perform pg_advisory_xact_lock({_LOCK_KEY});
    -- Unlike the advisory lock, a new table lock refreshes this session's cache of the catalog.
    perform from pg_catalog.pg_ts_template;"""
IS_CREATING: Final = f"""exists (
    select from pg_locks where pid = pg_backend_pid() and locktype = 'advisory'
    and objid = ({_LOCK_KEY}::bigint & 4294967295)::oid)"""
"""SQL condition: the current transaction has created a table, and so holds the lock for that."""

_DATABASE: Final = "from pg_database where datname = current_database()"
_SCHEMA: Final = "from pg_namespace where nspname = 'raftcoord'"
_DATABASE_ACL: Final = f"(select coalesce(datacl, acldefault('d', datdba)) {_DATABASE})"
# Above read committed, the row of a schema that another role has just created is invisible. That
# schema's rights then follow from the database's.
_SCHEMA_ACL: Final = (
    f"coalesce((select coalesce(nspacl, acldefault('n', nspowner)) {_SCHEMA}), {_DATABASE_ACL})"
)
_OWNER: Final = f"coalesce((select nspowner {_SCHEMA}), (select datdba {_DATABASE}))::regrole::text"
"""The role that owns the schema, or else the database."""
_IS_SUPERUSER: Final = "(select rolsuper from pg_roles where rolname = current_user)"


def _creators(acl: LiteralString) -> LiteralString:
    """Return a query for the roles to which an access control list grants CREATE, except PUBLIC."""
    return (
        f"select distinct grantee::regrole::text from aclexplode({acl})"
        " where privilege_type = 'CREATE' and grantee <> 0"
    )


_SHARE_SCHEMA: Final = f"""
    for creator in {_creators(_DATABASE_ACL)} except {_creators(_SCHEMA_ACL)} loop
        execute 'grant usage, create on schema raftcoord to ' || creator;
    end loop;"""


def _share_table(table: LiteralString) -> LiteralString:
    return f"""
    for creator in {_creators(_SCHEMA_ACL)} loop
        execute 'grant {USE} on raftcoord.{table} to ' || creator;
    end loop;"""


def _if_missing(
    table: LiteralString,
    columns: LiteralString,
    finish: LiteralString,
    unless: LiteralString = "false",
) -> LiteralString:
    """Return a statement that creates a table if needed, within the caller's transaction.

    Args:
        finish: statements that add the new table's index, rows and rights.
        unless: condition under which the table stays missing.
    """
    return f"""
do $$ declare creator text; begin
    if to_regclass('raftcoord.{table}') is not null or {unless} then return; end if;{_LOCK}
    if to_regclass('raftcoord.{table}') is not null then return; end if;
    if to_regnamespace('raftcoord') is null then
        execute 'create schema raftcoord authorization '
            || case when {_IS_SUPERUSER} then {_OWNER} else 'current_user' end;
        grant usage on schema raftcoord to public;{_SHARE_SCHEMA}
    end if;
    create table raftcoord.{table} ({columns});
    if {_IS_SUPERUSER} then
        execute 'alter table raftcoord.{table} owner to ' || {_OWNER};
    end if;
    {finish}
end $$;
"""


BRANCHES: Final = _if_missing(
    "branches",
    "gid text primary key, at timestamptz not null default now()",
    """create index branches_at on raftcoord.branches (at);
    grant select, insert, delete on raftcoord.branches to public;""",
) + _if_missing(
    "database",
    "id text not null",
    """insert into raftcoord.database select gen_random_uuid();
    grant select on raftcoord.database to public;""",
)
"""Markers of committed parts, and the database's own id. `copies` adds rows for servers."""

# Not random: sessions that insert it at the same time agree without a lock, which a prepared part
# might hold, and a role that may not insert it can still use it.
ID_SEED: Final = """convert_to(concat_ws(' ', current_database(),
    date_part('epoch', pg_postmaster_start_time()), pg_relation_filenode('raftcoord.database')),
    getdatabaseencoding())"""
"""SQL expression for the bytes whose MD5 is a database's id while `raftcoord.database` is empty."""

# md5() fails in FIPS mode. Another digest would not do: transactions may have the id in their
# `meta` before it is stored, and recovery reports a lost part only under that id.
_MD5_OF_SEED: Final = """
    declare  -- MD5 as in RFC 1321, sections 3.1 to 3.5
        size int := length(seed);
        padded bytea := seed || decode('80' || repeat('00', ((55 - size) & 63) + 8), 'hex');
        shifts int[] := array[[7, 12, 17, 22], [5, 9, 14, 20], [4, 11, 16, 23], [6, 10, 15, 21]];
        state bigint[] := array[1732584193, 4023233417, 2562383102, 271733878];
        mask bigint := 4294967295;
        a bigint; b bigint; c bigint; d bigint; mixed bigint; word int; shift int;
    begin
        for byte in 0..7 loop
            padded := set_byte(
                padded, length(padded) - 8 + byte, (((8::bigint * size) >> (8 * byte)) & 255)::int);
        end loop;
        for block in 0..length(padded) - 1 by 64 loop
            a := state[1]; b := state[2]; c := state[3]; d := state[4];
            for step in 0..63 loop
                case step / 16
                    when 0 then mixed := (b & c) | ((~b) & d); word := step;
                    when 1 then mixed := (b & d) | (c & (~d)); word := 5 * step + 1;
                    when 2 then mixed := b # c # d; word := 3 * step + 5;
                    when 3 then mixed := c # (b | (~d)); word := 7 * step;
                end case;
                for byte in 0..3 loop
                    mixed := mixed
                        + (get_byte(padded, block + 4 * (word & 15) + byte)::bigint << (8 * byte));
                end loop;
                mixed := (mixed + a + floor(abs(sin(step + 1)) * (mask + 1))::bigint) & mask;
                shift := shifts[step / 16 + 1][(step & 3) + 1];
                a := d; d := c; c := b;
                b := (b + ((mixed << shift) | (mixed >> (32 - shift)))) & mask;
            end loop;
            state := array[(state[1] + a) & mask, (state[2] + b) & mask,
                (state[3] + c) & mask, (state[4] + d) & mask];
        end loop;
        for byte in 0..15 loop
            digest := concat(
                digest, lpad(to_hex((state[byte / 4 + 1] >> (8 * (byte & 3))) & 255), 2, '0'));
        end loop;
    end;"""
"""PL/pgSQL block that sets the variable `digest` to `md5(seed)`."""

_RESTORE_ID: Final = f"""
do $$ declare seed bytea; digest text; begin
    if current_setting('transaction_read_only') = 'on'
        or not has_table_privilege('raftcoord.database', 'insert')
    then return; end if;
    seed := {ID_SEED};{_MD5_OF_SEED}
    insert into raftcoord.database select digest where not exists (select from raftcoord.database);
end $$;
"""
"""SQL that stores an id after a schema-only dump or a TRUNCATE, if the session may."""

STEPS: Final = _if_missing(
    "steps",
    """
        id text, participant text, cluster text not null, transaction bigint not null,
        state text not null default 'new', result text not null default 'null',
        unfinished int not null default 1, at timestamptz not null default now(),
        primary key (id, participant)""",
    f"create index on raftcoord.steps (cluster, at);{_share_table('steps')}",
)
"""Barrier rows. `unfinished` counts blocks that began but did not end; `at` is the last use."""

OUTBOX: Final = _if_missing(
    "outbox",
    """
        key text primary key, urls json not null, meta json not null, error text,
        at timestamptz not null default now(), due timestamptz not null default now()""",
    f"create index on raftcoord.outbox ((error is not null), due);{_share_table('outbox')}",
)
"""Messages that the cluster has not accepted yet. `error` is its reason for a rejection."""

QUEUE: Final = _if_missing(
    "queue",
    """
        key text primary key, name text, place bigint generated always as identity,
        kind text not null, arguments json not null, error text,
        transaction bigint, began timestamptz, at timestamptz not null default clock_timestamp(),
        due timestamptz not null default clock_timestamp()""",
    f"""create index on raftcoord.queue (due);
    create index on raftcoord.queue (name, place);
    create index on raftcoord.queue (at) where error is not null;{_share_table("queue")}""",
)
"""Sagas and ordered messages. `name` is the order, and `began` the first attempt to pass it on."""

_FENCE_COLUMNS: Final = """
        kind text, name text, token bigint not null, at timestamptz not null default now(),
        primary key (kind, name)"""
FENCES: Final = _if_missing("fences", _FENCE_COLUMNS, _share_table("fences"))
"""The highest token of each lock, election or other name. `at` is the last use."""

# A role without CREATE may execute SETUP at each start, on the tables of version 0.2.
_FENCES_IF_ALLOWED: Final = _if_missing(
    "fences",
    _FENCE_COLUMNS,
    _share_table("fences"),
    unless="not has_schema_privilege('raftcoord', 'create')",
)

_RUN_COLUMNS: Final = """
        id text collate "C" primary key, origin text not null, digest text not null, uid text,
        state text not null, place int not null, step text not null, reason text not null,
        error text not null, later_error text not null, signals text not null,
        results text not null,
        deadline double precision, began double precision not null, at double precision not null,
        checked double precision not null, ended double precision, lost double precision"""
_FINISH_RUNS: Final = f"""create index on raftcoord.runs (checked) where ended is null;
    create index on raftcoord.runs (ended) where ended is not null;
    create index on raftcoord.runs (lost) where lost is not null;{_share_table("runs")}"""
RUNS: Final = _if_missing("runs", _RUN_COLUMNS, _FINISH_RUNS)
"""The runs of sagas with `db=`. `sql.runs.table` describes the columns."""

# Only such sagas need the table, so a SETUP that cannot add it to the others must still succeed.
_RUNS_IF_ALLOWED: Final = _if_missing(
    "runs",
    _RUN_COLUMNS,
    _FINISH_RUNS,
    unless="not has_schema_privilege('raftcoord', 'create')"
    " or current_setting('transaction_read_only') = 'on'",
)


def _if_grantable(table: LiteralString) -> LiteralString:
    condition = f"has_table_privilege(to_regclass('raftcoord.{table}'), 'insert with grant option')"
    return f"if {condition} then{_share_table(table)}\n    end if;"


SETUP: Final = f"""{BRANCHES}{_RESTORE_ID}{STEPS}{OUTBOX}{QUEUE}{_FENCES_IF_ALLOWED}\
{_RUNS_IF_ALLOWED}
do $$ declare creator text; begin{_LOCK}
    if has_schema_privilege('raftcoord', 'create with grant option') then{_SHARE_SCHEMA}
    end if;
    {_if_grantable("steps")}
    {_if_grantable("outbox")}
    {_if_grantable("queue")}
    {_if_grantable("fences")}
    {_if_grantable("runs")}
end $$;
"""
"""SQL that creates the missing tables, and adds missing rights on objects that the role owns.

It also gives the database a new id if `raftcoord.database` is empty.

A superuser creates the schema for the database's owner, and the tables for the schema's owner.
Every role can use the tables of `transaction`. A grant of CREATE to PUBLIC gives no rights on the
tables of steps, fences, runs and the outbox.
"""

STATEMENTS: Final = tuple(f"do $${block}".strip() for block in SETUP.split("\ndo $$")[1:])
"""`SETUP` in single statements, which is all that asyncpg can prepare."""

NEEDS_REPAIR: Final = f"""
    exists (select {_SCHEMA} and has_schema_privilege(oid, 'create with grant option')
        and array(select relname from pg_class where relnamespace = pg_namespace.oid
            and relname in ('database', 'steps', 'outbox', 'queue', 'fences')) = '{{database}}')
    and not exists ({_creators(_SCHEMA_ACL)} except select {_OWNER})
    and exists (
        select from pg_language where lanname = 'plpgsql' and has_language_privilege(oid, 'usage'))
"""
"""SQL condition under which `REPAIR` has work, and the role may execute it."""

# The lock is only tried: its holder may be a prepared part that waits for a later recovery.
REPAIR: Final = f"""
do $$ declare creator text; begin
    if not ({NEEDS_REPAIR}) then return; end if;
    if pg_try_advisory_xact_lock({_LOCK_KEY}) then{_SHARE_SCHEMA}
    end if;
end $$;
"""
"""SQL that shares a schema which the recovery of version 0.1 created for its own role alone.

It leaves a schema alone that has steps, fences, an outbox, or a grant of CREATE: an operator may
have chosen its rights.
"""
