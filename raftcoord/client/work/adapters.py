"""Adapters that let one coroutine work with `Client` and with `AsyncClient`.

With `Client` the coroutine never suspends and needs no event loop, so a program's function runs in
the caller's thread like any other blocking function.
"""

import asyncio
import inspect
import threading
from collections.abc import Callable, Collection, Coroutine
from concurrent import futures
from contextlib import suppress
from contextvars import copy_context
from typing import Any, TypeVar

from raftcoord.client.aio.client import AsyncClient
from raftcoord.client.core import Core
from raftcoord.client.locks.locker import Locker
from raftcoord.client.runtime import threads, waits
from raftcoord.client.runtime.callables import is_coroutine_function
from raftcoord.client.sync.client import Client
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.work import django_requests
from raftcoord.errors import Malformed
from raftcoord.shared import arguments
from raftcoord.shared.coroutines import complete

T = TypeVar("T")
Work = Coroutine[Any, Any, None]
Following = Callable[[], Work | None]
Event = threading.Event | asyncio.Event


async def resolve(value: Any) -> Any:
    """Return the result of a method of either client."""
    return await value if inspect.isawaitable(value) else value


class BlockingAdapter:
    """Adapter for `Client`, with a thread for each concurrent job."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.core = client._core
        self.locker = self.core.locker
        self.connection = self.core.connection

    def execute(self, coroutine: Coroutine[Any, Any, T]) -> Any:
        """Return what the client's user expects: the result, or for asyncio the coroutine."""
        return complete(coroutine)

    async def request(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine that uses `connection`."""
        return self.client._core.background.run(coroutine)

    def call_later(self, seconds: float, function: Callable[[], object]) -> Any:
        """Call a function after a delay, unless `cancel` is called on the result."""
        timer = threading.Timer(seconds, function)
        timer.daemon = True
        with suppress(RuntimeError):  # the step must go ahead even if no thread can start
            timer.start()
        return timer

    def spawn(self, coroutine: Work, following: Following | None = None) -> Any:
        """Start a job and return its future. Each of its runs has a new thread.

        Args:
            coroutine: executes the first run.
            following: called in the job after each run, to get the next one.
        """
        future = futures.Future[None]()
        context = copy_context()  # a thread may inherit the context in which it is started

        def run(work: Work) -> None:
            try:
                try:
                    self.execute(work)
                finally:
                    django_requests.close_connections()
                if following is None or (further := following()) is None:
                    future.set_result(None)
                else:
                    context.copy().run(threads.start, "raftcoord-saga", run, further)
            except BaseException as error:  # noqa: BLE001  # re-raised by `future.result`
                future.set_exception(error)

        future.set_running_or_notify_cancel()
        threads.start("raftcoord-saga", run, coroutine)
        return future

    def watch(self, future: futures.Future[Any]) -> Any:
        """Return a future of the background thread in the form that `wait_for_any` takes."""
        return future

    async def wait_for_any(self, jobs: Collection[Any], seconds: float | None = None) -> None:
        waits.for_any(jobs, seconds)

    def new_event(self) -> Event:
        return waits.new_event()

    async def sleep(self, seconds: float, stop: Any) -> None:
        """Wait until the time has passed or the event is set."""
        stop.wait(seconds)


class AsyncAdapter:
    """Adapter for `AsyncClient`; see `BlockingAdapter` for the methods."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self._runs = django_requests.AsyncRuns()

    @property
    def core(self) -> Core:
        self.client._binding.enter()
        return self.client._binding.core

    @property
    def locker(self) -> Locker:
        return self.client._binding.locker

    @property
    def connection(self) -> ClusterConnection:
        return self.client._binding.connection

    def execute(self, coroutine: Coroutine[Any, Any, T]) -> Any:
        return coroutine

    async def request(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return await coroutine

    def spawn(self, coroutine: Work, following: Following | None = None) -> Any:
        job = (
            self._runs.execute(coroutine)
            if following is None
            else self._chain(coroutine, following)
        )
        task = asyncio.create_task(job)
        task.add_done_callback(lambda _: coroutine.close())  # it may never have started
        return task

    async def _chain(self, coroutine: Work, following: Following) -> None:
        await self.spawn(coroutine)
        while (further := following()) is not None:
            await self.spawn(further)

    def call_later(self, seconds: float, function: Callable[[], object]) -> Any:
        return asyncio.get_running_loop().call_later(seconds, function)

    def watch(self, future: futures.Future[Any]) -> Any:
        return asyncio.wrap_future(future)

    async def wait_for_any(self, jobs: Collection[Any], seconds: float | None = None) -> None:
        await asyncio.wait(jobs, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)

    def new_event(self) -> Event:
        return asyncio.Event()

    async def sleep(self, seconds: float, stop: Any) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await stop.wait()


Adapter = BlockingAdapter | AsyncAdapter


def adapter_for(client: object) -> Adapter:
    """Return the adapter for an argument that must be a client. Raises WrongType."""
    if not isinstance(client, Client | AsyncClient):
        text = f"client must be a Client or an AsyncClient, not {type(client).__name__}"
        raise arguments.WrongType(text, field="client", allowed="Client, AsyncClient")
    return BlockingAdapter(client) if isinstance(client, Client) else AsyncAdapter(client)


def check_work_options(client: object, concurrency: object, stop: Any) -> None:
    """Raise Malformed unless these arguments of `work` suit each other."""
    if type(concurrency) is not int or concurrency < 1:
        text = f"concurrency is {concurrency!r}; allowed: 1 or more"
        raise Malformed(text, field="concurrency", allowed="1 or more")
    is_async = isinstance(client, AsyncClient)
    if stop is not None and not (
        hasattr(stop, "is_set") and is_coroutine_function(stop.wait) == is_async
    ):
        allowed = "an asyncio.Event" if is_async else "a threading.Event"
        text = f"with this client, stop must be {allowed}"
        raise arguments.WrongType(text, field="stop", allowed=allowed)
