"""Binding of an `AsyncClient` to the event loop that uses it."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from typing import Any
from weakref import finalize

from raftcoord.client.core import Core
from raftcoord.client.errors import Misused
from raftcoord.client.locks.locker import Locker
from raftcoord.client.runtime.background import keep
from raftcoord.client.transport.cluster import ClusterConnection


class LoopBinding:
    """A client's connections in the user's event loop. The background thread renews sessions.

    The connections close when the binding is garbage-collected, so each user must refer to it.
    """

    def __init__(self, core: Core) -> None:
        self._original_core = core
        self._entered: Core | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        # Keeps a parent's locker alive in a forked child: its cleanup would close shared sockets.
        self._lockers: dict[Core, Locker] = {}
        self._tasks: set[asyncio.Task[Any]] = set()

    @property
    def core(self) -> Core:
        """The client's core in the current process."""
        return self._original_core.for_process()

    def enter(self) -> None:
        """Bind the client to the running loop. Raises Misused if it is bound to another one."""
        loop, core = asyncio.get_running_loop(), self.core
        if core is not self._entered:  # the first use, or the first in a forked child
            self._entered, self._loop = core, loop
            # After the loop is closed, no code can release the locks: let them expire.
            for leases in core.all_leases:
                leases.is_wanted = lambda: not loop.is_closed()
        elif loop is not self._loop:
            text = "the client belongs to another event loop; create a new client in this loop"
            raise Misused(text, reason="other-loop")

    @property
    def locker(self) -> Locker:
        """The locker of this event loop. Raises Misused in another loop."""
        self.enter()
        core = self._entered
        assert core is not None
        if core not in self._lockers:
            connection, loop = core.new_connection(), asyncio.get_running_loop()
            self._lockers[core] = core.locker_for(connection)
            finalize(self, _close_dropped, connection, loop, os.getpid()).atexit = False
        return self._lockers[core]

    @property
    def connection(self) -> ClusterConnection:
        """The cluster connection of this event loop."""
        return self.locker.connection

    def can_run(self) -> bool:
        """Return False if the loop is closed, or has stopped and the main thread has ended."""
        loop = self._loop
        if loop is None or loop.is_closed():
            return False
        return loop.is_running() or threading.main_thread().is_alive()

    def call_soon(self, call: Callable[..., object], *args: Any) -> None:
        """Schedule a function or coroutine function from any thread, unless the loop is closed."""
        if self._loop is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self.call, call, *args)

    def run(self, work: Coroutine[Any, Any, None]) -> Future[None]:
        """Run a coroutine in the loop, and return a future for its completion.

        Call it from another thread. Raises RuntimeError if the loop is closed.
        """
        assert self._loop is not None
        try:
            return asyncio.run_coroutine_threadsafe(work, self._loop)
        except RuntimeError:
            work.close()
            raise

    def call(self, call: Callable[..., object], *args: Any) -> None:
        """Call a function in the running loop, or start a task for a coroutine function."""
        result = call(*args)
        if asyncio.iscoroutine(result):
            self.spawn(result)

    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start a task in the running loop, and keep it from being garbage-collected."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def close(self) -> None:
        """Close the client; see `Core.close`. Closing continues if the caller is cancelled."""
        core = self.core
        closing = self.spawn(self._close(core, core.stop_work(asyncio.current_task())))
        if not core.members.waits_for(asyncio.current_task()):
            await asyncio.shield(closing)

    async def _close(self, core: Core, stopping: Future[Any] | None) -> None:
        if stopping is not None:
            with suppress(Misused):  # another call has closed the client meanwhile
                await asyncio.wrap_future(stopping)
        if core in self._lockers and core.background.is_own_process:
            await self._lockers[core].connection.close()
        await core.close_from_loop()


def _close_dropped(
    connection: ClusterConnection, loop: asyncio.AbstractEventLoop, process: int
) -> None:
    """Close a connection without blocking: the garbage collector runs in any thread."""
    if os.getpid() == process and not connection.is_closed:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(lambda: keep(loop.create_task(connection.close())))
