"""What Django must learn of the statements that the library sends beneath it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import Any

from raftcoord.contrib.sql.operations.driver import Discard, Driver, unusable
from raftcoord.contrib.sql.operations.orm import Orm


class Django(Orm):
    """One of Django's `connections`. Creating it connects, as Django's own queries do.

    Attributes:
        connection: the driver's connection, or a pool's proxy of it.
    """

    is_present = True
    remedy_for_transaction = (
        "call this outside atomic(). With ATOMIC_REQUESTS, the view needs @non_atomic_requests for"
        " each database, and a test TransactionTestCase or the fixture transactional_db"
    )

    def __init__(self, wrapper: Any) -> None:
        wrapper.close_if_health_check_failed()
        wrapper.ensure_connection()
        self.wrapper = wrapper
        self.connection = wrapper.connection
        self._is_discarded = False
        self._due_hooks: list[Any] = []

    async def discard(self, *, is_lost: bool) -> None:
        self._is_discarded = True
        self._close_if_discarded()

    def _close_if_discarded(self) -> None:
        wrapper = self.wrapper
        if not self._is_discarded or wrapper.connection is not self.connection:
            return  # `atomic` may have replaced it already
        if wrapper.in_atomic_block:
            # After close(), `atomic` would end in silence. This way its commit fails.
            wrapper.errors_occurred = True
            return
        hooks = wrapper.run_on_commit
        with suppress(Exception):
            wrapper.close()
        wrapper.run_on_commit = hooks  # they are due if the cluster has decided to commit

    async def abort_savepoint(self, run: Callable[[str], Awaitable[object]]) -> bool:
        if self.wrapper.in_atomic_block:
            self.wrapper.set_rollback(True)
        return bool(self.wrapper.in_atomic_block)

    def forget_savepoints(self) -> bool:
        if self.wrapper.in_atomic_block:
            # Each `atomic` without a savepoint passes the rollback on to the enclosing one.
            self.wrapper.savepoint_ids = [None] * len(self.wrapper.savepoint_ids)
            self.wrapper.set_rollback(True)
        return bool(self.wrapper.in_atomic_block)

    @contextmanager
    def atomic(self, db: Driver, *first_hooks: Callable[[], None]) -> Iterator[None]:
        """Run the block in Django's `atomic`, and raise if that does not keep the block's work."""
        failure: BaseException | None = None
        try:
            with import_module("django.db.transaction").atomic(self.wrapper.alias):
                for hook in first_hooks:
                    self.wrapper.on_commit(hook)
                try:
                    yield
                    self.wrapper.validate_no_broken_transaction()  # it would roll back in silence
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
    def noting_commit(self, on_commit: Callable[[], None]) -> Iterator[None]:
        """Notice a commit after which `atomic` has failed to turn autocommit on again."""
        # Django's commit sets this flag. It is also set while the hooks of an earlier commit run.
        self.wrapper.run_commit_hooks_on_set_autocommit_on = False
        try:
            yield
        except Exception:
            if self.wrapper.run_commit_hooks_on_set_autocommit_on:
                on_commit()
            raise

    @contextmanager
    def without_write_lock(self) -> Iterator[None]:
        """Let `atomic` ignore SQLite's option `transaction_mode` in the block."""
        mode = getattr(self.wrapper, "transaction_mode", None)
        if mode is None:
            yield
            return
        self.wrapper.transaction_mode = None
        try:
            yield
        finally:
            self.wrapper.transaction_mode = mode

    @contextmanager
    def two_phase(self) -> Iterator[None]:
        """Update Django's state in place of its `commit` and `rollback`, which cannot be used."""
        wrapper = self.wrapper
        autocommit = wrapper.autocommit
        hooks = list(wrapper.run_on_commit)
        was_in_atomic_block = wrapper.in_atomic_block
        wrapper.autocommit = False  # `Branch` switches the driver's connection
        try:
            yield
        except BaseException:
            wrapper.run_on_commit = hooks
            wrapper.needs_rollback = False
            raise
        finally:
            wrapper.autocommit = autocommit
            # Without autocommit, an `atomic` that loses its connection does not reset these two,
            # and Django would never connect again.
            wrapper.in_atomic_block = was_in_atomic_block
            if wrapper.closed_in_transaction and not was_in_atomic_block:
                wrapper.connection = None
            self._close_if_discarded()
        if autocommit:
            # Another database's hook may make this one connect again, which would drop them.
            self._due_hooks = wrapper.run_on_commit
            wrapper.run_on_commit = []
        else:
            wrapper.run_commit_hooks_on_set_autocommit_on = True

    def run_commit_hooks(self) -> None:
        """Run the hooks of a committed `two_phase`."""
        if self._due_hooks:
            self.wrapper.run_on_commit = self._due_hooks
            self.wrapper.run_and_clear_commit_hooks()
