"""Keeps SQLAlchemy's own commit or rollback from misreporting a two-phase transaction.

The library commits beneath SQLAlchemy, whose transaction stays open, although it is empty. The
user's `with` ends it later, which sends a statement to the database. If the connection is lost by
then, the driver's error would say that the work was rolled back, and a retry would do it twice.

The library cannot end that transaction itself. That would expire a session's objects, and reject
further statements inside `with session.begin()`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from weakref import WeakSet

from raftcoord.contrib.sql.orms import alchemy_private, begin_hooks
from raftcoord.errors import OutcomeUnknown

_spent: WeakSet[Any] = WeakSet()
"""SQLAlchemy's transactions whose work has committed, and whose connection was then dropped."""


def protect(wrapper: Any, *, has_committed: bool) -> None:
    """Prepare the next commit or rollback of a `Connection` for a lost connection."""
    if not wrapper.in_transaction():
        return
    is_spent = has_committed and wrapper.invalidated
    if is_spent:
        _spent.add(wrapper.get_transaction())

    def end(verb: str, on_connection: Callable[[], None]) -> None:
        if verb == "commit" and is_spent:
            wrapper.dispatch.commit(wrapper)
            return
        is_unused = begin_hooks.is_due(wrapper)
        try:
            on_connection()
        except Exception as error:  # SQLAlchemy does not wrap every error of mysql-connector
            # After further work, the error is about that work, such as a later block's refusal.
            if not is_unused:
                raise
            if verb == "rollback":
                wrapper.invalidate()  # the end of the connection rolls back too
                return
            if not has_committed:
                raise
            # Not a success: the user may have written through the driver's own connection since.
            text = (
                "the transaction has committed, but the connection was lost in SQLAlchemy's commit"
                f" after it: do not repeat the transaction. {error}"
            )
            raise OutcomeUnknown(text, reason="no-answer", idempotency_key=None) from error

    begin_hooks.watch_statements(wrapper)
    alchemy_private.intercept_ending(wrapper, end)


def end_if_spent(user: Any, wrappers: set[Any]) -> None:
    """Commit a session or `Connection` that could otherwise never connect again.

    Args:
        wrappers: the `Connection` objects of its transaction.
    """
    if wrappers and all(each.get_transaction() in _spent for each in wrappers):
        user.commit()
