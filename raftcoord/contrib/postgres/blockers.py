"""Names the abandoned prepared part behind which a statement has timed out.

A part keeps its locks after its client has died, so every retry times out too, and only recovery
helps. PostgreSQL's error does not say whose lock the statement waited for, and the wait has left
`pg_locks` by then. So the cause is inferred, from this library's parts in the same database that
have been prepared for `MIN_AGE`:

- The error of a wait for a row names its table or index. A part is blamed if it has written or
  locked rows there. Which rows, PostgreSQL does not list.
- Any other error looks like that of a slow query. A part is blamed only if it has locked more than
  rows, or if other sessions still wait for it: the statement may have queued behind those.

The search uses the caller's connection, within a transaction: a new connection would need
credentials, and a new transaction may queue in a PgBouncer pool that the waiters have filled. It
never contacts the cluster, which may be down, so it cannot tell a dead client from a hanging one.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final, LiteralString, NamedTuple, Protocol

from raftcoord.contrib.postgres import timeouts
from raftcoord.contrib.sql.identity import PREFIX
from raftcoord.contrib.sql.operations.driver import Rows

MIN_AGE: Final = 1.0
"""Seconds after which a prepared part may be abandoned. A live one lasts for milliseconds."""
_LIMIT_SEARCH: Final = f"select {timeouts.limit_waits(1.0)}"
_REMEDY: Final = "Run `raftcoord tx recover` if the client of a prepared part has died"
"""It comes first, because the cluster keeps only the start of a step's error."""

# A part's locks have no pid, and share the virtual transaction of the lock on its transaction id.
_LOCKS: Final = f"""
with parts as (
    select gid, database::text, transaction, prepared from pg_prepared_xacts
    where database = current_database() and starts_with(gid, '{PREFIX}')
        and prepared < clock_timestamp() - make_interval(secs => %s)
), locks as (select * from pg_locks)
select gid, parts.database, date_part('epoch', clock_timestamp() - prepared),
    case when held.mode <> 'AccessShareLock' then relname::text end,
    held.locktype = 'advisory'
        or held.locktype = 'relation'
            and held.mode not in ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock')
        or exists (
            select from locks as awaited where not awaited.granted and (
                awaited.transactionid = held.transactionid
                or (awaited.database, awaited.relation) = (held.database, held.relation)))
from parts
join locks as own on own.transactionid = parts.transaction and own.pid is null
join locks as held on held.virtualtransaction = own.virtualtransaction and held.pid is null
cross join lateral (
    select held.relation union all select indexrelid from pg_index where indrelid = held.relation
) as locked
left join pg_class on pg_class.oid = locked.relation
order by prepared
"""

_ROW_WAIT: Final = re.compile(r"\(\d+,\d+\)")
"""The row's address in `while updating tuple (0,1) in relation "accounts"`, in any language."""


class Session(Protocol):
    """The connection on which a statement has timed out."""

    async def run(self, query: LiteralString, *values: object) -> Rows: ...


class _Lock(NamedTuple):
    """One lock of a prepared part.

    Attributes:
        age: seconds for which the part has been prepared.
        relation: the table, or one of its indexes, whose rows the part may have locked; or None.
        is_contended: whether it can block a statement that does not wait for a row.
    """

    gid: str
    database: str
    age: float
    relation: str | None
    is_contended: bool

    def explains(self, context: str) -> bool:
        """Return whether this lock may have blocked a statement whose error has this context."""
        if not _ROW_WAIT.search(context):
            return self.is_contended
        # Each language has its own quotation marks, and French puts spaces inside them.
        quoted = rf"[^\w\s] ?{re.escape(self.relation or '')} ?[^\w\s]"
        return self.relation is not None and re.search(quoted, context) is not None


async def search(db: Session, error: BaseException) -> str | None:
    """Return the cause of a timeout with its remedy, or None if no part is to blame.

    A failure of the search also gives None, and aborts the transaction.
    """
    with suppress(Exception):
        await db.run(_LIMIT_SEARCH)
        context = _context_of(error)
        for lock in map(_Lock._make, await db.run(_LOCKS, MIN_AGE)):
            if lock.explains(context):
                cause = f"{lock.gid} has held locks in {lock.database} for {lock.age:.0f} s"
                return f"{_REMEDY}: {cause}"
    return None


def _context_of(error: BaseException) -> str:
    """Return the innermost line of the server's CONTEXT, or an empty text."""
    wrapped = error.__cause__ or error
    for each in (error, wrapped, wrapped.__cause__):  # SQLAlchemy wraps asyncpg's errors twice
        context = getattr(getattr(each, "diag", each), "context", None)
        if isinstance(context, str):
            return context.partition("\n")[0]
    return ""
