"""Polling of a cluster that may still be recovering from a fault."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from raftcoord.local.errors import ClusterError
from raftcoord.local.http import NoResponse
from raftcoord.local.supervision.handlers import UNTIL_READY
from raftcoord.local.supervision.member import Member
from raftcoord.local.supervision.monitor import Monitor

POLL_INTERVAL = 0.05
T = TypeVar("T")


async def until(reached: Callable[[], object], seconds: float) -> bool:
    """Poll a condition. Return False on timeout."""
    deadline = time.monotonic() + seconds
    while not reached():
        if time.monotonic() >= deadline:
            return False
        await asyncio.sleep(POLL_INTERVAL)
    return True


class Observer:
    """A client of the current leader. Its methods raise ClusterError if none responds in time."""

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor

    async def leader(self) -> Member:
        """Wait for a leader, and return it."""
        monitor = self._monitor
        await until(lambda: monitor.leader, UNTIL_READY)
        if monitor.leader is None:
            raise ClusterError(f"the nodes elected no leader in {UNTIL_READY:g} s")
        return next(node for node in monitor.members if node.id == monitor.leader[0])

    async def ask(self, query: Callable[[int], Awaitable[T]]) -> T:
        """Call `query` with the leader's port, and retry while it raises NoResponse."""
        deadline = time.monotonic() + UNTIL_READY
        while True:
            try:
                return await query((await self.leader()).place.port)
            except NoResponse as error:
                if time.monotonic() > deadline:
                    raise ClusterError(f"the holders cannot be listed: {error}") from error
                await asyncio.sleep(POLL_INTERVAL)
