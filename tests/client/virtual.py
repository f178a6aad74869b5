"""`AsyncClient` and in-memory nodes on the simulation's event loop, where timeouts take no time."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from chaos.simulation.clients.library import VirtualClient
from chaos.simulation.runtime.determinism import deterministic
from chaos.simulation.runtime.loop import VirtualLoop
from chaos.simulation.runtime.network import ADDRESS
from raftcoord.client import AsyncClient
from raftcoord.commands import LEVELS
from raftcoord.machine.levels import raise_level
from raftcoord.testing.waits import RealTimeGateway
from tests.server.controlled import ControlledServer


class VirtualWorld:
    """A client and its nodes. The nodes share a cluster name, but no state."""

    def __init__(self, loop: VirtualLoop, nodes: int, options: dict[str, Any]) -> None:
        self.loop = loop
        self.servers = [ControlledServer(RealTimeGateway) for _ in range(nodes)]
        for port, server in enumerate(self.servers, 1):
            server.port = port
            with loop.host(f"n{port}"):
                loop.run_until_complete(self._serve(server))
        self.server = self.servers[0]
        self.client = VirtualClient([one.port for one in self.servers], **options)

    async def _serve(self, server: ControlledServer) -> None:
        raise_level(server.machine._store, LEVELS.highest)
        server.machine._store.commit()
        await self.loop.create_server(server.open(), ADDRESS, server.port)

    def run(self, call: Any) -> Any:
        """Await `call(client)`. Fail if it takes more than two virtual minutes."""

        async def main() -> Any:
            return await call(self.client)

        with self.loop.host("client"):
            task = self.loop.create_task(main())
        assert self.loop.run_until_condition(task.done, 120), "the call has not ended"
        return task.result()

    def sleep(self, seconds: float) -> None:
        """Let virtual time pass."""
        self.loop.run_until(self.loop.time() + seconds)

    async def close(self, client: AsyncClient) -> None:
        """Close the client, then the nodes."""
        await client.close()
        others = set(self.loop.tasks()) - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)


@contextmanager
def virtual_world(nodes: int = 1, latency: float = 0.001, **options: Any) -> Iterator[VirtualWorld]:
    """Provide a world whose client has these options. `latency` is in seconds, one way."""
    with closing(VirtualLoop(1, latency=(latency, latency))) as loop, deterministic(loop.time, 1):
        world = VirtualWorld(loop, nodes, options)
        try:
            yield world
        finally:
            loop.resume("n1")
            world.run(world.close)
