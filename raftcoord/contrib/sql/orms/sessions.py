"""SQLAlchemy's sessions in a transaction that this library ends.

After a failure, a session's objects must be as after `session.rollback()`. Otherwise a retry's
`add` inserts nothing, because the object still counts as stored.

The library cannot call that method. It would close the user's `with session.begin()`, and a
`Connection` that the user has passed, so no retry could follow inside them. Instead, a savepoint of
the session records the block's objects, and stays open until the outcome is known.

Within the block, the savepoint's own rollback reverts them. Afterwards, the database has released
the savepoint, so only the objects are reverted. So are those of a session that is bound to a
connection, which has no savepoint: the block may commit such a session.

A step has set a savepoint already, which in PostgreSQL its session takes for its own.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from importlib import import_module
from typing import Any, Final, Self
from weakref import WeakSet

from raftcoord.client import Misused
from raftcoord.contrib.sql.blocking import scope
from raftcoord.contrib.sql.cancellation import uninterrupted
from raftcoord.contrib.sql.operations.driver import BLOCK_NAME, Driver
from raftcoord.contrib.sql.orms import alchemy, alchemy_private, begin_hooks
from raftcoord.contrib.sql.orms.other_databases import OtherDatabases

_MAX_FLUSHES: Final = 100
"""The limit of `Session.commit`, which ends a hook that adds changes after every flush."""
_had_block: WeakSet[Any] = WeakSet()
"""The sessions' transactions in which a two-phase transaction has run."""


class Sessions:
    """The SQLAlchemy sessions that use some connections, during one transaction.

    Enter it around the transaction, and `block` around the user's code inside the transaction.

    Args:
        has_committed: returns whether the work is kept despite an exception, such as a
            cancellation after the decision.
    """

    def __init__(self, *databases: Driver, has_committed: Callable[[], bool] = bool) -> None:
        self._is_async = any(db.is_async for db in databases)
        self._drivers = [db.connection for db in databases]
        self._wrappers = wrappers_of(databases)
        self._has_committed = has_committed
        self._savepoints: list[Any] = []
        self._with_savepoint: set[Any] = set()
        self._others: list[OtherDatabases] = []
        self._sessions = self._find()  # a session that loses its connection is not found again
        self._hooks_before: dict[Any, list[Any]] | None = None
        """The commit listeners at the start of the block; None until then."""
        self._is_releasing = False
        self._is_discarded = False

    async def __aenter__(self) -> Self:
        for session in self._sessions:
            alchemy_private.check_session(session)
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        for wrapper in self._wrappers:
            begin_hooks.mark_due(wrapper, self._sessions)
        if error is not None or self._savepoints:
            await self._call(partial(self._end, error))

    def _end(self, error: BaseException | None) -> None:
        is_kept = error is None or self._has_committed()
        # A refusal leaves the user's own transaction open.
        is_refused = isinstance(error, Misused) and error.fields["reason"] == "in-transaction"
        with ExitStack() as steps:
            if not (is_kept or is_refused):
                steps.callback(self._replace_failed_transactions)
            if error is not None and not self._is_discarded:
                steps.callback(self._discard, is_rolled_back=not (is_kept or is_refused))
            # These run first, because a listener may ignore a rollback inside a savepoint.
            for savepoint in self._savepoints:
                steps.callback(_keep if is_kept else _undo_released, savepoint)

    def _replace_failed_transactions(self) -> None:
        """Roll back each session that a failed flush has left unusable."""
        for session in self._sessions:
            if not session.is_active:
                _quietly(session.rollback)

    async def run_begin_hooks(self) -> None:
        """Run SQLAlchemy's begin hooks in the transaction that the library has just begun."""
        for wrapper in self._wrappers:
            await self._call(partial(begin_hooks.run_before_transaction, wrapper))

    @scope
    async def block(
        self, *, is_two_phase: bool = False, has_savepoint: bool = False
    ) -> AsyncIterator[None]:
        """Flush the sessions at the end of the block, or discard their changes if it raises.

        Args:
            has_savepoint: the caller has just set the savepoint `BLOCK`, and will release it.
        """
        try:
            if is_two_phase:
                await self._call(self._expire_stale)
            await self._call(partial(self._begin, has_savepoint=has_savepoint))
            yield
            await self._call(self._flush)
        except BaseException as error:
            work = self._call(self._roll_back)
            # Each interrupted rollback would cost a session its connection.
            await (uninterrupted(work, error) if is_two_phase and self._is_async else work)
            raise
        finally:
            while self._others:
                self._others.pop().close()

    async def _call(self, method: Callable[[], None]) -> None:
        if self._is_async and (self._wrappers or self._sessions or self._find()):
            await alchemy.call(method, is_async=True)
        else:  # SQLAlchemy may not be installed
            method()

    def _find(self) -> set[Any]:
        return {each for each in alchemy_private.connected_sessions() if _uses(each, self._drivers)}

    def _expire_stale(self) -> None:
        """Expire the objects of an earlier block, as its commit would, or an update could be lost.

        Not at the end of that block: programs read those objects afterwards, even once detached.
        """
        for session in self._find():
            if session.get_transaction() in _had_block and session.expire_on_commit:
                changed = session.dirty | session.deleted
                for each in list(session.identity_map.values()):
                    state = import_module("sqlalchemy").inspect(each)
                    if each not in changed:
                        alchemy_private.expire_alone(state, session)
                    elif names := list(state.unmodified):
                        session.expire(each, names)
            if session.in_transaction():
                _had_block.add(session.get_transaction())

    def _begin(self, *, has_savepoint: bool) -> None:
        sessions = self._find()
        self._sessions |= sessions
        self._hooks_before = {}
        for session in self._sessions:
            self._hooks_before[session] = [
                hook for hooks in _hooks(session) for hook in hooks.listeners
            ]
        for session in sessions:
            # After a failed flush, a session rolls back: to this savepoint, so that the block can
            # still refuse. A session that is bound to a connection leaves savepoints to its owner.
            if not self._takes_part(session.bind):
                savepoint = _begin_before_flush(session)
                self._savepoints.append(savepoint)
                self._others.append(OtherDatabases(savepoint, self._takes_part))
                self._with_savepoint.add(session)
                if has_savepoint:
                    self._share_savepoint(session)
                _flush_session(session)
            elif session.in_transaction():  # an earlier block has committed its flushes
                alchemy_private.forget_flushes(session.get_transaction())

    def _share_savepoint(self, session: Any) -> None:
        """Make `BLOCK` the savepoint of a session, which saves two round trips."""
        for connection in filter(self._takes_part, alchemy_private.acquired_by(session)):
            with alchemy_private.omitting(connection, "set", BLOCK_NAME):
                session.connection(bind_arguments={"bind": connection})

    def _takes_part(self, bind: Any) -> bool:
        return _is_on(bind, self._drivers)

    def _flush(self) -> None:
        for savepoint in self._savepoints:
            if savepoint.session.get_nested_transaction() is not savepoint or (
                not savepoint.is_active
            ):
                text = (
                    "the block's SQLAlchemy session was rolled back, or has an open savepoint: to"
                    " continue after a failed flush, put it in `with session.begin_nested()`"
                )
                raise Misused(text, reason="ended")
        sessions = self._find()
        self._sessions |= sessions
        _flush_until_clean(sessions)
        for others in self._others:
            others.check()
        self._is_releasing = True
        for savepoint in self._savepoints:
            # Not its commit(), which would call the after_commit hooks before the real commit.
            for on_connection in alchemy_private.on_connections(savepoint):
                # A lost connection no longer counts as taking part. Its release raises the error.
                connection = on_connection.connection
                if connection.invalidated:
                    on_connection.commit()
                elif self._takes_part(connection):
                    _release(on_connection)

    def _roll_back(self) -> None:
        with ExitStack() as steps:  # a cancellation must not leave a later savepoint open
            steps.callback(self._discard, is_rolled_back=True)
            for outer in self._savepoints:
                if self._is_releasing:
                    steps.callback(_undo_released, outer)
                    continue
                # A savepoint's rollback reverts only its own objects, not those of inner ones.
                for savepoint in reversed(_open_within(outer)):
                    steps.callback(_quietly, savepoint.rollback)
            self._savepoints.clear()

    def _discard(self, *, is_rolled_back: bool) -> None:
        """Drop the sessions' changes and the commit listeners of the block."""
        self._is_discarded = True
        self._sessions |= self._find()
        with ExitStack() as steps:  # a failing listener must not leave any object as it is
            for session in self._sessions:
                transaction = session.get_transaction() if is_rolled_back else None
                if transaction is not None:
                    steps.callback(session.dispatch.after_soft_rollback, session, transaction)
                steps.callback(self._drop_changes, session)
                if is_rolled_back and self._hooks_before is not None:
                    steps.callback(self._revert_flushes, session)
                if transaction is not None:
                    steps.callback(session.dispatch.after_rollback, session)

    def _revert_flushes(self, session: Any) -> None:
        if session not in self._with_savepoint and session.in_transaction():
            alchemy_private.revert_objects(session.get_transaction())
            alchemy_private.forget_flushes(session.get_transaction())

    def _drop_changes(self, session: Any) -> None:
        if self._hooks_before is not None:
            for hooks in _hooks(session):
                _keep_only(hooks, self._hooks_before.get(session, ()))
        # Adding cancels a deletion. It comes first, because it cascades to new objects.
        session.add_all(list(session.deleted))
        for added in session.new:
            if added in session:
                session.expunge(added)
        session.expire_all()


def _flush_until_clean(sessions: Collection[Any]) -> None:
    """Flush again while hooks add changes, which would otherwise miss the transaction."""
    for _ in range(_MAX_FLUSHES):
        for session in sessions:
            _flush_session(session)
        if not any(session.new or session.dirty or session.deleted for session in sessions):
            return
    text = (
        f"the block's SQLAlchemy session still has changes after {_MAX_FLUSHES} flushes: check"
        " whether a hook, such as after_flush, adds one every time"
    )
    raise import_module("sqlalchemy.orm.exc").FlushError(text)


def _flush_session(session: Any) -> None:
    """Flush, and raise a cancellation also if SQLAlchemy's failed rollback has replaced it."""
    cancellations = _cancellations()
    try:
        session.flush()
    except import_module("sqlalchemy.exc").SQLAlchemyError as error:
        # In SQLAlchemy 2.0, a second cancellation leaves a closed connection in use.
        # An ended timeout also leaves a CancelledError in the context, but not in the count.
        earlier = error.__context__ if _cancellations() > cancellations else None
        while earlier is not None:
            if isinstance(earlier, asyncio.CancelledError):
                raise earlier from None
            earlier = earlier.__context__
        raise


def _cancellations() -> int:
    """Return how often the current task has been cancelled; 0 outside a task."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # no event loop
        return 0
    return 0 if task is None else task.cancelling()


def _begin_before_flush(session: Any) -> Any:
    """Begin a savepoint that also records the unflushed objects, which SQLAlchemy flushes first."""
    own = vars(session).get("flush")  # such as a test's mock
    session.flush = lambda: None
    try:
        return session.begin_nested()
    finally:
        del session.flush
        if own is not None:
            session.flush = own


def _release(on_connection: Any) -> None:
    """Release a connection's savepoint, but in the database not `BLOCK`."""
    is_shared = alchemy_private.name_of(on_connection) == BLOCK_NAME
    omitting = alchemy_private.omitting(on_connection.connection, "release", BLOCK_NAME)
    with omitting if is_shared else nullcontext():
        on_connection.commit()


def _keep(savepoint: Any) -> None:
    """End a session's savepoint, also in its databases that take no part in the transaction."""
    if savepoint.session.get_nested_transaction() is savepoint:
        for on_connection in alchemy_private.on_connections(savepoint):
            if on_connection.is_active:
                _quietly(on_connection.commit)
        _quietly(savepoint.close)


def _undo_released(savepoint: Any) -> None:
    """Roll back a session's savepoint that a database has released. SQLAlchemy would warn."""
    if savepoint.session.get_nested_transaction() is savepoint:
        with ExitStack() as steps:
            steps.callback(_quietly, savepoint.close)
            for on_connection in alchemy_private.on_connections(savepoint):
                steps.callback(_quietly, on_connection.close)  # rolls back if it is still active
            alchemy_private.revert_objects(savepoint)


def _open_within(outer: Any) -> list[Any]:
    """Return a session's open savepoints up to this one, innermost first."""
    found = []
    savepoint = outer.session.get_nested_transaction()
    while savepoint is not None:
        found.append(savepoint)
        if savepoint is outer:
            return found
        savepoint = savepoint.parent
    return []  # the block has ended it


def _quietly(end: Callable[[], object]) -> None:
    # It fails if the connection is lost, and must not hide the outcome of the block.
    with suppress(import_module("sqlalchemy.exc").SQLAlchemyError):
        end()


def wrappers_of(databases: Collection[Driver]) -> list[Any]:
    """Return SQLAlchemy's `Connection` of each database that has one."""
    return [db.orm.wrapper for db in databases if isinstance(db.orm, alchemy.Alchemy)]


def _uses(session: Any, drivers: Collection[object]) -> bool:
    """Return whether a session, possibly of another thread, uses one of these connections."""
    for connection in alchemy_private.acquired_by(session):
        if alchemy_private.driver_connection(connection) in drivers:
            return True
    return _is_on(session.bind, drivers)


def _is_on(bind: Any, drivers: Collection[object]) -> bool:
    # Not import_module, which is slow for a call per session. A session implies this module.
    is_connection = isinstance(bind, sys.modules["sqlalchemy.engine"].Connection)
    return is_connection and alchemy_private.driver_connection(bind) in drivers


def _hooks(session: Any) -> tuple[Any, Any]:
    """Return the collections of commit listeners that are registered on this very session."""
    return session.dispatch.before_commit, session.dispatch.after_commit


def _keep_only(hooks: Any, earlier: Collection[object]) -> None:
    """Remove all other listeners, so that they can be registered again."""
    kept = [hook for hook in hooks.listeners if hook in earlier]
    if len(kept) < len(hooks.listeners):
        # `event.remove` needs the user's function, which SQLAlchemy may have wrapped. Only `clear`
        # also updates its registry, without which it would ignore the next `listen`.
        for hook in kept:
            hooks.listeners.remove(hook)
        hooks.clear()
        hooks.listeners.extend(kept)
