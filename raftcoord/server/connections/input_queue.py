"""A limit on the connections whose input one turn of the event loop processes.

The loop reads every readable socket before it runs its timers. Even a rejected request takes 60 µs,
so thousands of clients that send at once would delay the leader's heartbeats until an election.

The limit applies before parsing, where a delay is like one in the network and affects all kinds of
request alike. A request that waited later, in its handler, would be lost if its client closed the
connection right after sending it.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from raftcoord.server.gateway.concurrency_limit import STEADY_QUEUE

INPUTS_PER_TURN: Final = STEADY_QUEUE // 2
"""A request to the cluster takes more than two turns, so overload still fills the gateway's queue.
With a much lower limit, the excess would wait here and never be rejected."""


class InputQueue:
    """Connections whose input waits for a later turn, in order of arrival."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._count = 0  # of the inputs processed in this turn
        self._waiting: deque[Callable[[], None]] = deque()

    def admit(self) -> bool:
        """Return whether this turn may process one more input, and count it."""
        if self._count >= INPUTS_PER_TURN:
            return False
        if not self._count:
            self._loop.call_soon(self._begin_turn)
        self._count += 1
        return True

    def defer(self, process: Callable[[], None]) -> None:
        """Call `process` in a later turn, after `admit` has returned False."""
        assert self._count, "no turn is scheduled"
        self._waiting.append(process)

    def _begin_turn(self) -> None:
        self._count = 0
        while self._waiting and self.admit():
            self._waiting.popleft()()
