"""Callers that use Python client libraries: raftcoord's, redis-py and kazoo.

All callers share one client in one process, like the tasks or threads of a program. The operation
is `lock` (a lock per caller), `queue` (one lock for all), or raftcoord's `saga`.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from importlib import import_module
from time import perf_counter, sleep
from typing import Any

from bench.load.jobs import DRAIN, PAUSE, Caller, Job, Tally
from bench.load.participants import participants

TTL = 60
Cycle = Callable[[str], Awaitable[None]]
"""Function that runs one operation, given the name of the caller's lock."""


class TaskCaller:
    """Caller that runs as an asyncio task."""

    def __init__(self, cycle: Cycle, name: str, tally: Tally, errors: type[Exception]) -> None:
        self._cycle = cycle
        self._name = name
        self._tally = tally
        self._errors = errors
        self.done: asyncio.Future[None]

    async def connect(self) -> None:
        await self._cycle(self._name)
        self._tally.total += 1

    def begin(self) -> None:
        self.done = asyncio.ensure_future(self._go())

    def close(self) -> None:
        self.done.cancel()

    async def _go(self) -> None:
        while not self._tally.over:
            began = perf_counter()
            try:
                await self._cycle(self._name)
            except self._errors as error:
                self._tally.errors[f"{type(error).__name__}: {error}"[:160]] += 1
                await asyncio.sleep(PAUSE)
            else:
                self._tally.add(perf_counter() - began)


class ThreadCaller:
    """Caller that runs in a thread, for blocking clients."""

    def __init__(
        self, cycle: Callable[[str], None], name: str, tally: Tally, errors: type[Exception]
    ) -> None:
        self._cycle = cycle
        self._name = name
        self._tally = tally
        self._errors = errors
        self._loop = asyncio.get_running_loop()
        self.done: asyncio.Future[None] = self._loop.create_future()

    async def connect(self) -> None:
        await asyncio.to_thread(self._cycle, self._name)
        self._tally.total += 1

    def begin(self) -> None:
        threading.Thread(target=self._go, daemon=True).start()

    def close(self) -> None:
        """Do nothing: the daemon thread ends with the generator's process."""

    def _go(self) -> None:
        while not self._tally.over:
            began = perf_counter()
            try:
                self._cycle(self._name)
            except self._errors as error:
                self._tally.errors[f"{type(error).__name__}: {error}"[:160]] += 1
                sleep(PAUSE)
            else:
                self._tally.add(perf_counter() - began)
        self._loop.call_soon_threadsafe(self.done.set_result, None)


@asynccontextmanager
async def open_callers(job: Job, tally: Tally) -> AsyncIterator[Sequence[Caller]]:
    """Open the shared client and yield the job's callers. Raises OSError."""
    names = [
        job.prefix if job.operation == "queue" else f"{job.prefix}-{n}" for n in range(job.callers)
    ]
    openers = _THREAD_OPENERS if job.threads else _OPENERS
    opener = _sagas if job.operation == "saga" else openers[job.system]
    async with opener(job, names, tally) as callers:
        yield callers


@asynccontextmanager
async def _sagas(job: Job, names: list[str], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
    from raftcoord.client import AsyncClient, RaftcoordError

    async with participants(job.host) as urls, AsyncClient(f"{job.host}:{job.port}") as client:

        async def cycle(_name: str) -> None:
            saga = await client.saga(urls)
            decision = await saga.wait(DRAIN, until="finished")
            if decision != "commit":
                raise RaftcoordError(f"a saga's decision after {DRAIN:g} s is {decision}")

        yield [TaskCaller(cycle, name, tally, RaftcoordError) for name in names]


@asynccontextmanager
async def _raftcoord(job: Job, names: list[str], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
    from raftcoord.client import AsyncClient, RaftcoordError

    async with AsyncClient(f"{job.host}:{job.port}") as client:

        async def cycle(name: str) -> None:
            async with client.lock(name, ttl=TTL, wait=TTL):
                pass

        yield [TaskCaller(cycle, name, tally, RaftcoordError) for name in names]


@asynccontextmanager
async def _redis(job: Job, names: list[str], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
    redis: Any = import_module("redis.asyncio")

    # One connection per caller, so that the pool is not the bottleneck.
    client = redis.Redis(host=job.host, port=job.port, max_connections=job.callers + 1)
    try:

        async def cycle(name: str) -> None:
            async with client.lock(name, timeout=TTL, blocking_timeout=TTL):
                pass

        yield [TaskCaller(cycle, name, tally, redis.RedisError) for name in names]
    finally:
        await client.aclose()


@asynccontextmanager
async def _zookeeper(job: Job, names: list[str], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
    kazoo: Any = import_module("kazoo.client")
    client = kazoo.KazooClient(hosts=f"{job.host}:{job.port}", timeout=30)
    await asyncio.to_thread(client.start)
    try:

        def cycle(name: str) -> None:
            with client.Lock(f"/bench/{name}"):
                pass

        yield [ThreadCaller(cycle, name, tally, kazoo.KazooException) for name in names]
    finally:
        await asyncio.to_thread(client.stop)
        client.close()


@asynccontextmanager
async def _raftcoord_threads(
    job: Job, names: list[str], tally: Tally
) -> AsyncIterator[Sequence[Caller]]:
    from raftcoord.client import Client, RaftcoordError

    client = Client(f"{job.host}:{job.port}")
    try:

        def cycle(name: str) -> None:
            with client.lock(name, ttl=TTL, wait=TTL):
                pass

        yield [ThreadCaller(cycle, name, tally, RaftcoordError) for name in names]
    finally:
        await asyncio.to_thread(client.close)


@asynccontextmanager
async def _redis_threads(
    job: Job, names: list[str], tally: Tally
) -> AsyncIterator[Sequence[Caller]]:
    redis: Any = import_module("redis")
    client = redis.Redis(host=job.host, port=job.port, max_connections=job.callers + 1)
    try:

        def cycle(name: str) -> None:
            with client.lock(name, timeout=TTL, blocking_timeout=TTL):
                pass

        yield [ThreadCaller(cycle, name, tally, redis.RedisError) for name in names]
    finally:
        client.close()


_OPENERS = {"raftcoord": _raftcoord, "redis": _redis, "zookeeper": _zookeeper}
_THREAD_OPENERS = {"raftcoord": _raftcoord_threads, "redis": _redis_threads}
