"""Treats a worker's run as Django treats a request: its database connections end with it.

Django opens a connection for each thread, and closes it only at the end of a request. A worker
would otherwise exhaust a pool, and never replace a connection that a database's restart has ended.
Django is imported only if the program has done so.

The queries of a coroutine go through asgiref's `sync_to_async`, which runs them in the first of:

1. the caller's thread, in an ASGI request or under `async_to_sync`, as in a test;
2. the thread of the run's own `ThreadSensitiveContext`;
3. one thread for the whole process.
"""

import asyncio
import logging
import sys
from collections.abc import Awaitable
from contextvars import ContextVar
from functools import cache
from importlib import import_module
from typing import Any, Final

from raftcoord.client.runtime.background import keep

_RUNS_LOOP: Final = ContextVar[object]("raftcoord_runs_loop", default=None)
"""The event loop of the current run, if that has its own thread."""
_log = logging.getLogger("raftcoord.sagas")


def _is_used() -> bool:
    return "django.db" in sys.modules and import_module("django.conf").settings.configured


def is_in_memory() -> bool:
    """Return whether Django has a SQLite database in memory, as its tests do by default."""
    if not _is_used():
        return False
    databases = import_module("django.db").connections.settings.values()
    names = [str(each["NAME"]) for each in databases if _is_sqlite(each["ENGINE"])]
    return any(name == ":memory:" or "mode=memory" in name for name in names)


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


class AsyncRuns:
    """The runs of one asyncio worker, each of which gets a suitable thread for its queries."""

    def __init__(self) -> None:
        self._closing: asyncio.Future[None] | None = None

    async def execute(self, run: Awaitable[None]) -> None:
        """Await a run, and then close the connections that the next run must not use."""
        if not _is_used() or _is_thread_blocked():
            await run
        elif _has_callers_thread():
            try:
                await run
            finally:
                await _close_in_thread(only_broken=True)
        elif any(map(_is_sqlite, _engines())) and not _is_inside_shared_thread():
            # SQLite has no row locks, so concurrent steps would lose updates or fail as "locked".
            await run
            self._close_later()
        else:
            await _in_own_thread(run)

    def _close_later(self) -> None:
        """Close broken connections, without waiting behind another run's query."""
        can_break = not all(map(_is_sqlite, _engines()))
        if can_break and (self._closing is None or self._closing.done()):
            self._closing = asyncio.ensure_future(_close_in_thread(only_broken=True))
            keep(self._closing)


async def await_thread() -> None:
    """Wait until Django's thread has ended the call of a cancelled step, which goes on there."""
    if _is_used() and not _is_thread_blocked():
        await _asgiref().sync_to_async(lambda: None)()


async def _in_own_thread(run: Awaitable[None]) -> None:
    """Give the current task its own thread for Django's queries, as Django's ASGI handler does."""
    _RUNS_LOOP.set(asyncio.get_running_loop())
    async with _asgiref().ThreadSensitiveContext() as context:
        try:
            await run
        finally:
            await _close_in_thread(only_broken=context.token is None)  # None: inside another run


async def _close_in_thread(*, only_broken: bool) -> None:
    await _asgiref().sync_to_async(close_connections)(only_broken=only_broken)


def _asgiref() -> Any:
    return import_module("asgiref.sync")


def _engines() -> list[str]:
    return [each["ENGINE"] for each in import_module("django.db").connections.settings.values()]


@cache
def _is_sqlite(engine: str) -> bool:
    try:
        backend = import_module("django.db.utils").load_backend(engine)
    except import_module("django.core.exceptions").ImproperlyConfigured:
        return False  # its driver is missing, so this process does not use it
    return bool(backend.DatabaseWrapper.vendor == "sqlite")


def _has_callers_thread() -> bool:
    asgiref = _asgiref()
    if getattr(asgiref.AsyncToSync.executors, "current", None) is not None:
        return True
    has_context = asgiref.SyncToAsync.thread_sensitive_context.get(None) is not None
    return has_context and _RUNS_LOOP.get() is not asyncio.get_running_loop()


def _is_inside_shared_thread() -> bool:
    """Return whether a call in the process's one thread has started this event loop."""
    return bool(_asgiref().SyncToAsync.deadlock_context.get(False))


def _is_thread_blocked() -> bool:
    """Return whether this event loop blocks the caller's thread, like `asyncio.run` in a view."""
    # asgiref leaves the attribute in a thread after the call, so its loop may have ended long ago.
    outer = getattr(_asgiref().SyncToAsync.threadlocal, "main_event_loop", None)
    return outer is not None and outer.is_running() and _has_callers_thread()
