"""Runs SQLAlchemy's begin hooks once in each database transaction, such as one that sets a tenant.

The library begins and ends database transactions beneath SQLAlchemy, which sees a single one and
runs the hooks, an engine's `begin` and a session's `after_begin`, only at its start. Two things
would go wrong:

- The SQL of a hook opens a transaction before the library begins its own. Joining that one does not
  suffice: psycopg begins a two-phase transaction only on an idle connection.
- A `SET LOCAL` ends with each database transaction, so a retry, a second step or a query after the
  step would run without its tenant.

The hooks are therefore *due* whenever SQLAlchemy has a transaction and the database's lacks them.
They run when the library begins a transaction, or else before SQLAlchemy's next statement.
"""

from __future__ import annotations

from collections.abc import Iterable
from importlib import import_module
from typing import Any
from weakref import WeakSet

from raftcoord.contrib.sql.orms.alchemy_private import acquired_by, connected_sessions

_due: WeakSet[Any] = WeakSet()
"""SQLAlchemy's transactions whose hooks are due."""


def connect(session: Any) -> None:
    """Make a `Session` acquire its connection, without its hooks."""
    if session.in_nested_transaction():  # a savepoint calls after_begin too, and is never idle
        return
    begun: list[Any] = []
    hooks = session.dispatch.after_begin
    session.dispatch.after_begin = lambda *arguments: begun.append(arguments)
    try:
        wrapper = session.connection()
    finally:
        session.dispatch.after_begin = hooks
    if not begun:
        return
    # An engine's hooks are shared between threads, so they cannot be withheld, only undone. That
    # must not undo other SQL, which would not run again: the user's, or that of a checkout hook.
    is_fresh = session.get_bind() is not wrapper and not wrapper.engine.pool.dispatch.checkout
    if wrapper.dispatch.begin and is_fresh:
        wrapper.connection.rollback()
    mark_due(wrapper, [session])


def mark_due(wrapper: Any, sessions: Iterable[Any]) -> None:
    """Record that the next database transaction of a SQLAlchemy `Connection` needs the hooks.

    Args:
        sessions: include all that use the connection.
    """
    if wrapper.in_transaction():
        _due.add(wrapper.get_transaction())
        # Most programs have no hook, and a listener would add a tenth to the bytecodes of a step.
        if wrapper.dispatch.begin or any(each.dispatch.after_begin for each in sessions):
            watch_statements(wrapper)


def watch_statements(wrapper: Any) -> None:
    """Call `run_if_due` before each statement of a SQLAlchemy `Connection`."""
    if not is_watched(wrapper):
        import_module("sqlalchemy.event").listen(wrapper, "before_cursor_execute", run_if_due)


def is_watched(wrapper: Any) -> bool:
    """Return whether `watch_statements` was called, as it is for each connection with due hooks."""
    event = import_module("sqlalchemy.event")
    return bool(event.contains(wrapper, "before_cursor_execute", run_if_due))


def is_due(wrapper: Any) -> bool:
    """Return whether `watch_statements` has seen no statement since `mark_due`."""
    return wrapper.get_transaction() in _due


def run_before_transaction(wrapper: Any) -> None:
    """Run the hooks of a SQLAlchemy `Connection` as the library begins a transaction on it."""
    # SQLAlchemy's recipe for SQLite sends BEGIN in a hook, which would fail at the block's first
    # statement.
    if wrapper.dialect.name == "sqlite" and not wrapper.in_transaction():
        wrapper.begin()
    run_if_due(wrapper)


def run_if_due(wrapper: Any, *_: object) -> None:
    """Run the hooks of a SQLAlchemy `Connection` and of its sessions, if they are due."""
    if not is_due(wrapper):
        return
    _due.remove(wrapper.get_transaction())
    wrapper.dispatch.begin(wrapper)
    for session in connected_sessions():
        if wrapper in acquired_by(session):
            session.dispatch.after_begin(session, session.get_transaction(), wrapper)
