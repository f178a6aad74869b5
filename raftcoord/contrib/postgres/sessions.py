"""The operations of fences, steps, rounds, senders and runs in PostgreSQL, for any driver."""

import json
import sys
from abc import abstractmethod
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final, LiteralString, NoReturn

from raftcoord.client import Misused
from raftcoord.contrib.postgres import blockers, schema, timeouts
from raftcoord.contrib.postgres.timeouts import INSUFFICIENT_PRIVILEGE, UNDEFINED_TABLE, sqlstate
from raftcoord.contrib.sql.blocking import scope
from raftcoord.contrib.sql.operations.driver import (
    BLOCK,
    FENCE_ALONE,
    MESSAGE_ALONE,
    RUN_ALONE,
    Barrier,
    Discard,
    Driver,
    Fence,
    Outgoing,
    Progress,
    Rows,
    no_table_of_runs,
    round_ended,
    unusable,
)
from raftcoord.contrib.sql.operations.parts import Parts
from raftcoord.contrib.sql.operations.records import Records, ahead
from raftcoord.contrib.sql.orms.wrappers import kind_of
from raftcoord.errors import Malformed

SERIALIZATION_FAILURE: Final = "40001"
_TRANSACTION_ENDED: Final = "25P01", "25P02", "3B001"
"""No transaction, a failed one, and a missing savepoint, such as that of a SQLAlchemy session."""
REPLICATION_WAIT: Final = "SyncRepWaitForLSN"
"""The server function that warns of a cancelled wait for a standby, in any language of messages."""

# An unchanged token is written too. Above read committed, a successor whose snapshot predates this
# commit then fails to serialize, instead of reading old rows. The commit must be durable: if a
# crash lost a reader's token, the former holder could write again. With a stale token, the
# statement waits for the row and locks it too, but returns nothing.
_STORE_TOKEN: Final = f"""
insert into raftcoord.fences (kind, name, token) values (%s, %s, %d)
on conflict (kind, name) do update set token = excluded.token, at = now()
where fences.token <= excluded.token returning {schema.DURABLE}
"""
_HIGHEST_TOKEN: Final = "select token from raftcoord.fences where kind = %s and name = %s"
# Frees the rows at once, and prevents a commit if the caller catches GuardFailed too early.
# For a role without PL/pgSQL it fails with another error, which has the same effect.
_ABORT: Final = "do $$ begin raise 'raftcoord: the fencing token is stale'; end $$"
_FENCE_BLOCKED: Final = (
    "The fence waited for another holder, or for a prepared part that needs `raftcoord tx recover`."
    " To end the transactions of frozen holders, set idle_in_transaction_session_timeout"
)

# Values are passed as text, because a program may have changed how its driver encodes json.
# Not the default now(): `deliver` could not skip the rows of one large transaction by their `due`.
_INSERT_MESSAGE: Final = """
insert into raftcoord.outbox (key, urls, meta, due)
values (%s, %s::text::json, %s::text::json, clock_timestamp())
"""
# The lock lasts until the commit, so the positions of one order rise in the order of the commits.
_ENQUEUE: Final = """
insert into raftcoord.queue (key, name, kind, arguments, due)
select %s::text, %s::text, %s::text, %s::text::json,
    clock_timestamp() + %s::bigint * interval '1 second'
from pg_advisory_xact_lock(hashtextextended(%s::text, hashtext('raftcoord')))
"""

# A duplicate writes too, so its commit waits until the original's commit is durable. Above read
# committed, the statement fails if a concurrent request commits first, and is then retried.
# The row goes into a local setting, because psycopg2 returns only the rows of the last statement,
# and asyncpg only their count. A query of the table would take a predicate lock.
_LOCK_STEP: Final = f"""
insert into raftcoord.steps (id, participant, cluster, transaction) values (%s)
on conflict (id, participant) do update set at = now(), unfinished = steps.unfinished + 1,
    cluster = excluded.cluster, transaction = excluded.transaction
returning set_config('raftcoord.step', concat_ws(' ', unfinished, state, result), true) is null;
{BLOCK};
select 1 where current_setting('raftcoord.step') = '1 new null'
"""
# Not UPDATE: its predicate lock would make unrelated serializable steps fail each other.
_RECORD_STEP: Final = f"""
insert into raftcoord.steps (id, participant, cluster, transaction) values (%s)
on conflict (id, participant) do update set state = %s, result = %s, unfinished = 0
returning {schema.DURABLE}
"""

# A local setting ends with its transaction. A savepoint would tell the same, but costs a further
# round trip and a subtransaction.
_MARK_ROUND: Final = "set_config('raftcoord.round', 'open', true)"
_IS_ROUND_OPEN: Final = "select 1 where current_setting('raftcoord.round', true) = 'open'"


def literal(text: str) -> str:
    """Return a text as SQL, whatever the setting `standard_conforming_strings` is."""
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def _as_if_bound(text: str) -> str:
    """Return SQL, in ASCII, for the value that the server would store for a text parameter."""
    if text.isascii() and text.isprintable():
        return literal(text)
    # Not `literal`: Python's Japanese codecs encode the yen sign as a backslash.
    sent = f"convert(decode('{text.encode().hex()}', 'hex'), 'UTF8', pg_client_encoding())"
    return f"convert_from({sent}, pg_client_encoding())"


def _values_of(barrier: Barrier) -> str:
    """Return the SQL for the first four columns of a barrier row."""
    return f"{', '.join(map(_as_if_bound, barrier[:3]))}, {barrier.transaction:d}"


class Postgres(Driver):
    """A connection to PostgreSQL. Each feature creates its tables in the caller's transaction."""

    aborts_at_errors = True
    steps_table = "raftcoord.steps"
    runs_table = "raftcoord.runs"
    now = "date_part('epoch', clock_timestamp())"
    for_update = "for update"
    skip_locked = "for update skip locked"
    _may_lack_fences = False
    """A round owns its transaction, so it looks for the table only after it has missed it."""
    _may_lack_steps = False
    """The same for a step."""

    @abstractmethod
    async def run(self, query: LiteralString, *values: object) -> Rows:
        """Execute a statement with `%s` for each value. Without values, rows may be omitted."""

    async def has_rows(self, query: LiteralString) -> bool:
        """Execute statements without values in one round trip. Return whether the last has rows.

        The server analyzes each statement and starts its `statement_timeout` only after the
        previous one has ended, and skips the rest after an error.
        """
        return bool(await self.run(query))

    @abstractmethod
    def in_transaction(self) -> bool:
        """Return whether the server has an open transaction on the connection."""

    @abstractmethod
    def problem(self) -> str | None:
        """Return the reason for `unusable`, other than an open transaction, or None."""

    @abstractmethod
    def names(self) -> tuple[str, str]:
        """Return the role and the database, for messages."""

    def check_writable(self) -> None:
        """Raise Misused, with advice, if the connection has a `problem`."""
        if (reason := self.problem()) is not None:
            raise unusable(reason)

    def check_idle(self) -> None:
        """Raise Misused, with advice, unless the connection can begin a transaction that writes."""
        self.check_writable()
        if self.in_transaction():
            raise self.busy()

    @contextmanager
    def explain_rights(self, table: str) -> Iterator[None]:
        """Raise Misused, with advice, if the role may not create or use the table in the block."""
        try:
            yield
        except Exception as error:
            if sqlstate(error) != INSUFFICIENT_PRIVILEGE:
                raise
            user, database = self.names()
            role = '"' + user.replace('"', '""') + '"'
            # The first line of the server's message names the database, schema or table.
            text = (
                f"{str(error).splitlines()[0]}: let its owner or a superuser execute, in"
                f" {database}, raftcoord.contrib.postgres.SETUP and `grant usage on"
                f" schema raftcoord to {role}; grant {schema.USE} on raftcoord.{table} to {role}`."
                " If the connection sets another role, grant to that role"
            )
            raise Misused(text, reason="setup") from error

    def _require_transaction(self, text: str) -> None:
        """Raise Misused in autocommit mode. Most drivers show that only after a first statement."""
        if not self.in_transaction():
            raise Misused(text, reason="autocommit")

    async def _ensure_table(
        self, table: LiteralString, create: LiteralString, *, before: LiteralString = ""
    ) -> None:
        """Create a table if it is missing. Only that needs PL/pgSQL, which the role may lack.

        Args:
            create: the table's statement in `schema`.
            before: SQL statement, with its semicolon, to execute first in the same round trip.
        """
        if not await self.has_rows(f"{before}select 1 where {_exists(table)}"):
            await self.run(create)

    async def create_tables(self) -> None:
        self.check_writable()
        if self.in_transaction():
            await self.run(schema.SETUP)
            return
        async with self.transaction():
            await self.run(schema.SETUP)

    async def create_table_of_fences(self) -> None:
        with self.explain_rights("fences"):
            async with self.transaction():
                await self.run(schema.FENCES)

    async def needs_table_of_fences(self) -> bool:
        # If this transaction has created another table, a second connection would wait for it.
        query = f"select 1 where not {_exists('fences')} and not {schema.IS_CREATING}"
        with self.explain_rights("fences"):
            return await self.has_rows(query)

    async def store_tokens(self, fences: Sequence[Fence]) -> None:
        self.check_writable()
        await self.orm.begin()
        with self.explain_rights("fences"), _explain_blocked_fence():
            await self._ensure_table("fences", schema.FENCES)
            self._require_transaction(FENCE_ALONE)
            for each in fences:
                await self._store_token(each)

    async def _store_token(self, fence: Fence, before: str = "", after: str = "") -> None:
        """Lock a fence's row and store its token, or abort and raise `Fence.stale`.

        Args:
            before: SQL statement, with its semicolon, to execute first in the same round trip.
            after: SQL that continues the expression which is evaluated once the token is stored.
        """
        name = fence.name.encode("unicode_escape").decode()  # ASCII fits every encoding
        store = _STORE_TOKEN % (literal(fence.kind), literal(name), fence.token)
        if await self.has_rows(f"{before}{store}{after}"):
            return
        ((highest,),) = await self.run(_HIGHEST_TOKEN, fence.kind, name)
        with suppress(Exception):
            await self.run(_ABORT)
        raise fence.stale(highest, "raftcoord.fences")

    async def add(self, row: Outgoing) -> None:
        # `raftcoord.outbox` has no column for a kind, an order or options.
        is_plain = row.order is None and row.request.keys() == {"urls", "meta"}
        table, create = ("outbox", schema.OUTBOX) if is_plain else ("queue", schema.QUEUE)
        with self.explain_rights(table):
            await self._ensure_table(table, create)
            self._require_transaction(MESSAGE_ALONE)
            await self.orm.begin()
            if is_plain:
                urls, meta = json.dumps(row.request["urls"]), json.dumps(row.request["meta"])
                await self.run(_INSERT_MESSAGE, row.key, urls, meta)
            else:
                values = row.key, row.order, row.kind, json.dumps(row.request), ahead(row.kind)
                await self.run(_ENQUEUE, *values, row.order)

    @contextmanager
    def explaining_runs(self) -> Iterator[None]:
        try:
            with self.explain_rights("runs"):
                yield
        except Exception as error:
            if sqlstate(error) not in UNDEFINED_TABLE:
                raise
            raise no_table_of_runs(self.runs_table) from error

    async def join_for_runs(self, *, creates: bool) -> None:
        self.check_writable()
        await self.orm.begin()
        await self.orm.run_due_hooks()
        if creates:
            await self._ensure_table("runs", schema.RUNS)
        elif not self.in_transaction():
            await self.run("select 1")
        self._require_transaction(RUN_ALONE)

    async def insert_run(self, row: str, *values: str | float | None) -> None:
        # DO NOTHING would take no lock, so the row could be deleted before it is read. A real
        # update would fail concurrent transactions above read committed.
        locking = "on conflict (id) do update set place = runs.place where false"
        await self.run(f"insert into {row} {locking}", *values)

    async def is_idle(self) -> bool:
        return not self.in_transaction()

    def is_conflict(self, error: BaseException) -> bool:
        return sqlstate(error.__cause__ or error) == SERIALIZATION_FAILURE  # Django wraps it

    async def make_durable(self) -> None:
        await self._run_last(f"select {schema.DURABLE}")

    async def _run_last(self, query: LiteralString, *values: object) -> None:
        """Execute the last statements of a transaction whose commit `replicated` checks."""
        await self.run(query, *values)

    @scope
    async def stepping(self, expires_in: float | None) -> AsyncIterator[None]:
        self.check_idle()
        yield
        self.check_idle()  # psycopg skips the commit without an error if the connection was closed

    async def lock_step(self, barrier: Barrier, expires_in: float | None) -> Progress | None:
        limits = "" if expires_in is None else f"select {timeouts.limit_waits(expires_in)};"
        try:
            with self.explain_rights("steps"):
                # A second transaction would lack the effect of a hook that runs only once.
                if self._may_lack_steps or self.orm.may_have_run_hooks():
                    await self._ensure_table("steps", schema.STEPS, before=limits)
                is_new = await self.has_rows(limits + _LOCK_STEP % _values_of(barrier))
        except Exception as error:
            if sqlstate(error) in UNDEFINED_TABLE and not self._may_lack_steps:
                self._may_lack_steps = True
            elif sqlstate(error) != SERIALIZATION_FAILURE:
                raise
            return None
        if is_new:
            return Progress(state="new", result="null", unfinished=1)
        ((row,),) = await self.run("select current_setting(%s)", "raftcoord.step")
        unfinished, state, result = row.split(" ", 2)
        return Progress(state=state, result=result, unfinished=int(unfinished))

    @scope
    async def around_block(self) -> AsyncIterator[None]:
        """Note the cause of a timeout in the block."""
        try:
            yield
        except Exception as error:
            if timeouts.is_timeout(error) and (cause := await blockers.search(self, error)):
                error.add_note(cause)
            raise

    @scope
    async def savepoint(self) -> AsyncIterator[None]:
        try:
            yield
        except Discard:
            await self.run(f"rollback to {BLOCK}")
            raise
        except Exception as error:  # the whole transaction is rolled back
            if timeouts.is_timeout(error):  # but first, `around_block` has queries
                with suppress(Exception):
                    await self.run(f"rollback to {BLOCK}")
            raise

    async def record_step(self, barrier: Barrier, state: str, result: str) -> None:
        if result == "null":
            values = _values_of(barrier), literal(state), literal(result)
            await self._run_last(f"release {BLOCK};{_RECORD_STEP % values}")
            return
        # The server logs the text of a failed statement, so the result gets a statement of its own.
        # As a parameter, it is not even in that text, except with psycopg2.
        await self.run(f"release {BLOCK}")
        statement = _RECORD_STEP % ("%s, %s, %s, %s", "%s", "%s")
        await self._run_last(statement, *barrier, state, result)

    async def begin_round(self, fences: Sequence[Fence], timeout: float, *, writes: bool) -> bool:
        if not fences:
            await self.run(_round_settings(timeout))
            return True
        settings = _round_settings(timeout, first_lock=self.fence_wait)
        has_table = f"select 1 where {_exists('fences')}"
        try:
            with self.explain_rights("fences"), _explain_blocked_fence():
                if self._may_lack_fences and not await self.has_rows(has_table):
                    await self.run(f"{_round_settings(timeout)};{schema.FENCES}")
                    return False
                for each in fences:
                    await self._store_token(
                        each,
                        before=f"{settings};" if each is fences[0] else "",
                        after=f" || {timeouts.AFTER_FIRST_LOCK}" if each is fences[-1] else "",
                    )
        except Exception as error:
            if sqlstate(error) in UNDEFINED_TABLE and not self._may_lack_fences:
                self._may_lack_fences = True
            elif sqlstate(error) != SERIALIZATION_FAILURE:
                raise
            return False
        return True

    @scope
    async def around_round(self) -> AsyncIterator[None]:
        rollback: Any = getattr(sys.modules.get("psycopg"), "Rollback", ())
        try:
            with self.orm.forbid_ending(self.ends_itself):
                yield
            # In a failed transaction, this raises, whereas COMMIT would roll back in silence.
            is_open = await self.has_rows(_IS_ROUND_OPEN)
        except rollback as error:  # psycopg's transaction would swallow it
            raise Misused(self.ends_itself, reason="ended") from error
        except Exception as error:
            if sqlstate(error.__cause__ or error) in _TRANSACTION_ENDED:
                raise round_ended() from error
            raise
        if not is_open:
            raise round_ended()

    def parts(self) -> Parts:
        self._require_psycopg()

    def records(self) -> Records:
        self._require_psycopg()

    def _require_psycopg(self) -> NoReturn:
        text = "is not a psycopg 3 connection or a SQLAlchemy or Django wrapper of one"
        allowed = "psycopg.Connection, sqlalchemy.Connection, sqlalchemy.orm.Session"
        raise Malformed(f"{kind_of(self.connection)} {text}", field="databases", allowed=allowed)


def _round_settings(timeout: float, first_lock: int | None = None) -> LiteralString:
    """Return the first statement of a round. `timeouts.limit_round` has the arguments."""
    return f"select {timeouts.limit_round(timeout, first_lock)} || {_MARK_ROUND}"


def _exists(table: LiteralString) -> LiteralString:
    return f"to_regclass('raftcoord.{table}') is not null"


@contextmanager
def _explain_blocked_fence() -> Iterator[None]:
    """Note both causes of a timeout. It aborts the caller's transaction, so no query can tell."""
    try:
        yield
    except Exception as error:
        if timeouts.is_timeout(error):
            error.add_note(_FENCE_BLOCKED)
        raise


class AsyncPostgres(Postgres):
    """An asynchronous connection to PostgreSQL."""

    is_async = True

    @abstractmethod
    def _is_broken(self, error: BaseException) -> bool:
        """Return whether the connection is closed, or in an unknown state after this exception."""

    @scope
    async def _discard_if_broken(self) -> AsyncIterator[None]:
        """Keep the connection out of an ORM's pool if an exception has left it unusable.

        The ORM's rollback would fail on such a connection, and replace a cancellation.
        """
        try:
            yield
        except BaseException as error:
            if self.orm.is_present and self._is_broken(error):
                await self.disconnect(is_lost=isinstance(error, Exception))
            raise
