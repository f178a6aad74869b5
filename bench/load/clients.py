"""Callers that use Python client libraries: raftcoord's, redis-py and kazoo.

All callers share one client in one process, like the tasks or threads of a program. The operation
is `lock` (a lock per caller), `queue` (one lock for all), or raftcoord's `saga`. For threads,
`unconfirmed` is `lock` with raftcoord's `wait_for_release=False`.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager
from functools import partial
from importlib import import_module
from time import perf_counter, sleep
from typing import Any

from bench.load.jobs import DRAIN, PAUSE, Caller, Job, Tally
from bench.load.participants import participants

TTL = 60
AsyncLock = Callable[[str], AbstractAsyncContextManager[object]]
Lock = Callable[[str], AbstractContextManager[object]]
"""Function that returns the lock with a name. One operation enters and leaves it."""


class TaskCaller:
    """Caller that runs as an asyncio task."""

    def __init__(self, lock: AsyncLock, name: str, tally: Tally, errors: type[Exception]) -> None:
        self._lock = lock
        self._name = name
        self._tally = tally
        self._errors = errors
        self.done: asyncio.Future[None]

    async def connect(self) -> None:
        await self._cycle(perf_counter())
        self._tally.total += 1

    def begin(self) -> None:
        self.done = asyncio.ensure_future(self._go())

    def close(self) -> None:
        self.done.cancel()

    async def _cycle(self, began: float) -> None:
        async with self._lock(self._name):
            self._tally.grant(self, perf_counter() - began)

    async def _go(self) -> None:
        while not self._tally.over:
            began = perf_counter()
            try:
                await self._cycle(began)
            except self._errors as error:
                self._tally.errors[f"{type(error).__name__}: {error}"[:160]] += 1
                await asyncio.sleep(PAUSE)
            else:
                self._tally.add(perf_counter() - began)


class ThreadCaller:
    """Caller that runs in a thread, for blocking clients."""

    def __init__(self, lock: Lock, name: str, tally: Tally, errors: type[Exception]) -> None:
        self._lock = lock
        self._name = name
        self._tally = tally
        self._errors = errors
        self._loop = asyncio.get_running_loop()
        self.done: asyncio.Future[None] = self._loop.create_future()

    async def connect(self) -> None:
        await asyncio.to_thread(self._cycle, perf_counter())
        self._tally.total += 1

    def begin(self) -> None:
        threading.Thread(target=self._go, daemon=True).start()

    def close(self) -> None:
        """Do nothing: the daemon thread ends with the generator's process."""

    def _cycle(self, began: float) -> None:
        with self._lock(self._name):
            self._tally.grant(self, perf_counter() - began)

    def _go(self) -> None:
        while not self._tally.over:
            began = perf_counter()
            try:
                self._cycle(began)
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

        @asynccontextmanager
        async def finished(_name: str) -> AsyncIterator[None]:
            saga = await client.saga(urls)
            decision = await saga.wait(DRAIN, until="finished")
            if decision != "commit":
                raise RaftcoordError(f"a saga's decision after {DRAIN:g} s is {decision}")
            yield

        yield [TaskCaller(finished, name, tally, RaftcoordError) for name in names]


@asynccontextmanager
async def _raftcoord(job: Job, names: list[str], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
    from raftcoord.client import AsyncClient, RaftcoordError

    async with AsyncClient(f"{job.host}:{job.port}") as client:
        lock = partial(client.lock, ttl=TTL, wait=TTL)
        yield [TaskCaller(lock, name, tally, RaftcoordError) for name in names]


@asynccontextmanager
async def _redis(job: Job, names: list[str], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
    redis: Any = import_module("redis.asyncio")

    # One connection per caller, so that the pool is not the bottleneck.
    client = redis.Redis(host=job.host, port=job.port, max_connections=job.callers + 1)
    try:
        lock = partial(client.lock, timeout=TTL, blocking_timeout=TTL)
        yield [TaskCaller(lock, name, tally, redis.RedisError) for name in names]
    finally:
        await client.aclose()


@asynccontextmanager
async def _zookeeper(job: Job, names: list[str], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
    kazoo: Any = import_module("kazoo.client")
    client = kazoo.KazooClient(hosts=f"{job.host}:{job.port}", timeout=30)
    await asyncio.to_thread(client.start)
    try:

        def lock(name: str) -> Any:
            return client.Lock(f"/bench/{name}")

        yield [ThreadCaller(lock, name, tally, kazoo.KazooException) for name in names]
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
        lock = partial(client.lock, ttl=TTL, wait=TTL)
        if job.operation == "unconfirmed":
            lock = partial(lock, wait_for_release=False)
        yield [ThreadCaller(lock, name, tally, RaftcoordError) for name in names]
    finally:
        await asyncio.to_thread(client.close)


@asynccontextmanager
async def _redis_threads(
    job: Job, names: list[str], tally: Tally
) -> AsyncIterator[Sequence[Caller]]:
    redis: Any = import_module("redis")
    client = redis.Redis(host=job.host, port=job.port, max_connections=job.callers + 1)
    try:
        lock = partial(client.lock, timeout=TTL, blocking_timeout=TTL)
        yield [ThreadCaller(lock, name, tally, redis.RedisError) for name in names]
    finally:
        client.close()


_OPENERS = {"raftcoord": _raftcoord, "redis": _redis, "zookeeper": _zookeeper}
_THREAD_OPENERS = {"raftcoord": _raftcoord_threads, "redis": _redis_threads}
