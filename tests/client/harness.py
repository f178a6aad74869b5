"""An in-memory cluster, and drivers that run one scenario with both kinds of client.

A scenario is a coroutine function that takes a `Driver`. It runs with `AsyncClient` in an event
loop, and with `Client` in a plain thread, in which it never suspends.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, TypeVar

from cluster.harness.waiting import wait_for
from raftcoord.client import AsyncClient, Change, Client
from raftcoord.testing import MemoryCluster
from raftcoord.testing.server import InMemoryServer
from tests.server.controlled import ControlledServer

WAIT_TIMEOUT = 60.0
"""Seconds that a test waits for an expected event."""
T = TypeVar("T")


class InspectedCluster(MemoryCluster):
    """A `MemoryCluster` with helpers that inspect the server's state."""

    _server_class = ControlledServer

    def until(self, condition: Callable[[InMemoryServer], bool]) -> None:
        """Wait until the condition is true in the server's thread."""
        wait_for(lambda: self.do(condition), "the server's state", WAIT_TIMEOUT, interval=0.002)

    def holders(self, name: str) -> list[str]:
        """Return the owners that hold a lock."""
        return self.do(lambda server: [one.owner for one in server.machine.locks.get(name).holders])

    def queue(self, name: str) -> int:
        """Return the number of waiters for a lock."""
        return self.do(lambda server: server.machine.locks.get(name).queue)


def listed_transactions(client: Client, query: str = "") -> list[dict[str, Any]]:
    """Return the cluster's list of transactions, for which the client has no method."""
    return client._core.request("GET", f"/v1/transactions{query}").value["transactions"]


class Driver(ABC):
    """Adapter that hides whether `client` is blocking or asynchronous."""

    client: Any

    def __init__(self, cluster: InspectedCluster) -> None:
        self.cluster = cluster

    def put(self, target: str) -> None:
        """Send a PUT without fields."""
        with Client(self.cluster.address) as other:
            other._core.request("PUT", target, {})

    def request_as_operator(self, method: str, target: str) -> None:
        """Send a request from a separate client."""
        with Client(self.cluster.address) as other:
            other._core.request(method, target)

    async def call(self, value: Any) -> Any:
        """Return the result of a client call, awaiting it if needed."""
        return await value if inspect.isawaitable(value) else value

    @asynccontextmanager
    async def inside(self, manager: Any) -> AsyncIterator[Any]:
        """Enter a synchronous or asynchronous context manager."""
        if hasattr(manager, "__aenter__"):
            async with manager as entered:
                yield entered
        else:
            with manager as entered:
                yield entered

    @abstractmethod
    def run(self, scenario: Callable[[Driver], Awaitable[None]], **options: Any) -> None:
        """Run a scenario with a client created with these options."""

    @abstractmethod
    def spawn(self, scenario: Callable[[], Awaitable[T]]) -> Any:
        """Start a scenario in another task or thread, and so as another owner."""

    @abstractmethod
    async def join(self, other: Any) -> Any:
        """Wait for a spawned scenario, and return its result or raise its exception."""

    @abstractmethod
    async def pause(self) -> None:
        """Let other tasks or threads run briefly."""

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait until the condition is true."""
        end = time.monotonic() + WAIT_TIMEOUT
        while not condition():
            assert time.monotonic() < end, "timed out waiting for the condition"
            await self.pause()


class AsyncDriver(Driver):
    """Driver for `AsyncClient`."""

    client: AsyncClient

    def run(self, scenario: Callable[[Driver], Awaitable[None]], **options: Any) -> None:
        async def main() -> None:
            # A client created by the cluster notices `advance` at once.
            async with self.cluster.async_client(**options) as self.client:
                async with asyncio.timeout(3 * WAIT_TIMEOUT):
                    await scenario(self)

        asyncio.run(main())

    def spawn(self, scenario: Callable[[], Awaitable[T]]) -> Any:
        return asyncio.ensure_future(scenario())

    async def join(self, other: Any) -> Any:
        return await other

    async def pause(self) -> None:
        await asyncio.sleep(0.002)


class SyncDriver(Driver):
    """Driver for `Client`."""

    client: Client

    def run(self, scenario: Callable[[Driver], Awaitable[None]], **options: Any) -> None:
        with self.cluster.client(**options) as self.client:
            drive(scenario(self))

    def spawn(self, scenario: Callable[[], Awaitable[T]]) -> Any:
        return _Thread(scenario)

    async def join(self, other: Any) -> Any:
        return other.result()

    async def pause(self) -> None:
        time.sleep(0.002)


class _Thread(threading.Thread):
    def __init__(self, scenario: Callable[[], Awaitable[Any]]) -> None:
        super().__init__(daemon=True)
        self._scenario = scenario
        self._value: Any = None
        self._error: BaseException | None = None
        self.start()

    def run(self) -> None:
        try:
            self._value = drive(self._scenario())
        except BaseException as error:  # noqa: BLE001
            self._error = error

    def result(self) -> Any:
        self.join(WAIT_TIMEOUT)
        assert not self.is_alive(), "the thread did not finish"
        if self._error is not None:
            raise self._error
        return self._value


def drive(coroutine: Any) -> Any:
    """Run a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as ended:
        return ended.value
    raise AssertionError("a blocking client never suspends")


async def run_empty_block(driver: Driver, transaction: Any) -> None:
    """Enter and leave the transaction's block."""
    async with driver.inside(transaction):
        pass


async def next_change(driver: Driver, watch: Any) -> Change:
    """Return the next change of a watch."""
    change = await watch.__anext__() if hasattr(watch, "__anext__") else next(watch)
    assert isinstance(change, Change)
    return change
