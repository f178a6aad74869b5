"""Time for a change to reach many watchers.

Each watcher has its own connection to the same node, as browsers and simple clients do. The time
runs from an acquire request until the last watcher has read the event.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator
from functools import partial
from time import perf_counter
from typing import cast

from bench.load.dialects import DIALECTS, UnexpectedResponse, encoded
from bench.load.sequential import SequentialClient
from bench.load.wire import get, post
from bench.report.results import Sample
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.stats import median, percentile
from bench.systems.nodes import HOST, System

TIMEOUT = 20.0
"""Seconds for all to connect, and for one change to reach all."""
CHANGES = 10
"""Changes per measurement."""
_KEPT = 4096
_PREFIX = "fan"


def _request(system: str, host: str) -> bytes:
    if system == "raftcoord":
        return get(host, f"/v1/watch?prefix=locks/{_PREFIX}")
    first, behind = encoded(_PREFIX), encoded(_PREFIX[:-1] + chr(ord(_PREFIX[-1]) + 1))
    body = f'{{"create_request":{{"key":"{first}","range_end":"{behind}"}}}}'
    return post(host, "/v3/watch", body.encode())


class _Watcher(asyncio.Protocol):
    """Connection that calls back when the expected bytes arrive."""

    def __init__(self, request: bytes, heard: Callable[[], None]) -> None:
        self._request = request
        self._heard = heard
        self._read = b""
        self._wanted: bytes | None = b"HTTP/1.1 200"

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.transport.write(self._request)

    def expect(self, wanted: bytes) -> None:
        self._wanted = wanted

    def data_received(self, data: bytes) -> None:
        self._read = (self._read + data)[-_KEPT:]
        if self._wanted is not None and self._wanted in self._read:
            self._wanted = None
            self._heard()


class _WatcherGroup:
    """All watchers, with the number that still await the current event."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._missing = size
        self._all = asyncio.Event()
        self._watchers: list[_Watcher] = []

    async def gather(self, request: bytes, port: int) -> None:
        """Connect all of them, and wait until each is served. Raises OSError, TimeoutError."""
        loop = asyncio.get_running_loop()
        for _ in range(self._size):
            _, watcher = await loop.create_connection(
                lambda: _Watcher(request, self._heard), HOST, port
            )
            self._watchers.append(watcher)
        await asyncio.wait_for(self._all.wait(), TIMEOUT)

    def expect(self, wanted: bytes) -> None:
        self._missing = self._size
        self._all.clear()
        for watcher in self._watchers:
            watcher.expect(wanted)

    async def heard(self) -> None:
        """Wait until all watchers have the event. Raises TimeoutError."""
        await asyncio.wait_for(self._all.wait(), TIMEOUT)

    def close(self) -> None:
        for watcher in self._watchers:
            watcher.transport.abort()

    def _heard(self) -> None:
        self._missing -= 1
        if not self._missing:
            self._all.set()


async def _tell(system: str, port: int, watchers: int) -> list[float]:
    async with SequentialClient(HOST, port) as client:
        return await _changes(system, port, watchers, client)


async def _changes(system: str, port: int, watchers: int, client: SequentialClient) -> list[float]:
    audience = _WatcherGroup(watchers)
    dialect = DIALECTS[system](f"{HOST}:{port}", "writer", 60)
    times = []
    try:
        await audience.gather(_request(system, f"{HOST}:{port}"), port)
        await client.converse(dialect.setup())
        for number in range(CHANGES):
            # Nine bytes encode to the same twelve base64 characters, regardless of any suffix.
            name = f"{_PREFIX}{os.getpid() % 1000:03}{number:03}"
            dialect.rename(name)
            audience.expect((encoded(name) if system == "etcd" else name).encode())
            begun = perf_counter()
            writing = asyncio.create_task(client.converse(dialect.operations["lock"]()))
            await audience.heard()
            times.append(perf_counter() - begun)
            await writing
    finally:
        audience.close()
    return sorted(times)


def fan_out(watchers: int, system: System, number: int) -> Sample:
    """Measure the median milliseconds until the last watcher has a change."""
    leader, _ = system.roles()
    before = system.cpu_seconds()
    try:
        times = asyncio.run(_tell(system.name, leader.port, watchers))
    except (OSError, TimeoutError, UnexpectedResponse) as error:
        return Sample(TIMEOUT * 1000, errors={f"{type(error).__name__}: {error}"[:200]: 1})
    spent = system.cpu_seconds() - before
    return Sample(
        median(times) * 1000,
        p50=median(times) * 1000,
        p99=percentile(times, 0.99) * 1000,
        cpu=spent / CHANGES * 1e6,
    )


class Watchers(Scenario):
    name = "watchers"
    title = "a change, until the last watcher has it; each watcher has its own connection"
    unit = "ms"
    more_is_better = False
    repeats = False

    def cases(self, plan: Plan) -> Iterator[Case]:
        tell = partial(fan_out, plan.watchers)
        yield Case(f"{plan.watchers:,} watchers", dict.fromkeys(DIALECTS, tell), times=3)
