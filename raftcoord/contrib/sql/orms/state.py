"""Keeps SQLAlchemy and Django consistent with a transaction that this library ends.

An ORM holds work outside the database: unflushed objects and commit hooks. If it missed a rollback,
its next commit would apply that work.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection
from contextlib import AbstractAsyncContextManager, ExitStack

from raftcoord.client import Misused
from raftcoord.contrib.sql.blocking import awaitable, scope
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.orms import endings
from raftcoord.contrib.sql.orms.django import Django
from raftcoord.contrib.sql.orms.sessions import Sessions, wrappers_of


def is_in_atomic(db: Driver) -> bool:
    """Return whether Django has a transaction, which the database may not have begun yet."""
    return isinstance(db.orm, Django) and not db.orm.wrapper.get_autocommit()


def check_autocommit(db: Driver, subject: str = "a step") -> None:
    """Raise Misused if Django would not commit the `atomic` of a step or a poller."""
    if is_in_atomic(db):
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


@scope
async def two_phase(
    databases: Collection[Driver], is_decided_to_commit: Callable[[], bool]
) -> AsyncIterator[AbstractAsyncContextManager[None]]:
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
        async with Sessions(*databases, has_committed=is_decided_to_commit) as sessions:
            with ExitStack() as stack:
                for _, django in of_django:
                    stack.enter_context(django.two_phase())
                yield block()
                has_committed = True
        for _, django in reversed(of_django):
            django.run_commit_hooks()
    finally:
        for wrapper in wrappers_of(databases):
            endings.protect(wrapper, has_committed=has_committed)
