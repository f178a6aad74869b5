"""Transactions on a connection to SQLite, for any driver.

One lock covers the whole database. A transaction that has read cannot wait for it, whatever the
connection's `timeout`, so the library's first statement is always BEGIN IMMEDIATE or a write.

Python has three modes. By default, it begins a transaction before a write. In autocommit mode it
never does, and with `autocommit=False` one is always open. What commit() does depends on the mode,
so the library ends its transactions in SQL.
"""

from __future__ import annotations

import math
import sqlite3
from abc import abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final, TypeVar

from raftcoord.client import Misused
from raftcoord.contrib.sql.blocking import scope
from raftcoord.contrib.sql.operations.driver import Barrier, Fence, Progress, Rows, unusable
from raftcoord.contrib.sql.operations.parts import Parts
from raftcoord.contrib.sql.operations.portable import Portable
from raftcoord.contrib.sql.operations.portable_records import PortableRecords
from raftcoord.contrib.sql.operations.records import Records
from raftcoord.contrib.sqlite import schema

T = TypeVar("T")

_OLDEST: Final = (3, 24)
"""The first version with upserts."""
_EXTRA: Final = 3
"""Lowest value of `PRAGMA synchronous` at which a commit survives a power cut in every mode.

In the default journal mode, a commit deletes the journal. Below EXTRA, the folder is not synced
afterwards, so the journal can reappear and roll the commit back.
"""
_MIN_TIMEOUT: Final = 200
"""Milliseconds for which a step waits for the lock even at its deadline."""
_WRITES: Final = (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE)
_LOCKED: Final = (
    "SQLite has one writer at a time. Another transaction outlasted this connection's timeout, or"
    " this transaction has read before, and cannot wait: roll it back and retry, and call fence()"
    " first or begin with BEGIN IMMEDIATE"
)


def _execute(connection: sqlite3.Connection, query: str, *values: object) -> Rows:
    with closing(sqlite3.Cursor(connection)) as cursor:  # without the connection's row_factory
        rows = cursor.execute(query.replace("%s", "?"), values).fetchall()
    # The connection's text_factory may be bytes.
    return [tuple(v.decode() if isinstance(v, bytes) else v for v in row) for row in rows]


def _is_always_open(connection: sqlite3.Connection) -> bool:
    return getattr(connection, "autocommit", None) is False


def _is_idle(connection: sqlite3.Connection) -> bool:
    """Return whether the connection has no transaction, or only the unused one of its mode."""
    if not connection.in_transaction or not _is_always_open(connection):
        return not connection.in_transaction
    # Python does not offer sqlite3_txn_state(). In every journal mode, a checkpoint fails once the
    # connection's own transaction has read or written.
    try:
        _execute(connection, "pragma wal_checkpoint(passive)")
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_LOCKED:
            raise
        return False
    return True


def _is_in_autocommit(connection: sqlite3.Connection) -> bool:
    mode = getattr(connection, "autocommit", None)
    return mode if isinstance(mode, bool) else connection.isolation_level is None


def _begin(connection: sqlite3.Connection) -> None:
    """Take the write lock, unless Django or a SQLAlchemy hook has begun the transaction."""
    if not connection.in_transaction:
        _execute(connection, "begin immediate")


def _end(connection: sqlite3.Connection, verb: str) -> None:
    if connection.in_transaction:
        _execute(connection, verb)


def _abort(connection: sqlite3.Connection) -> None:
    """Replace the transaction with an empty one, in which every write fails."""
    is_aborted = True

    # SQLite has no read-only transaction, and no call of the library follows that could undo a
    # pragma. So the authorizer stays, and allows everything after the transaction's end.
    def authorize(action: int, verb: str | None, *_: object) -> int:
        nonlocal is_aborted
        if action == sqlite3.SQLITE_TRANSACTION and verb != "BEGIN":
            is_aborted = False
        return sqlite3.SQLITE_DENY if is_aborted and action in _WRITES else sqlite3.SQLITE_OK

    _execute(connection, "rollback")
    _execute(connection, "begin")
    connection.set_authorizer(authorize)


def _check(connection: sqlite3.Connection) -> None:
    """Raise Misused, with advice, if the database cannot roll back."""
    if sqlite3.sqlite_version_info < _OLDEST:
        text = f"Python uses SQLite {sqlite3.sqlite_version}: use 3.24 or later"
        raise Misused(text, reason="version")
    try:
        _ = connection.in_transaction
    except sqlite3.ProgrammingError:
        raise unusable("closed") from None
    ((mode,),) = _execute(connection, "pragma journal_mode")
    is_volatile = mode == "memory" and _execute(connection, "pragma database_list")[0][2]
    if mode == "off" or is_volatile:  # a database without a file has no other mode
        text = (
            f"with PRAGMA journal_mode = {mode.upper()}, a crash leaves half a transaction: use WAL"
            " or DELETE"
        )
        raise Misused(text, reason="durability")


class Sqlite(Portable):
    """A connection to SQLite. Each feature creates the tables in the caller's transaction."""

    now = "((julianday('now') - 2440587.5) * 86400)"
    for_update = skip_locked = ""
    on_conflict = "on conflict ({key}) do update set"

    def _is_closed(self) -> bool:
        return False  # only its user closes a connection to a file

    async def _close(self) -> None:
        """Do nothing: the library drops only a connection that is closed already."""

    @abstractmethod
    async def _use(self, function: Callable[[sqlite3.Connection], T]) -> T:
        """Call a function with the `sqlite3` connection, in that connection's thread."""

    async def run(self, query: str, *values: str | float | None) -> Rows:
        return await self._use(lambda connection: _execute(connection, query, *values))

    async def insert(self, query: str, *values: str | float | None) -> None:
        try:
            await self.run(query, *values)
        except sqlite3.OperationalError as error:
            if not self.is_missing_table(error):
                raise
        else:
            return
        await self._create()
        await self.run(query, *values)

    async def _create(self) -> None:
        for statement in schema.STATEMENTS:
            await self.run(statement)

    async def create_tables(self) -> None:
        await self._use(_check)
        with self.explaining():
            if not await self._use(_is_idle):
                await self._create()
                return
            async with self.alone(writes=True):
                await self._create()

    @contextmanager
    def explaining(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.OperationalError as error:
            primary = getattr(error, "sqlite_errorcode", 0) & 0xFF
            if primary == sqlite3.SQLITE_READONLY:
                text = f"{error}: open it for writing, with rights on its file and folder"
                raise Misused(text, reason="read-only") from error
            if primary == sqlite3.SQLITE_BUSY:
                error.add_note(_LOCKED)
            raise

    def is_missing_table(self, error: BaseException) -> bool:
        return "no such table" in str(error)

    def is_lost_savepoint(self, error: BaseException) -> bool:
        return "no such savepoint" in str(error)

    async def join_transaction(self, autocommit_text: str) -> None:
        await self.orm.run_due_hooks()  # after a step, the hook that sends BEGIN is due
        await self._use(_check)
        if await self._use(lambda each: not each.in_transaction and _is_in_autocommit(each)):
            raise Misused(autocommit_text, reason="autocommit")
        if self.orm.is_present:
            await self._check_savepoint()
        await self._use(_begin)
        self.orm.record_begun(is_begun=True)

    async def _check_savepoint(self) -> None:
        """Raise Misused if the release of a SQLAlchemy savepoint may commit the transaction.

        By default, Python sends no BEGIN before a SAVEPOINT. SQLite does not tell afterwards which
        of the two has begun the transaction.
        """
        # SQLAlchemy's recipe turns Python's own BEGIN off.
        has_recipe = await self._use(_is_in_autocommit)
        is_bare = self.orm.may_be_in_bare_savepoint(hook_sends_begin=has_recipe)
        if is_bare and not await self._use(_is_always_open):
            text = (
                "in sqlite3's default mode, the end of begin_nested() may commit: make this call"
                " before the savepoint, or create the engine with SQLAlchemy's hook that sends"
                " BEGIN, or from Python 3.12 on with connect_args={'autocommit': False}"
            )
            raise Misused(text, reason="autocommit")

    async def abort_transaction(self) -> None:
        await self._use(_abort)

    async def is_idle(self) -> bool:
        await self._use(_check)
        return await self._use(_is_idle)

    async def check_for_recovery(self) -> None:
        if not await self.is_idle():
            raise self.busy()

    def reading(self) -> AbstractAsyncContextManager[object]:
        return self.stepping(None)

    @scope
    async def stepping(self, expires_in: float | None) -> AsyncIterator[None]:
        """Leave the block without a transaction, make its commits durable, and limit its waits."""
        await self.check_for_recovery()
        before = _Before()
        try:
            await self._use(lambda connection: _adjust(connection, expires_in, before))
            yield
        finally:
            with suppress(sqlite3.ProgrammingError, Misused):  # the connection is closed
                await self._use(lambda connection: _restore(connection, before))

    @scope
    async def alone(self, *, writes: bool) -> AsyncIterator[None]:
        async with self.stepping(None):
            await self.run("begin immediate" if writes else "begin")
            yield
            await self.run("commit")

    @scope
    async def transaction(self) -> AsyncIterator[None]:
        """Commit after the block. `lock_step` or `begin_round` begins, `stepping` rolls back."""
        try:
            with self.orm.forbid_ending(self.ends_itself):
                yield
        finally:
            self.orm.record_begun(is_begun=False)
        with self.explaining():
            await self.run("commit")

    async def lock_step(self, barrier: Barrier, expires_in: float | None) -> Progress | None:
        with self.explaining():
            await self._use(_begin)
            progress = await super().lock_step(barrier, expires_in)
        self.orm.record_begun(is_begun=True)
        await self._use(_expire_at_rollback)
        return progress

    async def begin_round(self, fences: Sequence[Fence], timeout: float, *, writes: bool) -> bool:
        with self.explaining():
            if writes:
                await self._use(_begin)
            elif not await self._use(lambda connection: connection.in_transaction):
                await self.run("begin")
            await super().begin_round(fences, timeout, writes=writes)
        self.orm.record_begun(is_begun=True)
        await self._use(_expire_at_rollback)
        return True

    @scope
    async def around_block(self) -> AsyncIterator[None]:
        """Reject a commit or a rollback in the block, such as that of `with connection`."""
        denied = []

        def guard(connection: sqlite3.Connection) -> None:
            def authorize(action: int, *_: object) -> int:
                # Outside a transaction, a savepoint begins one, and its release commits.
                can_commit = action in _WRITES or action == sqlite3.SQLITE_SAVEPOINT
                is_alone = can_commit and not connection.in_transaction
                if action == sqlite3.SQLITE_TRANSACTION or is_alone:
                    denied.append(connection.in_transaction)
                    return sqlite3.SQLITE_DENY
                return sqlite3.SQLITE_OK

            connection.set_authorizer(authorize)

        try:
            await self._use(guard)
            yield
        except Exception as error:
            if denied:
                raise self._denied(was_open=denied[0]) from error
            raise
        finally:
            with suppress(sqlite3.ProgrammingError, Misused):  # the connection is closed
                await self._use(lambda connection: connection.set_authorizer(None))
        if denied:
            raise self._denied(was_open=denied[0])

    def _denied(self, *, was_open: bool) -> Misused:
        if not was_open:
            return unusable("ended")
        text = f"{self.ends_itself}. On SQLite, executescript() and `with connection` commit too"
        return Misused(text, reason="ended")

    def parts(self) -> Parts:
        text = (
            "SQLite cannot prepare a transaction, so it cannot take part in transaction() or"
            " branch(): use a saga with step(), or send()"
        )
        raise Misused(text, reason="cannot-prepare")

    def records(self) -> Records:
        return PortableRecords(self)


@dataclass
class _Before:
    """The former values of what `stepping` has changed.

    Attributes:
        had_no_level: whether the connection's `isolation_level` was None.
    """

    pragmas: dict[str, int] = field(default_factory=dict)
    had_no_level: bool = False


def _adjust(connection: sqlite3.Connection, expires_in: float | None, before: _Before) -> None:
    """End the unused transaction of an idle connection, and set it up for `stepping`.

    Args:
        before: receives the former values. A cancelled caller would never get a returned value.
    """
    _end(connection, "commit")
    # SQLite can roll back by itself, after which each write of the block would commit alone. With
    # an isolation level, Python first sends BEGIN, which `around_block` rejects.
    if connection.isolation_level is None and not _ignores_level(connection):
        before.had_no_level = True
        connection.isolation_level = "DEFERRED"
    ((level,),) = _execute(connection, "pragma synchronous")
    if level < _EXTRA:
        before.pragmas["synchronous"] = level
        _execute(connection, f"pragma synchronous = {_EXTRA}")
    if expires_in is not None:
        ((timeout,),) = _execute(connection, "pragma busy_timeout")
        before.pragmas["busy_timeout"] = timeout
        limit = math.ceil(min(max(expires_in * 1000, _MIN_TIMEOUT), timeout))
        _execute(connection, f"pragma busy_timeout = {limit}")


def _ignores_level(connection: sqlite3.Connection) -> bool:
    """Return whether `autocommit`, from Python 3.12 on, replaces the isolation level."""
    return isinstance(getattr(connection, "autocommit", None), bool)


def _expire_at_rollback(connection: sqlite3.Connection) -> None:
    """Let `around_block` see each write after SQLite's own rollback, if Python sends no BEGIN."""
    # An authorizer sees only statements that are compiled, and a rollback of the schema has all
    # compiled anew. The price is that the rollback of a savepoint aborts the open cursors.
    if _ignores_level(connection):
        _execute(connection, "create temp view raftcoord_step as select 1")
        _execute(connection, "drop view temp.raftcoord_step")


def _restore(connection: sqlite3.Connection, before: _Before) -> None:
    """Roll back what is open, and return the connection to its state before `stepping`."""
    _end(connection, "rollback")
    for name, value in before.pragmas.items():
        _execute(connection, f"pragma {name} = {value}")
    if before.had_no_level:
        connection.isolation_level = None
    if _is_always_open(connection):
        _execute(connection, "begin")
