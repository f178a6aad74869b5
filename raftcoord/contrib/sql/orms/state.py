"""Keeps SQLAlchemy and Django consistent with a transaction that this library ends.

An ORM holds work outside the database: unflushed objects and commit hooks. If it missed a rollback,
its next commit would apply that work.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager, suppress
from functools import partial
from importlib import import_module
from typing import Any, Self
from weakref import WeakSet

from raftcoord.client import Misused
from raftcoord.contrib.sql.blocking import awaitable, scope
from raftcoord.contrib.sql.cancellation import uninterrupted
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.orms import alchemy, alchemy_private, begin_hooks, endings
from raftcoord.contrib.sql.orms.django import Django

_had_block: WeakSet[Any] = WeakSet()
"""The sessions' transactions in which a two-phase transaction has run."""


class Sessions:
    """The SQLAlchemy sessions that use some connections, during one transaction.

    Enter it around the transaction, and `block` around the user's code inside the transaction.
    """

    def __init__(self, *databases: Driver) -> None:
        self._is_async = any(db.is_async for db in databases)
        self._drivers = [db.connection for db in databases]
        self._wrappers = _wrappers_of(databases)
        self._savepoints: list[Any] = []
        self._added_before: dict[Any, list[Any]] = {}
        self._hooks_before: dict[Any, list[Any]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        for wrapper in self._wrappers:
            begin_hooks.mark_due(wrapper)
        if error is not None:
            self._discard()

    async def run_begin_hooks(self) -> None:
        """Run SQLAlchemy's begin hooks in the transaction that the library has just begun."""
        for wrapper in self._wrappers:
            await self._call(partial(begin_hooks.run_before_transaction, wrapper))

    @scope
    async def block(self, *, is_two_phase: bool = False) -> AsyncIterator[None]:
        """Flush the sessions at the end of the block, or discard their changes if it raises."""
        try:
            if is_two_phase:
                await self._call(self._expire_stale)
            await self._call(self._begin)
            yield
            await self._call(self._flush)
        except BaseException:
            work = self._call(self._roll_back)
            # Each interrupted rollback would cost a session its connection.
            await (uninterrupted(work) if is_two_phase and self._is_async else work)
            raise

    async def _call(self, method: Callable[[], None]) -> None:
        if self._wrappers or self._savepoints or self._find():
            await alchemy.call(method, is_async=self._is_async)
        else:  # SQLAlchemy may not be installed
            method()

    def _find(self) -> list[Any]:
        return [each for each in alchemy_private.all_sessions() if _uses(each, self._drivers)]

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

    def _begin(self) -> None:
        for session in self._find():
            self._added_before[session] = list(session.new)
            self._hooks_before[session] = [hook for hooks in _hooks(session) for hook in hooks]
            # After a failed flush, a session rolls back: to this savepoint, so that the block can
            # still refuse. A session that is bound to a connection leaves savepoints to its owner.
            if not _is_on(session.bind, self._drivers):
                self._savepoints.append(session.begin_nested())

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
        for session in self._find():
            session.flush()
            session.flush()  # an after_flush hook may have added changes
        while self._savepoints:
            # Not commit(), which would call the after_commit hooks before the real commit.
            for on_connection in alchemy_private.on_connections(self._savepoints[-1]):
                on_connection.commit()
            self._savepoints.pop().close()

    def _roll_back(self) -> None:
        with ExitStack() as steps:  # a cancellation must not leave a later savepoint open
            steps.callback(self._discard)
            for savepoint in self._savepoints:
                steps.callback(_roll_back_quietly, savepoint)
            self._savepoints.clear()

    def _discard(self) -> None:
        """Drop the sessions' changes and the commit hooks of the block, without any I/O."""
        for session in {*self._hooks_before, *self._find()}:
            # Adding cancels a deletion. It comes first, because it cascades to new objects.
            session.add_all(list(session.deleted))
            for added in (*self._added_before.get(session, ()), *session.new):
                if added in session:
                    session.expunge(added)
            session.expire_all()
            for hooks in _hooks(session):
                for hook in list(hooks):
                    if hook not in self._hooks_before.get(session, ()):
                        hooks.remove(hook)


def _roll_back_quietly(savepoint: Any) -> None:
    # It fails if the connection is lost, and must not hide the block's own exception.
    with suppress(import_module("sqlalchemy.exc").SQLAlchemyError):
        savepoint.rollback()


def _wrappers_of(databases: Collection[Driver]) -> list[Any]:
    return [db.orm.wrapper for db in databases if isinstance(db.orm, alchemy.Alchemy)]


def _uses(session: Any, drivers: Collection[object]) -> bool:
    """Return whether a session, possibly of another thread, uses one of these connections."""
    return any(
        _is_on(bind, drivers) for bind in (session.bind, *alchemy_private.acquired_by(session))
    )


def _is_on(bind: Any, drivers: Collection[object]) -> bool:
    is_connection = isinstance(bind, import_module("sqlalchemy.engine").Connection)
    return is_connection and alchemy_private.driver_connection(bind) in drivers


def _hooks(session: Any) -> tuple[Any, Any]:
    """Return the lists of commit hooks that are registered on this very session."""
    return session.dispatch.before_commit.listeners, session.dispatch.after_commit.listeners


def check_autocommit(db: Driver, subject: str = "a step") -> None:
    """Raise Misused if Django would not commit the `atomic` of a step or a poller."""
    if isinstance(db.orm, Django) and not db.orm.wrapper.get_autocommit():
        text = (
            f"{subject} commits by itself: call it outside atomic(). A view needs"
            " @non_atomic_requests, and a test TransactionTestCase or the fixture transactional_db"
        )
        raise Misused(text, reason="in-transaction")


def transaction(db: Driver) -> AbstractAsyncContextManager[object]:
    """Return the transaction of a step or a round. Django's ORM needs one that Django knows of."""
    if isinstance(db.orm, Django):
        return awaitable(db.orm.atomic(db, db.after_commit))
    return db.transaction()


def savepoint(db: Driver) -> AbstractAsyncContextManager[object]:
    """Return the savepoint around a step's block."""
    return awaitable(db.orm.atomic(db)) if isinstance(db.orm, Django) else db.savepoint()


@contextmanager
def two_phase(databases: Collection[Driver]) -> Iterator[AbstractAsyncContextManager[None]]:
    """Enclose a two-phase transaction, and yield the context manager for the user's block in it."""
    of_django = [(db, db.orm) for db in databases if isinstance(db.orm, Django)]

    @scope
    async def block() -> AsyncIterator[None]:
        await sessions.run_begin_hooks()
        with ExitStack() as guards:
            for db in databases:
                guards.enter_context(db.around_part())
            for db, django in of_django:
                guards.enter_context(django.atomic(db))
            async with sessions.block(is_two_phase=True):
                yield

    has_committed = False
    try:
        with Sessions(*databases) as sessions, ExitStack() as stack:
            for _, django in of_django:
                stack.enter_context(django.two_phase())
            yield block()
            has_committed = True
        for _, django in reversed(of_django):
            django.run_commit_hooks()
    finally:
        for wrapper in _wrappers_of(databases):
            endings.protect(wrapper, has_committed=has_committed)
