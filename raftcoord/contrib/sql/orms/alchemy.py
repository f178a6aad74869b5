"""What SQLAlchemy must learn of the statements that the library sends beneath it."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from importlib import import_module
from typing import Any, Literal
from weakref import WeakSet

from raftcoord.client import Misused
from raftcoord.contrib.sql.operations.driver import unusable
from raftcoord.contrib.sql.operations.orm import Orm
from raftcoord.contrib.sql.orms import alchemy_private, begin_hooks

_has_begun: WeakSet[Any] = WeakSet()
"""SQLAlchemy's transactions in which the library has seen SQLite's begin outside a savepoint."""


async def call(function: Callable[[], object], *, is_async: bool) -> None:
    """Call a function that uses SQLAlchemy's blocking interface, with either kind of driver."""
    if is_async:
        await import_module("sqlalchemy.util").greenlet_spawn(function)
    else:
        function()


class Alchemy(Orm):
    """A SQLAlchemy connection, perhaps of a session.

    Attributes:
        wrapper: the `Connection`. It is the blocking one even for an asynchronous driver.
    """

    is_present = True
    remedy_for_transaction = (
        "SQLAlchemy begins one at the first query, such as that for the current user. Call commit()"
        " or rollback() on the session or connection before the block, or give the block its own."
        " Reading an object's attribute after that begins another one."
        " If a hook begins it, pass the session itself, before its first use"
    )

    def __init__(self, wrapper: Any, *, is_async: bool) -> None:
        alchemy_private.check(wrapper)
        self.wrapper = wrapper
        self._call = partial(call, is_async=is_async)

    async def begin(self) -> None:
        if not self.wrapper.in_transaction():
            await self._call(self.wrapper.begin)

    async def discard(self, *, is_lost: bool) -> None:
        if self.wrapper.closed or self.wrapper.invalidated:
            return
        if is_lost:
            # When its own statement fails, SQLAlchemy replaces the whole pool. After a restart of
            # the database, one request then fails, and not one for each connection.
            with suppress(Exception):
                await self._call(partial(self.wrapper.exec_driver_sql, "select 1"))
        with suppress(Exception):
            await self._call(self.wrapper.invalidate)

    async def roll_back_if_discarded(self) -> None:
        if self.wrapper.invalidated and self.wrapper.in_transaction():
            with suppress(Exception):  # it must not hide the error that has led here
                await self._call(self._roll_back)

    def _roll_back(self) -> None:
        for session in alchemy_private.connected_sessions():
            if self.wrapper in alchemy_private.acquired_by(session):
                session.rollback()
        self.wrapper.rollback()

    @contextmanager
    def forbid_ending(self, text: str) -> Iterator[None]:
        """Also close the connection, which a session would return to the pool while it is used."""
        event = import_module("sqlalchemy.event")
        has_ended = False

        def on_end(connection: Any) -> None:
            nonlocal has_ended
            if connection.invalidated:  # SQLAlchemy cleans up after a cancellation or a loss
                return
            # In SQLAlchemy 2.0, a second cancellation can interrupt the first one's invalidation.
            has_ended = not isinstance(sys.exception(), asyncio.CancelledError)
            connection.invalidate()
            if has_ended:
                raise Misused(text, reason="ended")

        for name in ("commit", "rollback"):
            event.listen(self.wrapper, name, on_end)
        try:
            yield
        finally:
            for name in ("commit", "rollback"):
                event.remove(self.wrapper, name, on_end)
            if has_ended:  # instead of the errors that follow on the closed connection
                raise Misused(text, reason="ended")

    async def abort_savepoint(self, run: Callable[[str], Awaitable[object]]) -> bool:
        savepoint = self.wrapper.get_nested_transaction()
        if savepoint is None:
            return False
        await run(f"rollback to savepoint {alchemy_private.name_of(savepoint)}")
        _require_rollback(savepoint)
        return True

    def forget_savepoints(self) -> bool:
        savepoint = self.wrapper.get_nested_transaction()
        while savepoint is not None:
            savepoint.is_active = False  # its rollback() then sends no statement
            savepoint = alchemy_private.enclosing(savepoint)
        return False

    async def send_begin(self) -> None:
        # Beneath the wrapper, whose begin hooks must wait for the transaction. Unlike SELECT, SHOW
        # takes no snapshot, so a hook can still set the isolation level.
        try:
            await self._call(lambda: self.wrapper.connection.cursor().execute("show timezone"))
        except self.wrapper.dialect.loaded_dbapi.Error as error:
            # The adapter's own class is internal, so no program catches it.
            raise error.__cause__ or error from None

    async def send_end(self, verb: Literal["commit", "rollback"]) -> None:
        await self._call(getattr(self.wrapper.connection, verb))

    def may_have_run_hooks(self) -> bool:
        return begin_hooks.is_watched(self.wrapper)

    async def run_due_hooks(self) -> None:
        await self._call(partial(begin_hooks.run_if_due, self.wrapper))

    def record_begun(self, *, is_begun: bool) -> None:
        if self.wrapper.in_transaction():
            (_has_begun.add if is_begun else _has_begun.discard)(self.wrapper.get_transaction())

    def may_be_in_bare_savepoint(self, *, hook_sends_begin: bool) -> bool:
        if not self.wrapper.in_nested_transaction() or self.wrapper.get_transaction() in _has_begun:
            return False
        return not (hook_sends_begin and self.wrapper.dispatch.begin)


def _require_rollback(savepoint: Any) -> None:
    """Raise Misused for each statement in a savepoint, until that is rolled back."""
    # Not `is_active = False`, after which `with connection.begin_nested()` would never close it.
    event = import_module("sqlalchemy.event")
    is_rolling_back = False

    def on_rollback(*_: object) -> None:
        nonlocal is_rolling_back
        is_rolling_back = True

    def on_statement(*_: object) -> None:
        if savepoint.is_active and not is_rolling_back:
            raise unusable("ended")

    event.listen(savepoint.connection, "rollback_savepoint", on_rollback)
    event.listen(savepoint.connection, "before_cursor_execute", on_statement)
