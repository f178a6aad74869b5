"""Callers that use Python client libraries: raftcoord's, grpcio for etcd, redis-py and kazoo.

All callers share one client in one process, like the tasks or threads of a program. The operation
is `lock` (a lock per caller), `new` (a lock per cycle), `queue` (one lock for all), or raftcoord's
`saga`. Threads have three more:

- `unconfirmed`: `lock` with raftcoord's `wait_for_release=False`.
- `watch`: a put at the leader, until a second client's watch at a follower has yielded it.
- `list`: reading all stored keys.
"""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
)
from functools import partial
from importlib import import_module
from itertools import count, repeat
from time import perf_counter, sleep
from typing import Any

from bench.load import etcd_client
from bench.load.dialects import Conversation
from bench.load.etcd_mutex import EtcdMutex
from bench.load.jobs import DRAIN, PAUSE, Caller, Job, Tally
from bench.load.keys import PREFIX, VALUE
from bench.load.participants import participants

TTL = 60
AsyncLock = Callable[[str], AbstractAsyncContextManager[object]]
Lock = Callable[[str], AbstractContextManager[object]]
"""Function that returns the lock with a name. One operation enters and leaves it."""
Names = Iterator[str]
"""The name of one caller's lock in each cycle."""
Errors = type[Exception] | tuple[type[Exception], ...]


class TaskCaller:
    """Caller that runs as an asyncio task."""

    def __init__(self, lock: AsyncLock, names: Names, tally: Tally, errors: Errors) -> None:
        self._lock = lock
        self._names = names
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
        async with self._lock(next(self._names)):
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

    def __init__(self, lock: Lock, names: Names, tally: Tally, errors: Errors) -> None:
        self._lock = lock
        self._names = names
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
        with self._lock(next(self._names)):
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
    names = [_names(job, caller) for caller in range(job.callers)]
    openers = _THREAD_OPENERS if job.threads else _OPENERS
    opener = _OPERATION_OPENERS.get(job.operation) or openers[job.system]
    async with opener(job, names, tally) as callers:
        yield callers


def _names(job: Job, caller: int) -> Names:
    if job.operation == "new":
        return (f"{job.prefix}-{caller}-{cycle}" for cycle in count())
    return repeat(job.prefix if job.operation == "queue" else f"{job.prefix}-{caller}")


@asynccontextmanager
async def _sagas(job: Job, names: list[Names], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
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
async def _raftcoord(job: Job, names: list[Names], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
    from raftcoord.client import AsyncClient, RaftcoordError

    async with AsyncClient(f"{job.host}:{job.port}") as client:
        lock = partial(client.lock, ttl=TTL, wait=TTL)
        yield [TaskCaller(lock, name, tally, RaftcoordError) for name in names]


@asynccontextmanager
async def _redis(job: Job, names: list[Names], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
    redis: Any = import_module("redis.asyncio")

    # One connection per caller, so that the pool is not the bottleneck.
    client = redis.Redis(host=job.host, port=job.port, max_connections=job.callers + 1)
    try:
        lock = partial(client.lock, timeout=TTL, blocking_timeout=TTL)
        yield [TaskCaller(lock, name, tally, redis.RedisError) for name in names]
    finally:
        await client.aclose()


@asynccontextmanager
async def _zookeeper(job: Job, names: list[Names], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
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
    job: Job, names: list[Names], tally: Tally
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
    job: Job, names: list[Names], tally: Tally
) -> AsyncIterator[Sequence[Caller]]:
    redis: Any = import_module("redis")
    client = redis.Redis(host=job.host, port=job.port, max_connections=job.callers + 1)
    try:
        lock = partial(client.lock, timeout=TTL, blocking_timeout=TTL)
        yield [ThreadCaller(lock, name, tally, redis.RedisError) for name in names]
    finally:
        client.close()


def _etcd_cycle(mutex: EtcdMutex, name: str) -> Conversation:
    if name != mutex.name:
        mutex.rename(name)
    return mutex.operations["lock"]()


@asynccontextmanager
async def _etcd(job: Job, names: list[Names], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
    @asynccontextmanager
    async def lock(mutex: EtcdMutex, name: str) -> AsyncIterator[None]:
        await channel.async_converse(_etcd_cycle(mutex, name))
        yield

    address = f"{job.host}:{job.port}"
    channel = etcd_client.Channel(address, is_async=True)
    async with channel.grpc:
        callers = []
        for each in names:
            mutex = EtcdMutex(address, job.prefix, TTL)
            await channel.async_converse(mutex.setup())
            callers.append(TaskCaller(partial(lock, mutex), each, tally, etcd_client.errors()))
        yield callers


@asynccontextmanager
async def _etcd_threads(
    job: Job, names: list[Names], tally: Tally
) -> AsyncIterator[Sequence[Caller]]:
    @contextmanager
    def lock(mutex: EtcdMutex, name: str) -> Iterator[None]:
        channel.converse(_etcd_cycle(mutex, name))
        yield

    address = f"{job.host}:{job.port}"
    channel = etcd_client.Channel(address)
    with closing(channel.grpc):
        callers = []
        for each in names:
            mutex = EtcdMutex(address, job.prefix, TTL)
            channel.converse(mutex.setup())
            callers.append(ThreadCaller(partial(lock, mutex), each, tally, etcd_client.errors()))
        yield callers


@asynccontextmanager
async def _keys(job: Job, names: list[Names], tally: Tally) -> AsyncIterator[Sequence[Caller]]:
    from raftcoord.client import Client, RaftcoordError

    def keys_at(port: int) -> Any:
        if job.system == "raftcoord":
            return stack.enter_context(Client(f"{job.host}:{port}")).keys
        channel = etcd_client.Channel(f"{job.host}:{port}")
        stack.callback(channel.grpc.close)
        return etcd_client.EtcdKeys(channel)

    @contextmanager
    def watched(name: str) -> Iterator[None]:
        keys.put(name, value)
        next(changes)
        yield

    @contextmanager
    def listed(_name: str) -> Iterator[None]:
        if (found := len(keys.list(PREFIX))) != job.keys:
            raise RaftcoordError(f"the list has {found:,} keys instead of {job.keys:,}")
        yield

    value = json.loads(VALUE)
    errors: tuple[type[Exception], ...] = (RaftcoordError,)
    if job.system == "etcd":
        errors += etcd_client.errors()
    with ExitStack() as stack:
        keys = keys_at(job.port)
        operation: Lock = listed
        if job.operation == "watch":
            # raftcoord's client watches at one of the nodes whose addresses it was given.
            changes = stack.enter_context(keys_at(job.other_ports[0]).watch(job.prefix))
            operation = watched
        yield [ThreadCaller(operation, name, tally, errors) for name in names]


_OPENERS = {"raftcoord": _raftcoord, "etcd": _etcd, "redis": _redis, "zookeeper": _zookeeper}
_THREAD_OPENERS = {"raftcoord": _raftcoord_threads, "etcd": _etcd_threads, "redis": _redis_threads}
_OPERATION_OPENERS = {"saga": _sagas, "watch": _keys, "list": _keys}
