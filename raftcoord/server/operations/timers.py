"""The timers of a node's periodic checks."""

import asyncio
from collections.abc import Callable


class Timers:
    """Work that repeats until the node stops."""

    def __init__(self) -> None:
        self._next: dict[Callable[[], None], asyncio.TimerHandle] = {}

    def repeat(self, seconds: float, work: Callable[[], None]) -> None:
        """Call `work` now, and then every `seconds` until `close`, even after it has raised."""
        self._next[work] = asyncio.get_running_loop().call_later(
            seconds, self.repeat, seconds, work
        )
        work()

    def close(self) -> None:
        """Cancel all timers."""
        for timer in self._next.values():
            timer.cancel()
