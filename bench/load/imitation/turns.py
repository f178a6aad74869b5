"""The handshakes of imitated holders, a few in each turn of the event loop.

A real client never renews late because another one connects. In a generator it would, if one turn
did the work of a whole crowd.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

PER_TURN = 16


class HandshakeTurns:
    """The steps of handshakes that wait for a turn."""

    def __init__(self) -> None:
        self._continuations: deque[Callable[[], None]] = deque()
        self._starts: deque[Callable[[], None]] = deque()
        self._is_scheduled = False

    async def wait_to_start(self) -> None:
        """Wait until a new connection may be opened."""
        may_start = asyncio.Event()
        self._starts.append(may_start.set)
        self._schedule()
        await may_start.wait()

    def continue_with(self, step: Callable[[], None]) -> None:
        """Run a step of a handshake in progress, before any new one starts."""
        self._continuations.append(step)
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled and (self._continuations or self._starts):
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run)

    def _run(self) -> None:
        self._is_scheduled = False
        for _ in range(min(PER_TURN, len(self._continuations) + len(self._starts))):
            (self._continuations or self._starts).popleft()()
        self._schedule()
