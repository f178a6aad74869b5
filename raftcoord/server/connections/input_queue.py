"""A limit on the input that one turn of the event loop processes.

The loop reads every readable socket before it runs its timers. Even a rejected request takes 60 µs,
so thousands of requests that arrive at once would delay the leader's heartbeats until an election.

A server has two queues. The first counts connections before parsing, where a delay is like one in
the network. A request that waited in its handler would be lost if its client closed the connection
right after sending it.

One read of a stream can hold a burst of requests. The second queue counts all but the first of
them. A stream reserves many places at once: with one request per wait, a busy client's keepalive
would follow its other requests only after many seconds.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from raftcoord.server.gateway.concurrency_limit import STEADY_QUEUE

INPUTS_PER_TURN: Final = STEADY_QUEUE // 2
"""A request to the cluster takes more than two turns, so overload still fills the gateway's queue.
With a much lower limit, the excess would wait here and never be rejected."""


class InputQueue:
    """Inputs that wait for a later turn, in order of arrival."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._count = 0  # of the inputs processed in this turn
        self._waiting: OrderedDict[Callable[[], None], int] = OrderedDict()

    def admit(self, count: int = 1) -> bool:
        """Return whether this turn may process more inputs, and count them."""
        if self._count >= INPUTS_PER_TURN:
            return False
        if not self._count:
            self._loop.call_soon(self._begin_turn)
        self._count += count
        return True

    def defer(self, process: Callable[[], None], count: int = 1) -> None:
        """Call `process` in a later turn, after `admit` has returned False.

        A function that already waits keeps its place, and is called once.
        """
        assert self._count, "no turn is scheduled"
        self._waiting[process] = count

    async def reserve(self, wanted: int) -> int:
        """Wait until a turn admits inputs. Return how many: at most a quarter of a turn's."""
        count = min(wanted, INPUTS_PER_TURN // 4)
        if not self.admit(count):
            admitted = asyncio.Event()
            self.defer(admitted.set, count)
            await admitted.wait()
        return count

    def _begin_turn(self) -> None:
        self._count = 0
        while self._waiting and self.admit(next(iter(self._waiting.values()))):
            process, _ = self._waiting.popitem(last=False)
            process()
