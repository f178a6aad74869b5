"""Treats a worker's run as Django treats a request: its database connections end with it.

Django opens a connection for each thread, and closes it only at the end of a request. A worker
would otherwise exhaust a pool, and never replace a connection that a database's restart has ended.
Django is imported only if the program has done so.
"""

import logging
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from importlib import import_module
from typing import Any

_log = logging.getLogger("raftcoord.sagas")


def _is_used() -> bool:
    return "django.db" in sys.modules and import_module("django.conf").settings.configured


def close_connections(*, only_broken: bool = False) -> None:
    """Close this thread's connections, or return them to their pools."""
    if not _is_used():
        return
    for connection in import_module("django.db").connections.all(initialized_only=True):
        try:
            if not only_broken or _is_broken(connection):
                connection.close()
        except Exception:  # noqa: BLE001  # the other connections must still be closed
            _log.exception("cannot close Django's connection %s", connection.alias)


def _is_broken(connection: Any) -> bool:
    is_suspect = connection.connection is not None and connection.errors_occurred
    return bool(is_suspect and not connection.in_atomic_block and not connection.is_usable())


@asynccontextmanager
async def own_thread() -> AsyncIterator[None]:
    """Give a task its own thread for Django's queries, as Django's ASGI handler does."""
    if not _is_used():
        yield
        return
    asgiref = import_module("asgiref.sync")
    async with asgiref.ThreadSensitiveContext() as context:
        # In an ASGI request or under `async_to_sync`, as in a test, the thread stays the caller's.
        has_caller = getattr(asgiref.AsyncToSync.executors, "current", None) is not None
        is_own = context.token is not None and not has_caller
        try:
            yield
        finally:
            await asgiref.sync_to_async(close_connections)(only_broken=not is_own)


async def await_thread() -> None:
    """Wait until Django's thread has ended the call of a cancelled step, which goes on there."""
    if _is_used():
        await import_module("asgiref.sync").sync_to_async(lambda: None)()
