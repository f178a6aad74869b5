"""The real client library, running on the virtual loop instead of its own thread."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Mapping
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar, cast

from chaos.simulation.clients.streams import Connector
from chaos.simulation.runtime.network import ADDRESS
from chaos.workloads.driver.caller import REQUEST_TIMEOUT, LibraryLock
from raftcoord.client.leases import LeaseManager
from raftcoord.client.locks import fast_path
from raftcoord.client.locks.locker import Locker
from raftcoord.client.locks.owners import OwnerNames
from raftcoord.client.locks.registry import HeldLock, LockRegistry
from raftcoord.client.locks.sweeper import Sweeper
from raftcoord.client.options import LockSpec
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import RaftcoordError

T = TypeVar("T")


class _Loop:
    """Threadless replacement for the library's background loop."""

    def submit(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        # Callers that await a concurrent future accept an asyncio task too.
        return cast("Future[T]", asyncio.get_running_loop().create_task(coroutine))


class LibraryClient:
    """One instance of the client library. `ports` maps each node to its HTTP port."""

    def __init__(self, name: str, ports: Mapping[str, int]) -> None:
        urls = tuple([f"http://{ADDRESS}:{port}" for port in ports.values()])
        caller = ClusterConnection(urls, REQUEST_TIMEOUT, lambda: Connector(force_close=True))
        book, loop = LockRegistry(), _Loop()
        leases = LeaseManager(loop, caller, {"client": name})
        sweeper = Sweeper(caller, book, loop.submit)
        self._locker = Locker(caller, OwnerNames(name), leases, book, sweeper)
        leases.verify = self._locker.verify
        self._users = 0

    def join(self) -> None:
        """Register an agent as a user."""
        self._users += 1

    def leave(self) -> None:
        """Unregister an agent; the last one closes the client."""
        self._users -= 1
        if not self._users:
            asyncio.get_running_loop().create_task(self._close())

    async def _close(self) -> None:
        await self._locker.leases.close()
        await self._locker.connection.close()

    async def library_lock(
        self, name: str, owner: str, *, ttl: float, wait: float
    ) -> LibraryLock | None:
        """Acquire a lock through the library. Return None on failure."""
        try:
            held = await fast_path.acquire(self._locker, LockSpec((name,), ttl), owner, wait)
        except RaftcoordError:
            return None
        return _HeldLock(self._locker, held)


class _HeldLock:
    def __init__(self, locker: Locker, held: HeldLock) -> None:
        self._locker = locker
        self._held = held
        self.token = next(iter(held.tokens.values()))
        self.remaining = held.remaining

    async def release(self) -> None:
        with suppress(RaftcoordError):
            await fast_path.release(self._locker, self._held)
