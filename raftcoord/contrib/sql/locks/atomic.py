"""The block of `Database.lock` inside Django's `atomic`, as under `ATOMIC_REQUESTS`.

The transaction commits after the block, and Django has no hook for its rollback. So the lock is
released at the end of the block, and the fence's row, which stays locked, holds the next holder up.

A second block of the same transaction must not acquire that name again: the next holder has the
lock, and waits for this transaction. So each fence leaves a mark among the commit hooks, which
Django drops when the transaction or the savepoint ends. A marked name is fenced again with its
former token, so that safety does not depend on the mark.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib import import_module
from typing import Any

from raftcoord.client import Grant, Lock, Unavailable
from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.connecting import beside
from raftcoord.contrib.sql.fences import fence
from raftcoord.contrib.sql.locks.losses import ensure_kept, explaining_fence
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.sources import Source
from raftcoord.errors import OutcomeUnknown

LockOf = Callable[[Sequence[str]], Lock]
"""Returns the lock of some names, with the block's options."""


@dataclass(eq=False)
class _Mark:
    """A commit hook that does nothing, but records fences."""

    tokens: dict[str, int]

    def __call__(self) -> None:
        pass


def open_transaction(source: Source) -> Any:
    """Return the source's connection if that is inside Django's `atomic`, or else None."""
    if source.alias is None:
        return None
    django = import_module("django.db").connections[source.alias]
    return django if django.in_atomic_block else None


@contextmanager
def joined(django: Any, names: Sequence[str], lock_of: LockOf) -> Iterator[None]:
    """Fence the open transaction, and run the block in a savepoint."""
    django.validate_no_broken_transaction()
    marked = _marked_tokens(django)
    for name in sorted(marked.keys() & names):
        fence(django, name=name, token=marked[name], kind="lock")
    missing = [name for name in names if name not in marked]
    if not missing:
        with _savepoint(django):
            yield
        return
    _ensure_table(django)
    with lock_of(missing) as grant:
        # The fence outlasts a failed block, because MySQL keeps its row locked in any case.
        with explaining_fence(grant), _savepoint(django):
            fence(django, grant)
        with _marking(django, grant), _savepoint(django):
            yield
            ensure_kept(grant)
        # The work is kept, so neither a loss nor an outage may raise now.
        with suppress(Unavailable, OutcomeUnknown):
            grant.release()


@contextmanager
def _savepoint(django: Any) -> Iterator[None]:
    with import_module("django.db.transaction").atomic(django.alias):
        yield
        django.validate_no_broken_transaction()  # it would roll back in silence


def mark(django: Any, grant: Grant) -> _Mark:
    """Record that the open transaction has the fences of a grant."""
    hook = _Mark(grant.tokens)
    django.on_commit(hook)
    return hook


@contextmanager
def _marking(django: Any, grant: Grant) -> Iterator[None]:
    """Mark the fences of a block, and remove the mark afterwards where it would mislead."""
    hook = mark(django, grant)
    try:
        yield
    finally:
        # Without autocommit, the hooks outlast a commit. The transaction of a `TestCase` spans
        # several requests, and the test may count its hooks.
        is_test = any(getattr(each, "_from_testcase", False) for each in django.atomic_blocks)
        if is_test or not django.commit_on_exit:
            django.run_on_commit = [each for each in django.run_on_commit if hook not in each]


def _marked_tokens(django: Any) -> dict[str, int]:
    tokens: dict[str, int] = {}
    for _, hook, *_ in django.run_on_commit:
        if isinstance(hook, _Mark):
            tokens |= hook.tokens
    return tokens


def _ensure_table(django: Any) -> None:
    """Create a missing table of fences on a second connection.

    In the open transaction, MySQL would commit, and PostgreSQL would stop the holders of all other
    names until the request ends.
    """
    db = databases.blocking(django)
    if complete(_needs_table(db)):
        with beside.django(django.alias) as second:
            complete(databases.blocking(second, begins=True).create_table_of_fences())


async def _needs_table(db: Driver) -> bool:
    async with db.reporting_loss(owns_transaction=False):
        return await db.needs_table_of_fences()
