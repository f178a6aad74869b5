"""A process with many ring members and readers, each a separate Python client.

It prints one line for each finished step, and waits for a line on its input before the next one.
The scenario reads the nodes' processor time in between.
"""

from __future__ import annotations

import asyncio
import gc
import os
import resource
import sys
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

from raftcoord.client import AsyncClient, Range, core
from raftcoord.client.runtime.background import Background

POSITIONS = 1 << 128
TTL = 60.0
"""Seconds. Thousands of clients share one interpreter here, which delays their renewals."""
POLL_INTERVAL = 0.02
CONNECTING = 100
"""Clients that start at the same time. With more, this process lets their handshakes time out."""


class Crowd:
    """The members and readers of one ring."""

    def __init__(self, addresses: str, ring: str) -> None:
        self._addresses = addresses
        self._ring = ring
        self._background = Background()
        self._clients: list[AsyncClient] = []
        self._joined: list[Any] = []
        self._served: dict[int, int] = {}
        self._seen: dict[int, int] = {}
        self._connecting = asyncio.Semaphore(CONNECTING)

    def client(self) -> AsyncClient:
        """Create a client that lives as long as the crowd."""
        # Each has its own connections, but thousands of threads would only fight over the GIL.
        with patch.object(core, "Background", lambda: self._background):
            self._clients.append(AsyncClient(self._addresses, retry_timeout=TTL))
        return self._clients[-1]

    async def read(self, number: int) -> None:
        """Start a reader. It looks up no keys, which would take 8 MB for each of them."""
        async with self._connecting:
            ring = self.client().ring(self._ring)
            self._seen[number] = len(await ring.members())
            await ring.watch(lambda members: self._seen.update({number: len(members)}))

    async def join(self, number: int) -> None:
        """Start a member."""

        def counter(sign: int) -> Callable[[tuple[Range, ...]], None]:
            def count(ranges: tuple[Range, ...]) -> None:
                self._served[number] += sign * sum(each.last - each.first + 1 for each in ranges)

            return count

        self._served[number] = 0
        ring = self.client().ring(self._ring)
        name = f"member-{number}-"
        async with self._connecting:
            member = await ring.join(name, ttl=TTL, on_assigned=counter(1), on_revoked=counter(-1))
        self._joined.append(member)

    async def settle(self) -> None:
        """Wait until the members serve the whole ring between them, and each reader knows all."""
        while not self._is_settled():  # noqa: ASYNC110  # cheaper than a check in each callback
            await asyncio.sleep(POLL_INTERVAL)

    def _is_settled(self) -> bool:
        served = self._served.values()
        is_known = all(count == len(served) for count in self._seen.values())
        return is_known and all(served) and sum(served) == POSITIONS


async def _report(step: str) -> None:
    print(step, flush=True)
    await asyncio.to_thread(sys.stdin.readline)


async def _run(addresses: str, ring: str, size: int, handoff: bool) -> None:
    crowd = Crowd(addresses, ring)
    await crowd.client().ring(ring).configure(handoff=handoff)
    await asyncio.gather(*map(crowd.read, range(size)))
    await _report("reading")
    await asyncio.gather(*map(crowd.join, range(size - 1)))
    await crowd.settle()
    await _report("started")
    await crowd.join(size - 1)
    await crowd.settle()
    await _report("joined")
    os._exit(0)  # the members' departure is not measured


if __name__ == "__main__":
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    gc.disable()  # each collection would scan the rings of all clients
    asyncio.run(_run(sys.argv[1], sys.argv[2], int(sys.argv[3]), sys.argv[4] == "handoff"))
