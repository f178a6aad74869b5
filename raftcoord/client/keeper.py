"""The locks that a closed client keeps, because their blocks are still running.

A lock cannot move to another session without a gap, so its whole session stays open. Whatever else
that session holds is ended one by one. Everything else about the client closes as usual: its calls
fail, its connections close, and its background tasks are cancelled. Only then does the background
thread call `Keeper.run`, which renews the sessions on a new connection.

The closed client accepts no jobs, so a block that ends only marks its hold. The keeper polls the
holds, and thus also finds a block whose thread or task has died.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final

from raftcoord.client.leases import Lease, LeaseManager
from raftcoord.client.locks.closing import CLOSING, holds_of, is_in_block
from raftcoord.client.locks.registry import HeldLock, Key, LockRegistry
from raftcoord.client.locks.release import RETRY_DELAY, release, withdraw
from raftcoord.client.runtime.clock import now
from raftcoord.client.transactions import TransactionHandle
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import Forgotten, RaftcoordError, TransactionDecided

CHECK_INTERVAL: Final = 0.05
"""Seconds between two checks whether the blocks have ended."""
RELEASE_WAIT: Final = 1.0
"""Seconds for which `close`, or the end of a block, waits for the keeper's releases."""


def _new_future() -> Future[None]:
    """Create a future that its waiters cannot cancel."""
    future = Future[None]()
    future.set_running_or_notify_cancel()
    return future


class Keeper:
    """The holder of a closed client's last locks. It works in the background thread.

    Attributes:
        leases: the sessions that closing must leave open.
    """

    def __init__(self, registry: LockRegistry, manager: LeaseManager) -> None:
        self.leases: list[Lease] = []
        self._registry = registry
        self._manager = manager
        self._releases: dict[HeldLock, Future[None]] = {}
        self._dropped: dict[object, tuple[Lease, float]] = {}  # with the time at which to end each
        self._in_doubt: dict[Key, None] = {}
        self._is_exiting = threading.Event()
        self._ended = _new_future()

    def add(self, held: HeldLock) -> None:
        """Keep a lock until its blocks have ended."""
        self._releases.setdefault(held, _new_future())
        if held.lease not in self.leases:
            self.leases.append(held.lease)
        self._note_calls()

    def _note_calls(self) -> None:
        """Record the acquires that closing interrupts: a node may have granted them."""
        self._in_doubt |= dict.fromkeys(self._registry.claimed())

    def release_of(self, held: HeldLock) -> Future[None] | None:
        """Return what the end of a hold must wait for, or None unless the keeper has the lock.

        Any thread may call it.
        """
        released = self._releases.get(held)
        if released is not None and is_in_block(held):  # the outer block of a reentrant lock
            released = _new_future()
            released.set_result(None)
        return released

    def end_with_process(self) -> Future[None] | None:
        """Have `run` close the sessions now. Return None if there are none. Thread-safe."""
        self._is_exiting.set()
        return self._ended if self.leases else None

    async def release_others(self, connection: ClusterConnection) -> None:
        """Try briefly to end what the sessions hold besides the kept locks. `run` does the rest."""
        if self.leases:
            self._note_calls()
            with suppress(TimeoutError):
                async with asyncio.timeout(RELEASE_WAIT):
                    await self._sweep(connection)

    async def run(self, connect: Callable[[], ClusterConnection]) -> None:
        """Renew the sessions until the blocks have released their locks, or the process ends."""
        if not self.leases:
            return
        connection = connect()
        self._manager.resume(self.leases, connection)
        sweeping = asyncio.create_task(self._sweep_until_released(connection))
        try:
            while not (sweeping.done() or self._is_exiting.is_set()):
                await asyncio.wait([sweeping], timeout=CHECK_INTERVAL)
            sweeping.cancel()
            await self._manager.close()
            await connection.close()
        finally:
            for future in (*self._releases.values(), self._ended):
                if not future.done():
                    future.set_result(None)

    async def _sweep_until_released(self, connection: ClusterConnection) -> None:
        while any(
            held.lease.end_reason is None and not released.done()
            for held, released in self._releases.items()
        ):
            has_succeeded = await self._sweep(connection)
            await asyncio.sleep(CHECK_INTERVAL if has_succeeded else RETRY_DELAY)

    async def _sweep(self, connection: ClusterConnection) -> bool:
        """End all that no block needs. Return False if a request has failed."""
        for lease in self.leases:
            for resource in lease.resources():
                if not (isinstance(resource, HeldLock) and self._must_keep(resource)):
                    self._dropped[resource] = lease, now() + _delay_of(resource)
                    lease.drop(resource, CLOSING)
        due = [resource for resource, (_, time) in self._dropped.items() if time <= now()]
        outcomes = await asyncio.gather(
            *(self._end(connection, resource) for resource in due),
            *(self._withdraw(connection, key) for key in self._in_doubt),
        )
        return all(outcomes)

    def _must_keep(self, held: HeldLock) -> bool:
        return held in self._releases and is_in_block(held)

    async def _end(self, connection: ClusterConnection, resource: Any) -> bool:
        """Do to a resource what the end of its session would. Return whether that is done."""
        try:
            if isinstance(resource, HeldLock) and resource.lease.end_reason is None:
                await release(connection, resource)
            elif isinstance(resource, TransactionHandle):
                target = f"/v1/transactions/{resource.id}/rollback"
                with suppress(TransactionDecided, Forgotten):
                    await connection.request("POST", target, traffic="urgent")
        except RaftcoordError:
            return False
        self._dropped.pop(resource, None)  # two calls of `close` may sweep concurrently
        if (released := self._releases.get(resource)) is not None and not released.done():
            released.set_result(None)
        return True

    async def _withdraw(self, connection: ClusterConnection, key: Key) -> bool:
        """Withdraw an interrupted acquire, unless the program has received its grant."""
        owner, path = key
        known = [each for each in (*self._releases, *self._dropped) if isinstance(each, HeldLock)]
        if not any(held.owner == owner and path in held.paths for held in known):
            kind, _, name = path.partition("/")
            for lease in self.leases:
                await withdraw(connection, kind, name, owner, lease)
        if not connection.is_closed:  # `withdraw` gives up silently on a closed connection
            self._in_doubt.pop(key, None)
        return True


def _delay_of(resource: object) -> float:
    """Return the seconds for which the end of its session would keep a lock closed."""
    holds = holds_of(resource) if isinstance(resource, HeldLock) else []
    at_work = [hold for hold in holds if not (hold.has_ended or hold.is_abandoned())]
    return max((hold.spec.fields.get("delay", 0.0) for hold in at_work), default=0.0)
