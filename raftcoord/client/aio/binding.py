"""Binding of an `AsyncClient` to the event loop that uses it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from raftcoord.client.core import Core
from raftcoord.client.errors import Misused
from raftcoord.client.locks.locker import Locker
from raftcoord.client.transport.cluster import ClusterConnection


class LoopBinding:
    """A client's connections in the user's event loop. The background thread renews sessions."""

    def __init__(self, core: Core) -> None:
        self._original_core = core
        self._entered: Core | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._locker: Locker | None = None
        self._callback_tasks: set[asyncio.Task[Any]] = set()

    @property
    def core(self) -> Core:
        """The client's core in the current process."""
        return self._original_core.for_process()

    def enter(self) -> None:
        """Bind the client to the running loop. Raises Misused if it is bound to another one."""
        loop, core = asyncio.get_running_loop(), self.core
        if core is not self._entered:  # the first use, or the first in a forked child
            self._entered, self._loop, self._locker = core, loop, None
            # After the loop is closed, no code can release the locks: let them expire.
            core.leases.is_wanted = lambda: not loop.is_closed()
        elif loop is not self._loop:
            text = "the client belongs to another event loop; create a new client in this loop"
            raise Misused(text, reason="other-loop")

    @property
    def locker(self) -> Locker:
        """The locker of this event loop. Raises Misused in another loop."""
        self.enter()
        if self._locker is None:
            self._locker = self.core.locker_for(self.core.new_connection())
        return self._locker

    @property
    def connection(self) -> ClusterConnection:
        """The cluster connection of this event loop."""
        return self.locker.connection

    def call_soon(self, call: Callable[..., object], *args: Any) -> None:
        """Schedule a function or coroutine function from any thread, unless the loop is closed."""
        if self._loop is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._call, call, *args)

    def run(self, call: Callable[..., object], *args: Any) -> Future[None]:
        """Run a function or coroutine function in the loop, and return a future for its completion.

        Call it from another thread. Raises RuntimeError if the loop is closed.
        """
        assert self._loop is not None

        async def done() -> None:
            result = call(*args)
            if asyncio.iscoroutine(result):
                await result

        running = done()
        try:
            return asyncio.run_coroutine_threadsafe(running, self._loop)
        except RuntimeError:
            running.close()
            raise

    def _call(self, call: Callable[..., object], *args: Any) -> None:
        result = call(*args)
        if asyncio.iscoroutine(result):
            task = asyncio.get_running_loop().create_task(result)
            self._callback_tasks.add(task)
            task.add_done_callback(self._callback_tasks.discard)

    async def close(self) -> None:
        """Release everything the client holds, and close its connections."""
        if self._locker is not None:
            await self._locker.connection.close()
        await asyncio.get_running_loop().run_in_executor(None, self.core.close)
