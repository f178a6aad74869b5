"""The course of `Database.lock`: acquire, connect, begin, fence, work, commit and release.

A caller repeats work that has raised an error, so nothing may raise after the commit. The commit is
valid even if the lock is lost meanwhile, because the fence's row stays locked until then. So a loss
does not cancel a task, which could be committing, and the release does not wait for the cluster.
"""

from __future__ import annotations

import logging
import math
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from typing import Any, Final, Self

from raftcoord import arguments
from raftcoord.client import AsyncClient, AsyncGrant, AsyncLock, Client, Lock, LockLost
from raftcoord.client.locks.grants import BaseGrant
from raftcoord.client.options import LockOptions, LockSpec
from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.blocking import entered, scope
from raftcoord.contrib.sql.fences import _parse
from raftcoord.contrib.sql.locks import atomic, sessions
from raftcoord.contrib.sql.locks.losses import ensure_kept, explaining_fence
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.orms import stale_objects
from raftcoord.contrib.sql.orms.state import check_autocommit
from raftcoord.contrib.sql.orms.wrappers import is_django, kind_of
from raftcoord.contrib.sql.rounds import fenced
from raftcoord.contrib.sql.sources import Source, async_connected, connected
from raftcoord.errors import Malformed, RaftcoordError

TTLS_OF_SILENCE: Final = 4
"""The database ends a statement or a pause after so many TTLs, to free a frozen holder's fence."""
_BLOCKING: Final = "a Client and `with`"
_ASYNCHRONOUS: Final = "an AsyncClient and `async with`"
_ENDS_ITSELF: Final = (
    "a lock's block ends its own transaction: do not commit or roll back, which would end the"
    " fence. Leave the block to commit the work, or raise an exception to discard it"
)
_log = logging.getLogger("raftcoord.client")


def block(
    source: Source, client: Client | AsyncClient, names: tuple[str, ...], options: LockOptions
) -> _Block | _AsyncBlock:
    """Check the arguments of `Database.lock`, and return its context manager."""
    _check_client(source, client)
    options = {"wait_for_release": False, **options}
    lock = client.lock(*names, **options)
    _check_options(lock._spec, options)
    if isinstance(lock, AsyncLock):
        return _AsyncBlock(_async_locked(source, lock))
    assert isinstance(client, Client)
    return _Block(_locked(source, lock, lambda names: client.lock(*names, **options)))


def _check_client(source: Source, client: object) -> None:
    if not isinstance(client, Client | AsyncClient):
        allowed = "a Client or an AsyncClient"
        text = f"the first argument of lock() must be {allowed}, not {kind_of(client)}"
        raise arguments.WrongType(text, field="client", allowed=allowed)
    if source.is_async not in (None, isinstance(client, AsyncClient)):
        allowed = _ASYNCHRONOUS if source.is_async else _BLOCKING
        text = (
            f"{source.label} is {'asynchronous' if source.is_async else 'blocking'}: use {allowed}"
        )
        raise arguments.WrongType(text, field="client", allowed=allowed)


def _check_options(spec: LockSpec, options: LockOptions) -> None:
    if spec.sharing != ("exclusive", None, None):
        text = (
            "the holders of a shared lock or a semaphore would reject each other's tokens at the"
            " fence: omit mode, limit and permits"
        )
        raise Malformed(text, field="mode", allowed="exclusive")
    if options.get("reentrant"):
        text = (
            "an inner block would wait for the outer block's transaction: omit reentrant, and pass"
            " the outer block's connection on"
        )
        raise Malformed(text, field="reentrant", allowed="False")


class _Block:
    """A context manager that is no decorator, which would miss the body of a coroutine function."""

    def __init__(self, manager: AbstractContextManager[Any]) -> None:
        self._manager = manager

    def __enter__(self) -> Any:
        return self._manager.__enter__()

    def __exit__(self, *outcome: Any) -> bool | None:
        return self._manager.__exit__(*outcome)


class _AsyncBlock:
    """The same as `_Block` for `async with`."""

    def __init__(self, manager: AbstractAsyncContextManager[Any]) -> None:
        self._manager = manager

    async def __aenter__(self) -> Any:
        return await self._manager.__aenter__()

    async def __aexit__(self, *outcome: Any) -> bool | None:
        return await self._manager.__aexit__(*outcome)


class _Commit:
    """A context manager that only logs the errors which follow the commit."""

    def __init__(self, spec: LockSpec) -> None:
        self._names = ", ".join(spec.names)
        self._has_committed = False

    def record(self) -> None:
        """Record that the work has committed."""
        self._has_committed = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if not self._has_committed or not isinstance(error, Exception):
            return False
        text = "the work under the lock %s has committed, despite this later error: %r"
        if isinstance(error, LockLost):
            _log.warning(text, self._names, error)
        else:
            _log.error(text, self._names, error, exc_info=error)
        return True


@contextmanager
def _locked(source: Source, lock: Lock, lock_of: atomic.LockOf) -> Iterator[Any]:
    if (django := atomic.open_transaction(source)) is not None:
        with atomic.joined(django, lock._spec.names, lock_of):
            yield django
        return
    with _Commit(lock._spec) as commit, lock as grant:
        opening = source.open()
        manager = connected(opening, f"use {_ASYNCHRONOUS}")
        with nullcontext(opening) if source.is_scoped else manager as connection:
            with entered(sessions.ended(source, connection)):
                db = databases.blocking(connection, twin=_ASYNCHRONOUS, begins=True)
                check_autocommit(db, "a lock's block")
                with entered(_transaction(db, grant, commit)):
                    if is_django(connection):
                        # Before the user's hooks, which may raise, or acquire the same lock.
                        connection.on_commit(commit.record)
                        connection.on_commit(grant.release)
                        atomic.mark(connection, grant)
                    yield connection


@asynccontextmanager
async def _async_locked(source: Source, lock: AsyncLock) -> AsyncIterator[Any]:
    with _Commit(lock._spec) as commit:
        grant = await lock.acquire()
        try:
            grant._hold.enter()  # closing the client waits for the block
            opening = source.open()
            manager = async_connected(opening, f"use {_BLOCKING}")
            async with nullcontext(opening) if source.is_scoped else manager as connection:
                async with sessions.ended(source, connection):
                    db = await databases.asynchronous(connection, twin=_BLOCKING, begins=True)
                    async with _transaction(db, grant, commit):
                        yield connection
        finally:
            await _release(grant)


async def _release(grant: AsyncGrant) -> None:
    """Release without masking the block's own exception."""
    try:
        await grant.release()
    except RaftcoordError as error:
        _log.warning("could not release %s; the client keeps trying: %s", grant.name, error)


@scope
async def _transaction(db: Driver, grant: BaseGrant, commit: _Commit) -> AsyncIterator[None]:
    """Run the block in a fenced transaction. Raise LockLost, and roll back, after a known loss."""
    limit = math.ceil(TTLS_OF_SILENCE * grant._hold.spec.ttl)
    db.fence_wait = limit
    db.ends_itself = _ENDS_ITSELF
    fences = _parse(grant, None, None, "other")
    async with AsyncExitStack() as stack:
        with explaining_fence(grant):
            transaction = fenced(db, fences, limit, writes=True, on_commit=commit.record)
            await stack.enter_async_context(transaction)
        ensure_kept(grant)
        await stale_objects.after_fence(db)
        yield
        ensure_kept(grant)
