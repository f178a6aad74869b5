"""Open-loop load: requests arrive at a fixed rate, whether or not earlier ones have completed.

Each arrival acquires its own lock and releases it at once. Arrivals share a connection pool, and
time spent waiting for a connection counts as latency. A slow system therefore cannot hide its
backlog by slowing the load down.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter, deque
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from bench.load.wire import Connection, allow_connections, post

if TYPE_CHECKING:
    from collections.abc import Sequence

STEP = 0.001
"""Seconds between checks for new arrivals."""
DRAIN = 5.0
"""Seconds to wait for the last responses."""
OVERDUE = 0.5
"""Requests that are still queued at the end are dropped; those older than this count as errors."""
REFUSALS = frozenset((429, 503))


@dataclass
class ArrivalResults:
    """Results of an open-loop run.

    Attributes:
        served: seconds from arrival to grant, for each granted request.
        refused: seconds from arrival to rejection, for each rejected request.
        late: the generator's own largest delay, in seconds.
        unsent: number of requests that were overdue at the end, and still had no connection.
        unserved: number of requests that got no response.
    """

    served: list[float] = field(default_factory=list)
    refused: list[float] = field(default_factory=list)
    released: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)
    late: float = 0.0
    unsent: int = 0
    unserved: int = 0


class _PooledConnection:
    """One connection of the pool, with its current request."""

    __slots__ = ("_came", "_host", "_load", "_name", "_sent", "connection", "releasing")

    def __init__(self, load: Arrivals, host: str) -> None:
        self._load = load
        self._host = host
        self._came = self._sent = 0.0
        self._name = ""
        self.releasing = False
        self.connection = Connection(self._answered, self._lost)

    def take(self, came: float, number: int) -> None:
        self._came = came
        self._name = f"arrival-{number}"
        self.releasing = False
        body = b'{"owner":"a","ttl":10}'
        self.connection.send(post(self._host, f"/v1/locks/{self._name}/acquire", body))

    def _answered(self, status: int, body: bytes) -> None:
        now, seen = self._load.now(), self._load.seen
        if self.releasing:
            seen.released.append(now - self._sent)
            if status != 200:
                seen.errors[f"release: {status} {body[:80]!r}"] += 1
        elif status == 200:
            seen.served.append(now - self._came)
            self.releasing, self._sent = True, now
            token = json.loads(body)["token"]
            given = b'{"owner":"a","token":%d}' % token
            self.connection.send(post(self._host, f"/v1/locks/{self._name}/release", given))
            return
        elif status in REFUSALS:
            seen.refused.append(now - self._came)
        else:
            seen.errors[f"acquire: {status} {body[:80]!r}"] += 1
        self._load.free(self)

    def _lost(self, reason: str) -> None:
        self._load.seen.errors[reason] += 1


class Arrivals:
    """Open-loop generator for nodes on one host.

    Args:
        connections: size of the pool, spread evenly over the nodes.
    """

    def __init__(self, host: str, ports: Sequence[int], connections: int, seed: int = 1) -> None:
        self._host = host
        self._ports = ports
        self._lines = [_PooledConnection(self, host) for _ in range(connections)]
        self._free = deque(self._lines)
        self._waiting: deque[float] = deque()
        self._random = Random(seed)
        self._count = 0
        self.seen = ArrivalResults()
        self._loop = asyncio.get_running_loop()
        self.now = self._loop.time

    async def connect(self) -> None:
        """Open all connections. Raises OSError."""
        allow_connections(len(self._lines))
        for at in range(0, len(self._lines), 100):
            await asyncio.gather(
                *(
                    self._loop.create_connection(
                        partial(_same, line.connection),
                        self._host,
                        self._ports[n % len(self._ports)],
                    )
                    for n, line in enumerate(self._lines[at : at + 100], at)
                )
            )
        # A busy node accepts one connection per turn of its loop, in their order. A response on the
        # last one shows that no request of the measurement will wait for that.
        for _ in self._ports:
            self._waiting.append(self.now())
            self.free(self._free.pop())
        await self._drain()

    def free(self, line: _PooledConnection) -> None:
        """Pass a connection to the next waiting arrival, or return it to the pool."""
        if self._waiting:
            self._count += 1
            line.take(self._waiting.popleft(), self._count)
        else:
            self._free.append(line)

    async def run(self, rate: float, seconds: float, warmup: float = 0.0) -> ArrivalResults:
        """Generate Poisson arrivals at `rate` per second, and return the results.

        Args:
            warmup: seconds of arrivals before the measurement. No pause follows them, because the
                node would recover in it, and the results would show the onset of the load again.
        """
        await self._generate(rate, warmup)
        seen = self.seen = ArrivalResults()
        await self._generate(rate, seconds)
        seen.unsent = sum(self.now() - came > OVERDUE for came in self._waiting)
        self._waiting.clear()
        await self._drain()
        seen.unserved = len(self._lines) - len(self._free)
        return seen

    async def _drain(self) -> None:
        until = self.now() + DRAIN
        # Poll, because signalling each freed connection would slow the generator down.
        while len(self._free) < len(self._lines) and self.now() < until:  # noqa: ASYNC110
            await asyncio.sleep(STEP)

    async def _generate(self, rate: float, seconds: float) -> None:
        begun = due = self.now()
        while due < begun + seconds:
            now = self.now()
            self.seen.late = max(self.seen.late, now - due)
            while due <= now and due < begun + seconds:
                self._waiting.append(due)
                due += self._random.expovariate(rate)
            while self._waiting and self._free:
                self.free(self._free.popleft())
            await asyncio.sleep(STEP)

    def close(self) -> None:
        """Close all connections."""
        for line in self._lines:
            line.connection.close()


def _same(connection: Connection) -> Connection:
    return connection
