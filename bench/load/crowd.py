"""A process with many ring members and readers, each a separate Python client.

Each line of its input is a JSON array of a method of `Crowd` and its arguments. The process prints
the result of each as a line of JSON.
"""

from __future__ import annotations

import asyncio
import gc
import json
import os
import resource
import sys
from collections.abc import Callable
from typing import Any, NamedTuple
from unittest.mock import patch

from raftcoord.client import AsyncClient, Range, core
from raftcoord.client.runtime.background import Background

TTL = 60.0
"""Seconds. Hundreds of clients share this interpreter, which delays their renewals."""
CONNECTING = 50
"""Clients of this process that start at the same time."""


class State(NamedTuple):
    """The progress of a crowd.

    Attributes:
        served: the number of positions that each member serves.
        seen: the number of members that each reader knows.
    """

    served: list[int]
    seen: list[int]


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

    def _client(self) -> AsyncClient:
        """Create a client that lives as long as the crowd."""
        # Each has its own connections, but hundreds of threads would only fight over the GIL.
        with patch.object(core, "Background", lambda: self._background):
            self._clients.append(AsyncClient(self._addresses, retry_timeout=TTL))
        return self._clients[-1]

    async def _read(self, number: int) -> None:
        """Start a reader. It looks up no keys, which would take 8 MB for each of them."""
        async with self._connecting:
            ring = self._client().ring(self._ring)
            self._seen[number] = len(await ring.members())
            await ring.watch(lambda members: self._seen.update({number: len(members)}))

    async def _join(self, number: int) -> None:
        """Start a member."""

        def counter(sign: int) -> Callable[[tuple[Range, ...]], None]:
            def count(ranges: tuple[Range, ...]) -> None:
                self._served[number] += sign * sum(each.last - each.first + 1 for each in ranges)

            return count

        self._served[number] = 0
        ring = self._client().ring(self._ring)
        name = f"member-{number}-"
        async with self._connecting:
            member = await ring.join(name, ttl=TTL, on_assigned=counter(1), on_revoked=counter(-1))
        self._joined.append(member)

    async def configure(self, handoff: bool) -> None:
        """Create the ring."""
        await self._client().ring(self._ring).configure(handoff=handoff)

    async def read(self, numbers: list[int]) -> None:
        """Start a reader for each number."""
        await asyncio.gather(*map(self._read, numbers))

    async def join(self, numbers: list[int]) -> None:
        """Start a member for each number."""
        await asyncio.gather(*map(self._join, numbers))

    async def state(self) -> State:
        """Return the progress so far."""
        return State(list(self._served.values()), list(self._seen.values()))


async def _run(addresses: str) -> None:
    crowd = Crowd(addresses, "crowd")
    while line := await asyncio.to_thread(sys.stdin.readline):
        method, *arguments = json.loads(line)
        print(json.dumps(await getattr(crowd, method)(*arguments)), flush=True)
    os._exit(0)  # the members' departure is not measured


if __name__ == "__main__":
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    gc.disable()  # each collection would scan the rings of all clients
    asyncio.run(_run(sys.argv[1]))
