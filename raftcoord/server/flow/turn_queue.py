"""A limit on the work that one turn of the event loop begins, for work whose cost comes later.

A `Pacer` cannot measure such work, so its caller states a weight.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable


class TurnQueue:
    """Work that waits for a later turn, in order of arrival.

    Args:
        per_turn: weight after which a turn admits no further work.
    """

    def __init__(self, per_turn: int) -> None:
        self._loop = asyncio.get_running_loop()
        self._per_turn = per_turn
        self._used = 0  # in this turn
        self._waiting: OrderedDict[Callable[[], None], int] = OrderedDict()
        self._last = self._waiting.copy()

    def admit(self, weight: int = 1) -> bool:
        """Return whether this turn may begin more work, and count it."""
        if self._used >= self._per_turn:
            return False
        if not self._used:
            self._loop.call_soon(self._begin_turn)
        self._used += weight
        return True

    def defer(self, work: Callable[[], None], weight: int = 1, *, last: bool = False) -> None:
        """Call `work` in a later turn, after `admit` has returned False.

        A function that already waits keeps its place, and is called once.

        Args:
            last: let all other work pass it.
        """
        assert self._used, "no turn is scheduled"
        (self._last if last else self._waiting)[work] = weight

    def run(self, work: Callable[[], None]) -> None:
        """Call `work` now if this turn admits it, and otherwise later."""
        if self.admit():
            work()
        else:
            self.defer(work)

    async def reserve(self, least: int, wanted: int) -> int:
        """Wait until a turn admits work, and return its weight.

        Args:
            wanted: is granted up to a quarter of a turn, so that several callers share each.
        """
        weight = max(least, min(wanted, self._per_turn // 4))
        if not self.admit(weight):
            admitted = asyncio.Event()
            self.defer(admitted.set, weight)
            await admitted.wait()
        return weight

    def discard(self, work: Callable[[], None]) -> None:
        """Drop `work` if it waits."""
        self._waiting.pop(work, None)
        self._last.pop(work, None)

    def clear(self) -> None:
        """Drop the deferred work."""
        self._waiting.clear()
        self._last.clear()

    def _begin_turn(self) -> None:
        self._used = 0
        while (lane := self._waiting or self._last) and self.admit(next(iter(lane.values()))):
            work, _ = lane.popitem(last=False)
            work()
