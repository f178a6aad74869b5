"""Fencing of a database transaction with the token of a lock, an election or a ring.

Comparing tokens only at the write loses updates: A reads and pauses, B reads, A writes, B writes,
and the tokens of both writes are in order. So each transaction first stores its token, in one row
per kind and name. That row's lock lasts until the transaction ends. A former holder's transaction
therefore either ends before its successor's first read, or finds the higher token.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, Literal, NamedTuple, get_args

from raftcoord import arguments
from raftcoord.client import Misused
from raftcoord.client.locks.grants import BaseGrant
from raftcoord.contrib.postgres import drivers, schema, timeouts
from raftcoord.contrib.postgres.drivers.base import BaseDriver
from raftcoord.contrib.postgres.wrappers import has_not_begun
from raftcoord.errors import GuardFailed, Malformed
from raftcoord.server.handling import fields

Kind = Literal["lock", "election", "other"]
_MAX_TOKEN: Final = 2**63 - 1
"""Highest value of PostgreSQL's `bigint`."""

# An unchanged token is written too. Above read committed, a successor whose snapshot predates this
# commit then fails to serialize, instead of reading old rows. The commit must be durable: if a
# crash lost a reader's token, the former holder could write again.
_STORE: Final = f"""
insert into raftcoord.fences (kind, name, token) values (%s, %s, %s)
on conflict (kind, name) do update set token = greatest(fences.token, excluded.token), at = now()
returning token, {schema.DURABLE}
"""
# Frees the rows at once, and prevents a commit if the caller catches GuardFailed too early.
_ABORT: Final = "do $$ begin raise 'raftcoord: the fencing token is stale'; end $$"
_BLOCKED: Final = (
    "The fence waited for another holder, or for a prepared part that needs `raftcoord tx recover`."
    " To end the transactions of frozen holders, set idle_in_transaction_session_timeout"
)


class _Fence(NamedTuple):
    """One token to present."""

    kind: Kind
    name: str
    token: int

    def row(self) -> tuple[str, str, int]:
        """Return the values for `_STORE`. ASCII fits the encoding of every database."""
        return self.kind, self.name.encode("unicode_escape").decode(), self.token

    def stale(self, highest: int) -> GuardFailed:
        """Return the error for a database that has seen a higher token."""
        text = (
            f"token {self.token} of {self.name} is stale: the database has seen token {highest}."
            " If this holder was overtaken, acquire again, and repeat the work from its first"
            " read. If a new cluster began below the stored tokens, see cluster.first_token in the"
            " runbook 'Start again after losing all data'. In tests, each cluster is new: put"
            " `raftcoord_rising_tokens = true` in your pytest configuration, or pass first_token="
            " to a MemoryCluster that you create. If such tests or `local chaos` have used a"
            " development database, empty its table raftcoord.fences"
        )
        return GuardFailed(text, guard=self._asdict(), present={"token": highest})


def fence(
    connection: Any,
    grant: BaseGrant | None = None,
    *,
    name: str | None = None,
    token: int | None = None,
    kind: Kind = "other",
) -> None:
    """Reject the connection's transaction if a later holder has used the database.

    Call it first in every transaction, and commit even one that only reads: a rollback discards
    the token. The call waits for open transactions that have fenced the same name. It never
    contacts the cluster.

    Example:
        with client.lock("orders/42") as grant, connection.transaction():
            postgres.fence(connection, grant)

    Delete a row of `raftcoord.fences` only when no current or former holder of its name can still
    use its token. `recover` deletes none.

    Args:
        connection: a psycopg, psycopg2, SQLAlchemy or Django connection, or a SQLAlchemy session.
        grant: the grant of one or several exclusive locks, or the term of an election.
        name: instead of `grant`, what `token` protects, such as a key of a ring.
        token: a number that is greater for each new holder of `name`.
        kind: `"lock"` or `"election"` to share the row of `name` with callers that pass a grant.

    Raises:
        GuardFailed: the database has seen a higher token. The transaction is aborted.
        Misused: the lock is shared or a semaphore, or the connection has no transaction or rights.
        Malformed: an argument is invalid.
        The driver's serialization failure: above read committed, another transaction with this
            name has committed meanwhile. Retry the transaction.
    """
    fences = _parse(grant, name, token, kind)
    db = drivers.blocking(connection, twin="async_fence")
    db.check_writable()
    if has_not_begun(connection):
        connection.begin()
    with db.explain_rights("fences"), _explain_timeout():
        db.run(schema.FENCES)
        _require_transaction(db)
        for each in fences:
            highest = db.run(_STORE, *each.row())[0][0]
            if highest > each.token:
                with suppress(Exception):
                    db.run(_ABORT)
                raise each.stale(highest)


async def async_fence(
    connection: Any,
    grant: BaseGrant | None = None,
    *,
    name: str | None = None,
    token: int | None = None,
    kind: Kind = "other",
) -> None:
    """Fence a transaction like `fence`, on an asynchronous connection.

    Args:
        connection: an asynchronous psycopg, asyncpg or SQLAlchemy connection, or an `AsyncSession`.
        grant, name, token, kind: as for `fence`.
    """
    fences = _parse(grant, name, token, kind)
    db = await drivers.asynchronous(connection, twin="fence")
    db.check_writable()
    if has_not_begun(connection):
        await connection.begin()
    with db.explain_rights("fences"), _explain_timeout():
        await db.run(schema.FENCES)
        _require_transaction(db)
        for each in fences:
            highest = (await db.run(_STORE, *each.row()))[0][0]
            if highest > each.token:
                with suppress(Exception):
                    await db.run(_ABORT)
                raise each.stale(highest)


@contextmanager
def _explain_timeout() -> Iterator[None]:
    """Note both causes of a timeout. It aborts the caller's transaction, so no query can tell."""
    try:
        yield
    except Exception as error:
        if timeouts.is_timeout(error):
            error.add_note(_BLOCKED)
        raise


def _require_transaction(db: BaseDriver) -> None:
    """Raise Misused in autocommit mode. Most drivers show that only after a first statement."""
    if not db.in_transaction():
        text = "autocommit would end the fence before the work: call it inside a transaction block"
        raise Misused(text, reason="autocommit")


def _parse(grant: object, name: object, token: object, kind: Kind) -> list[_Fence]:
    """Return the fences of a call, sorted so that two calls cannot deadlock."""
    if grant is None and name is not None:
        if kind not in get_args(Kind):
            allowed = ", ".join(get_args(Kind))
            text = f"kind is {arguments.shown(kind)}; allowed: {allowed}"
            raise Malformed(text, field="kind", allowed=allowed)
        if not isinstance(token, int) or isinstance(token, bool):
            text = f"token must be an int, not {arguments.shown(token)}"
            raise arguments.WrongType(text, field="token", allowed="an int")
        fields.number("token", token, 0, _MAX_TOKEN)
        return [_Fence(kind, fields.name("name", arguments.name("name", name)), token)]
    allowed = "a grant (`with lock as grant`), a term, or name= and token="
    if not isinstance(grant, BaseGrant):
        text = f"a fence needs {allowed}, not {type(grant).__name__}"
        raise arguments.WrongType(text, field="grant", allowed=allowed)
    if (name, token, kind) != (None, None, "other"):
        text = "a grant has its own name, token and kind: pass either the grant or those"
        raise Malformed(text, field="grant", allowed=allowed)
    spec = grant._hold.spec
    if spec.sharing != ("exclusive", None, None):
        text = (
            f"{grant.name} is held as a shared lock or a semaphore, whose holders would reject each"
            " other's tokens: fence with an exclusive lock"
        )
        raise Misused(text, reason="shared")
    kind = "lock" if spec.kind == "locks" else "election"
    return sorted(_Fence(kind, *each) for each in grant.tokens.items())
