"""When a node proposes its next batch of commands.

An entry has a fixed cost of about 20 commands, so a busy node proposes few large batches:

1. While the previous batch is being committed, new commands wait.
2. After it has its outcome, they linger until as many commands are pending as before. Clients often
   send their next request as soon as they have a response, and then all share the next entry.

Both waits have a time limit. If lingering reaches it, the clients are not of that kind, and the
following batches do not linger. With few pending commands nothing waits.
"""

import asyncio
import sys
from collections.abc import Callable
from typing import Final

BUSY: Final = 4
"""Minimum number of pending commands for batches to be delayed."""
MAX_WAIT: Final = 0.005
"""Seconds to wait for the previous batch: a slow disk or network must not double the latency."""
LINGER: Final = 0.002
LINGER_PER_COMMAND: Final = 0.000_04
"""Lingering time in seconds: a base for the next requests to arrive after the responses were
written, plus the time to read each request. The total is capped at `MAX_WAIT`.
"""
MAX_BACKOFF: Final = 64
"""Largest number of batches between two attempts to linger."""
_NOT_LINGERING: Final = sys.maxsize


class GroupCommit:
    """Timing of one gateway's batches.

    Args:
        wake: schedules a turn of consensus, which calls `delays` again.

    Attributes:
        target: number of pending commands at which lingering ends.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, wake: Callable[[], None]) -> None:
        self.target = _NOT_LINGERING
        self._loop = loop
        self._wake = wake
        self._previous: object | None = None
        self._timer: asyncio.Handle | None = None
        self._backoff = 0
        self._batches_to_skip = 0

    def delays(self, pending: int) -> bool:
        """Return whether the collected commands wait. If so, `wake` is called within the limits.

        Args:
            pending: commands without an outcome, including the collected ones.
        """
        if self.target != _NOT_LINGERING:
            return pending < self.target
        if self._previous is None or pending < BUSY:
            return False
        if self._timer is None:
            self._timer = self._loop.call_later(MAX_WAIT, self._stop_waiting)
        return True

    def proposed(self, batch: object) -> None:
        """Record that the collected commands were proposed."""
        if self.target != _NOT_LINGERING:
            self._backoff = max(self._backoff - 1, 0)
        self.reset()
        self._previous = batch

    def completed(self, batch: object, pending: int) -> None:
        """Record that a proposal has its outcome.

        Args:
            pending: commands without an outcome, still including those of the batch.
        """
        if batch is not self._previous:
            return
        has_waiters = self._timer is not None
        self.reset()
        # Both callbacks run after the responses of this turn were written.
        if pending >= BUSY and not self._batches_to_skip:
            self.target = pending
            self._timer = self._loop.call_soon(self._start_lingering)
            return
        self._batches_to_skip = max(self._batches_to_skip - 1, 0)
        if has_waiters:
            self._loop.call_soon(self._wake)

    def reset(self) -> None:
        """Stop waiting, without calling `wake`."""
        self._previous, self.target = None, _NOT_LINGERING
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _start_lingering(self) -> None:
        limit = min(LINGER + self.target * LINGER_PER_COMMAND, MAX_WAIT)
        self._timer = self._loop.call_later(limit, self._back_off)

    def _back_off(self) -> None:
        self._batches_to_skip = self._backoff = min(2 * self._backoff + 4, MAX_BACKOFF)
        self._stop_waiting()

    def _stop_waiting(self) -> None:
        self.reset()
        self._wake()
