"""The pools of psycopg that the library has opened, and must therefore close.

From Python 3.13 on, a blocking pool that is still open delays the exit by 5 s for each of its four
threads. A pool cannot be opened twice, so it stays open until its process or event loop ends.
"""

from __future__ import annotations

import asyncio
import inspect
import os
from typing import Any, Final
from weakref import WeakKeyDictionary

from raftcoord import _exit_calls
from raftcoord.client.runtime.interpreter.last_exit import (
    call_after_exit_functions,
    is_last_call_due,
)

CLOSE_TIMEOUT: Final = 1.0
"""Seconds to wait for a pool's threads or tasks, which may be connecting to a dead host."""
_opened: Final = WeakKeyDictionary[Any, object]()
"""For each pool, the id of the process, or the event loop, in which it was opened."""


def adopt(pool: Any) -> None:
    """Note a pool that is about to be opened, unless the application has opened it."""
    if pool.closed:
        is_async = inspect.iscoroutinefunction(pool.close)
        _opened[pool] = asyncio.get_running_loop() if is_async else os.getpid()


def _opened_in(place: object) -> list[Any]:
    return [pool for pool, where in _opened.copy().items() if where == place]


async def close_in_loop() -> None:
    """Close the pools of the running event loop."""
    for pool in _opened_in(asyncio.get_running_loop()):
        await pool.close(CLOSE_TIMEOUT)


def _close_at_exit() -> None:
    for pool in _opened_in(os.getpid()):  # a forked child must not end its parent's connections
        pool.close(CLOSE_TIMEOUT)


def _close_unless_postponed() -> None:
    if not is_last_call_due():
        _close_at_exit()


# The application's exit functions may use the pool, whenever it has registered them.
call_after_exit_functions(_close_at_exit)
_exit_calls.callback(_close_unless_postponed)
