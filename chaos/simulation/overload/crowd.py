"""Callers that acquire and release locks of their own, and never back off."""

from __future__ import annotations

import asyncio
from collections import Counter
from itertools import count

import msgspec

from chaos.simulation.clients.connections import HttpConnection
from chaos.simulation.runtime.network import ADDRESS
from chaos.workloads.driver.requests import Request


async def connect(port: int) -> HttpConnection:
    """Open a connection. While the node's backlog is full, this takes seconds."""
    loop = asyncio.get_running_loop()
    _, connection = await loop.create_connection(lambda: HttpConnection(port), ADDRESS, port)
    return connection


def post(path: str, **fields: object) -> Request:
    """Return a request with a JSON body."""
    return Request("POST", path, msgspec.json.encode(fields))


class Crowd:
    """A pool of connections, over which lock cycles arrive at a fixed rate.

    Args:
        patience: seconds after which a caller gives up, and replaces its connection.

    Attributes:
        counts: outcome → number of requests. It is "unknown" if the caller has given up.
    """

    def __init__(self, port: int, patience: float) -> None:
        self.counts = Counter[str]()
        self._port = port
        self._patience = patience
        self._arrivals = asyncio.Queue[int]()
        self._callers: list[asyncio.Task[None]] = []

    async def gather(self, callers: int) -> None:
        """Open the connections."""
        for _ in range(callers):
            self._callers.append(asyncio.create_task(self._call(await connect(self._port))))

    async def arrive(self, rate: float) -> None:
        """Begin so many cycles per second. A cycle waits for a free connection."""
        for number in count():
            self._arrivals.put_nowait(number)
            await asyncio.sleep(1 / rate)

    async def _call(self, connection: HttpConnection) -> None:
        while True:
            lock = f"/v1/locks/l{await self._arrivals.get()}"
            acquire = post(f"{lock}/acquire", owner="crowd", ttl=600)
            result = await connection.send(acquire, self._patience)
            if result.outcome == "ok":
                self.counts["ok"] += 1
                release = post(f"{lock}/release", owner="crowd", token=result.answer["token"])
                result = await connection.send(release, self._patience)
            self.counts[result.outcome] += 1
            if not connection.open:
                connection = await connect(self._port)
