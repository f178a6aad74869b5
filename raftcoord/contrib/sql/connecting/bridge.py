"""Lets the relay's thread use an asynchronous connection.

Recovery blocks, in its requests to the cluster too, so it cannot run in an event loop. A blocking
driver would not get the application's hooks, which expect their own. So the connection stays in an
event loop, and `Driver.bridged` passes it each statement and waits for the result.

That loop should be the application's. A hook may use its objects, such as the HTTP session that
fetches a token, and a function may take its connection from a pool that belongs to it.

A task of the loop holds the connection. A loop that ends cancels its tasks, and so closes the
connection even while the relay waits for the cluster. Otherwise aiosqlite's thread would keep the
process from exiting.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, AsyncExitStack, contextmanager, suppress
from functools import partial
from typing import Any, TypeVar

from raftcoord.client import Misused
from raftcoord.client.runtime import threads
from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.operations.driver import Driver

T = TypeVar("T")
Opener = Callable[[], AbstractAsyncContextManager[Any]]


@contextmanager
def bridged(opener: Opener, loop: asyncio.AbstractEventLoop | None) -> Iterator[Driver]:
    """Yield a blocking driver for an asynchronous connection.

    Args:
        loop: runs in another thread. With None, the connection gets a loop of its own.
    """
    if loop is None:
        with _own_loop() as own, bridged(opener, own) as driver:
            yield driver
        return
    if loop is asyncio._get_running_loop():
        text = "the relay would block its connection's event loop: call it by asyncio.to_thread"
        raise Misused(text, reason="blocked-loop")
    call = partial(_call, loop)
    holder = _Holder(opener)
    driver = call(holder.open())
    try:
        yield driver.bridged(call)
    finally:
        if loop.is_running():
            call(holder.close())


def _call(loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        result = asyncio.run_coroutine_threadsafe(coroutine, loop)
    except RuntimeError:  # the loop is closed
        coroutine.close()
        raise
    return result.result()


class _Holder:
    """The task that keeps a connection open. Its methods run in the event loop."""

    def __init__(self, opener: Opener) -> None:
        self._opener = opener
        self._opened = Future[Driver]()

    async def open(self) -> Driver:
        self._task = asyncio.create_task(self._hold())
        return await asyncio.wrap_future(self._opened)

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _hold(self) -> None:
        with suppress(Exception):  # a lost connection may also fail to close
            async with AsyncExitStack() as exits:
                try:
                    connection = await exits.enter_async_context(self._opener())
                    driver = await databases.asynchronous(connection, twin="`def`", begins=True)
                except Exception as error:  # noqa: BLE001  # re-raised by `open`
                    self._opened.set_exception(error)
                    return
                # An orderly close would wait for a database that hangs.
                exits.push_async_callback(driver.disconnect)
                self._opened.set_result(driver)
                await asyncio.Event().wait()


@contextmanager
def _own_loop() -> Iterator[asyncio.AbstractEventLoop]:
    started = Future[asyncio.AbstractEventLoop]()
    ended = Future[None]()

    async def idle() -> None:
        started.set_result(asyncio.get_running_loop())
        await asyncio.wrap_future(ended)

    thread = threads.start("raftcoord-relay-loop", lambda: asyncio.run(idle()))
    try:
        yield started.result()
    finally:
        ended.set_result(None)
        thread.join()
