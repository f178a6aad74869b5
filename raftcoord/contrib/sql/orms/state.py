"""Keeps SQLAlchemy and Django consistent with a transaction that this library ends.

An ORM holds work outside the database: unflushed objects and commit hooks. If it missed a rollback,
its next commit would apply that work.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    contextmanager,
    suppress,
)
from functools import partial
from importlib import import_module
from typing import Any, Self

from raftcoord.client import Misused
from raftcoord.contrib.sql.blocking import awaitable, complete, entered, scope
from raftcoord.contrib.sql.operations.driver import Discard, Driver, unusable
from raftcoord.contrib.sql.orms import begin_hooks
from raftcoord.contrib.sql.orms.wrappers import acquired_by, all_sessions


class Sessions:
    """The SQLAlchemy sessions that use some connections, during one transaction.

    Enter it around the transaction, and `block` around the user's code inside the transaction.
    """

    def __init__(self, *databases: Driver) -> None:
        self._databases = databases
        self._drivers = [db.connection for db in databases]
        self._wrappers = [db.wrapper for db in databases if db.wrapper is not None]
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
    async def block(self) -> AsyncIterator[None]:
        """Flush the sessions at the end of the block, or discard their changes if it raises."""
        try:
            await self._call(self._begin)
            yield
            await self._call(self._flush)
        except BaseException:
            await self._call(self._roll_back)
            raise

    async def _call(self, method: Callable[[], None]) -> None:
        if self._wrappers or self._savepoints or self._find():
            await self._databases[0].call(method)
        else:  # SQLAlchemy may not be installed
            method()

    def _find(self) -> list[Any]:
        return [each for each in all_sessions() if _uses(each, self._drivers)]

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
            for _, on_connection, *_ in set(self._savepoints[-1]._connections.values()):
                on_connection.commit()
            self._savepoints.pop().close()

    def _roll_back(self) -> None:
        while self._savepoints:
            # It fails if the connection is lost, and must not hide the block's own exception.
            with suppress(import_module("sqlalchemy.exc").SQLAlchemyError):
                self._savepoints.pop().rollback()
        self._discard()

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


def _uses(session: Any, drivers: Collection[object]) -> bool:
    """Return whether a session, possibly of another thread, uses one of these connections."""
    return any(_is_on(bind, drivers) for bind in (session.bind, *acquired_by(session)))


def _is_on(bind: Any, drivers: Collection[object]) -> bool:
    # The public attribute `connection` would reconnect another thread's invalidated connection.
    dbapi = getattr(getattr(bind, "_dbapi_connection", None), "dbapi_connection", None)
    return getattr(dbapi, "driver_connection", dbapi) in drivers


def _hooks(session: Any) -> tuple[Any, Any]:
    """Return the lists of commit hooks that are registered on this very session."""
    return session.dispatch.before_commit.listeners, session.dispatch.after_commit.listeners


def transaction(db: Driver) -> AbstractAsyncContextManager[object]:
    """Return a step's transaction. Django's ORM needs one that Django knows of."""
    if db.django is None:
        return db.transaction()
    return awaitable(_django_atomic(db, db.after_commit))


def savepoint(db: Driver) -> AbstractAsyncContextManager[object]:
    """Return the savepoint around a step's block."""
    return db.savepoint() if db.django is None else awaitable(_django_atomic(db))


@contextmanager
def _django_atomic(db: Driver, *first_hooks: Callable[[], None]) -> Iterator[None]:
    failure: BaseException | None = None
    try:
        with import_module("django.db.transaction").atomic(db.django.alias):
            for hook in first_hooks:
                db.django.on_commit(hook)
            try:
                yield
                db.django.validate_no_broken_transaction()  # `atomic` would roll back in silence
            except BaseException as error:
                failure = error
                raise
    except Exception as error:
        if not db.is_lost_savepoint(error):
            raise
        # Django's rollback to the savepoint hides the error that has ended the transaction.
        if failure is None or isinstance(failure, Discard) or db.is_lost_savepoint(failure):
            raise unusable("ended") from error
        raise failure from failure.__cause__


@contextmanager
def two_phase(databases: Collection[Driver]) -> Iterator[AbstractContextManager[None]]:
    """Enclose a two-phase transaction, and yield the context manager for the user's block in it."""
    of_django = [db for db in databases if db.django is not None]

    @contextmanager
    def block() -> Iterator[None]:
        complete(sessions.run_begin_hooks())
        with ExitStack() as savepoints:
            for db in of_django:
                savepoints.enter_context(_django_atomic(db))
            with entered(sessions.block()):
                yield

    with Sessions(*databases) as sessions, ExitStack() as stack:
        for db in of_django:
            stack.enter_context(_django_two_phase(db.django))
        yield block()


@contextmanager
def _django_two_phase(connection: Any) -> Iterator[None]:
    """Update Django's state as its own `commit` and `rollback` would, which cannot be called."""
    autocommit, hooks = connection.autocommit, list(connection.run_on_commit)
    connection.autocommit = False  # `Branch` switches the driver's connection
    try:
        yield
    except BaseException:
        connection.run_on_commit, connection.needs_rollback = hooks, False
        raise
    finally:
        connection.autocommit = autocommit
    if autocommit:
        connection.run_and_clear_commit_hooks()
    else:
        connection.run_commit_hooks_on_set_autocommit_on = True
