"""The course of `Database.lock`: acquire, connect, begin, fence, work, commit and release.

A caller repeats work that has raised an error, so nothing may raise after the commit. The commit is
valid even if the lock is lost meanwhile, because the fence's row stays locked until then. So a loss
does not cancel a task, which could be committing, and the release does not wait for the cluster.
"""

from __future__ import annotations

import asyncio
import logging
import math
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from typing import Any, Final, Self

from raftcoord.client import AsyncClient, AsyncLock, Client, Lock, LockLost
from raftcoord.client.locks.grants import BaseGrant
from raftcoord.client.options import LockOptions, LockSpec
from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.blocking import entered, scope
from raftcoord.contrib.sql.fences import _parse
from raftcoord.contrib.sql.locks import atomic, sessions
from raftcoord.contrib.sql.locks.losses import ensure_kept, explaining_fence
from raftcoord.contrib.sql.locks.managers import ASYNCHRONOUS, BLOCKING, AsyncBlock, Block
from raftcoord.contrib.sql.locks.nesting import outermost
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.orms import stale_objects
from raftcoord.contrib.sql.orms.state import check_autocommit
from raftcoord.contrib.sql.orms.wrappers import is_django, is_session, kind_of
from raftcoord.contrib.sql.rounds import fenced
from raftcoord.contrib.sql.sources import Source, async_connected, connected
from raftcoord.errors import AlreadyHeld, Malformed, RaftcoordError
from raftcoord.shared import arguments

TTLS_OF_SILENCE: Final = 4
"""The database ends a statement or a pause after so many TTLs, to free a frozen holder's fence."""
_ENDS_ITSELF: Final = (
    "a lock's block ends its own transaction: do not commit or roll back, which would end the"
    " fence. Leave the block to commit the work, or raise an exception to discard it"
)
_MAY_HAVE_COMMITTED: Final = (
    "The connection was lost after the lock's block, so its work may have committed: check that"
    " before you repeat it"
)
_NESTED: Final = "Database.lock is not reentrant: inside a lock that you hold, call sql.fence"
_log = logging.getLogger("raftcoord.client")


def block(
    database: object,
    source: Source,
    client: Client | AsyncClient,
    names: tuple[str, ...],
    options: LockOptions,
) -> Block | AsyncBlock:
    """Check the arguments of `Database.lock`, and return its context manager."""
    _check_client(source, client)
    options = {"wait_for_release": False, **options}
    lock = client.lock(*names, **options)
    _check_options(lock._spec, options)
    if isinstance(lock, AsyncLock):
        return AsyncBlock(_async_locked(database, source, lock))
    assert isinstance(client, Client)
    return Block(_locked(database, source, lock, lambda names: client.lock(*names, **options)))


def _check_client(source: Source, client: object) -> None:
    if not isinstance(client, Client | AsyncClient):
        allowed = "a Client or an AsyncClient"
        text = f"the first argument of lock() must be {allowed}, not {kind_of(client)}"
        raise arguments.WrongType(text, field="client", allowed=allowed)
    if source.is_async not in (None, isinstance(client, AsyncClient)):
        allowed = ASYNCHRONOUS if source.is_async else BLOCKING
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


class _Commit:
    """A context manager that only logs the errors which follow the commit, and explains others.

    Attributes:
        is_acquired: whether the lock has been acquired.
        committer: the connection, once the block has ended without an error.
    """

    def __init__(self, spec: LockSpec) -> None:
        self.is_acquired = False
        self.committer: Driver | None = None
        self._names = ", ".join(spec.names)
        self._has_committed = False

    def record(self) -> None:
        """Record that the work has committed."""
        self._has_committed = True

    def is_recorded(self) -> bool:
        """Return whether the work has committed."""
        return self._has_committed

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if not isinstance(error, Exception):
            return False
        if not self._has_committed:
            if self.committer is not None and self.committer.is_lost:
                error.add_note(_MAY_HAVE_COMMITTED)
            if isinstance(error, AlreadyHeld) and not self.is_acquired:
                error.add_note(_NESTED)  # its text advises reentrant=True
            return False
        text = "the work under the lock %s has committed, despite this later error: %r"
        if isinstance(error, LockLost):
            _log.warning(text, self._names, error)
        else:
            _log.error(text, self._names, error, exc_info=error)
        return True


@contextmanager
def _locked(database: object, source: Source, lock: Lock, lock_of: atomic.LockOf) -> Iterator[Any]:
    if (django := atomic.open_transaction(source)) is not None:
        with atomic.joined(django, lock._spec.names, lock_of):
            yield django
        return
    caller = threading.current_thread()
    commit = _Commit(lock._spec)
    with outermost(database, caller, commit.is_recorded), commit, lock as grant:
        commit.is_acquired = True
        opening = source.open()
        manager = connected(opening, f"use {ASYNCHRONOUS}")
        with nullcontext(opening) if source.is_scoped else manager as connection:
            with entered(sessions.ended(source, connection)):
                db = databases.blocking(connection, twin=ASYNCHRONOUS, begins=True)
                check_autocommit(db, "a lock's block")
                with entered(_transaction(db, connection, grant, commit)):
                    if is_django(connection):
                        # Before the user's hooks, which may raise, or acquire the same lock.
                        connection.on_commit(commit.record)
                        connection.on_commit(grant.release)
                        atomic.mark(connection, grant)
                    yield connection
                if is_session(connection):  # its commit listeners may acquire the same lock
                    with _logging_failed_release(grant):
                        grant.release()


@asynccontextmanager
async def _async_locked(database: object, source: Source, lock: AsyncLock) -> AsyncIterator[Any]:
    commit = _Commit(lock._spec)
    with outermost(database, asyncio.current_task(), commit.is_recorded), commit:
        grant = await lock.acquire()
        commit.is_acquired = True
        try:
            grant._hold.enter()  # closing the client waits for the block
            opening = source.open()
            manager = async_connected(opening, f"use {BLOCKING}")
            async with nullcontext(opening) if source.is_scoped else manager as connection:
                async with sessions.ended(source, connection):
                    db = await databases.asynchronous(connection, twin=BLOCKING, begins=True)
                    async with _transaction(db, connection, grant, commit):
                        yield connection
        finally:
            with _logging_failed_release(grant):
                await grant.release()


@contextmanager
def _logging_failed_release(grant: BaseGrant) -> Iterator[None]:
    """Enclose a release, whose error must not replace the block's own outcome."""
    try:
        yield
    except RaftcoordError as error:
        _log.warning("could not release %s; the client keeps trying: %s", grant.name, error)


@scope
async def _transaction(
    db: Driver, connection: Any, grant: BaseGrant, commit: _Commit
) -> AsyncIterator[None]:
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
        await sessions.before_commit(connection)
        ensure_kept(grant)
        commit.committer = db
