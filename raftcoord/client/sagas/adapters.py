"""Adapters that let one coroutine work with `Client` and with `AsyncClient`.

With `Client` the coroutine never suspends and needs no event loop, so a step runs in the caller's
thread like any other blocking function.
"""

import asyncio
import inspect
import time
from collections.abc import Callable, Collection, Coroutine
from concurrent import futures
from typing import Any, TypeVar

from raftcoord.client.aio.client import AsyncClient
from raftcoord.client.runtime import threads, waits
from raftcoord.client.runtime.callables import ensure_finished
from raftcoord.client.sagas.messages import Message
from raftcoord.client.sync.client import Client
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.coroutines import complete

T = TypeVar("T")
StepFunction = Callable[[Message], Any]


async def resolve(value: Any) -> Any:
    """Return the result of a method of either client."""
    return await value if inspect.isawaitable(value) else value


class BlockingAdapter:
    """Adapter for `Client`, with a thread for each concurrent job."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.connection = client._core.connection

    def execute(self, coroutine: Coroutine[Any, Any, T]) -> Any:
        """Return what the client's user expects: the result, or for asyncio the coroutine."""
        return complete(coroutine)

    async def request(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine that uses `connection`."""
        return self.client._core.background.run(coroutine)

    async def call(self, function: StepFunction, message: Message, timeout: float | None) -> Any:
        """Call a step. The timeout has no effect, because a thread cannot be interrupted."""
        return ensure_finished(function, function(message))

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> Any:
        """Start a job and return its future."""
        future = futures.Future[None]()

        def run() -> None:
            try:
                future.set_result(self.execute(coroutine))
            except BaseException as error:  # noqa: BLE001  # re-raised by `future.result`
                future.set_exception(error)

        future.set_running_or_notify_cancel()
        threads.start("raftcoord-saga", run)
        return future

    async def wait_for_any(self, jobs: Collection[Any]) -> None:
        waits.for_any(jobs)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251  # there is no event loop


class AsyncAdapter:
    """Adapter for `AsyncClient`; see `BlockingAdapter` for the methods."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client

    @property
    def connection(self) -> ClusterConnection:
        return self.client._binding.connection

    def execute(self, coroutine: Coroutine[Any, Any, T]) -> Any:
        return coroutine

    async def request(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return await coroutine

    async def call(self, function: StepFunction, message: Message, timeout: float | None) -> Any:
        try:
            async with asyncio.timeout(timeout):
                return ensure_finished(function, await resolve(function(message)))
        except asyncio.CancelledError as error:
            if (task := asyncio.current_task()) is not None and task.cancelling():
                raise
            raise RuntimeError("the step awaited a cancelled task") from error

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> Any:
        return asyncio.create_task(coroutine)

    async def wait_for_any(self, jobs: Collection[Any]) -> None:
        await asyncio.wait(jobs, return_when=asyncio.FIRST_COMPLETED)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
