"""When a node proposes its next batch of commands.

An entry has a fixed cost of about 20 commands, so a busy node proposes few large batches:

1. While the previous batch is being committed, new commands wait.
2. After it has its outcome, they linger until as many commands are pending as before. Clients often
   send their next request as soon as they have a response, and then all share the next entry.

Both waits have a time limit. The clients are not of that kind if commands are still missing after
lingering, or if the batches keep growing. The following batches then do not linger. With few
pending commands nothing waits, except after the hand-over of a lock: the new holder's release and
the former holder's next acquire then wait for each other, which saves one entry of two.
"""

import asyncio
from collections.abc import Callable
from typing import Final

BUSY: Final = 4
"""Minimum number of pending commands for batches to be delayed."""
MAX_WAIT: Final = 0.005
"""Seconds to wait for the previous batch: a slow disk or network must not double the latency."""
BASE_LINGER, LINGER_PER_COMMAND, MAX_LINGER = 0.002, 0.000_3, 0.02
"""Time limit of lingering in seconds: a base, the time for each command, and a cap. On a slow
machine, writing a response and the Python client's next request take 0.2 ms.
"""
LINGER_PER_RUN: Final = 0.000_6
"""Further seconds for each run that a step has claimed. Its worker must first start a thread."""
MAX_GROWTHS: Final = 2
"""Lingering pauses above this count, which rises if a batch has grown and falls if it has not.
Clients that wait for their responses soon share one batch; independent ones enlarge every batch.
"""
MAX_BACKOFF: Final = 128
"""Largest number of batches between two attempts to linger."""


class GroupCommit:
    """Timing of one gateway's batches.

    Args:
        wake: schedules a turn of consensus, which calls `delays` again.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, wake: Callable[[], None]) -> None:
        self._loop = loop
        self._wake = wake
        self._previous: object | None = None
        self._expected = 0  # pending commands at which lingering ends; 0 if this batch does not
        self._last_size = self._growths = 0
        self._timer: asyncio.Handle | None = None
        self._overtime = 0.0
        self._backoff = 0
        self._batches_to_skip = 0

    def delays(self, pending: int) -> bool:
        """Return whether the collected commands wait. If so, `wake` is called within the limits.

        Args:
            pending: commands without an outcome, including the collected ones.
        """
        if self._previous is None:
            return pending < self._expected and self._timer is not None
        if pending < BUSY:
            return False
        if self._timer is None:
            self._timer = self._loop.call_later(MAX_WAIT, self._stop_waiting)
        return True

    def proposed(self, batch: object, pending: int) -> None:
        """Record that the collected commands were proposed; `pending` is as in `delays`."""
        if self._expected:
            self._adjust_backoff(pending)
        self.reset()
        self._previous, self._last_size, self._expected = batch, pending, 0

    def _adjust_backoff(self, pending: int) -> None:
        """Judge the lingering of a batch.

        The timer cannot do that: a node that was not scheduled for some milliseconds finds it
        expired before it reads the requests that arrived in time.
        """
        if self._expected > self._last_size:
            self._growths += 1
        elif self._growths:
            self._growths -= 1
        else:
            self._backoff //= 2
        if pending < self._expected or self._growths > MAX_GROWTHS:
            self._batches_to_skip = self._backoff = min(2 * self._backoff + 4, MAX_BACKOFF)
            self._growths = 0

    def completed(self, batch: object, pending: int) -> None:
        """Record that a proposal has its outcome.

        Args:
            pending: commands without an outcome, still including those of the batch.
        """
        if batch is not self._previous:
            return
        has_waiters = self._timer is not None
        self.reset()
        if self._batches_to_skip:
            self._batches_to_skip -= 1
        elif pending >= BUSY:
            self._linger(pending)
            return
        if has_waiters:
            self._loop.call_soon(self._wake)

    def handed_over(self) -> None:
        """Record that a queued acquire has got its lock, while no command is pending."""
        if self._timer is None and not self._batches_to_skip:
            self._linger(2)

    def run_claimed(self) -> None:
        """Record that a step of the batch that has just completed has claimed the next run."""
        self._overtime += LINGER_PER_RUN

    def _linger(self, expected: int) -> None:
        self._expected = expected
        limit = min(BASE_LINGER + expected * LINGER_PER_COMMAND, MAX_LINGER)
        self._timer = self._loop.call_later(limit, self._stop_lingering, MAX_LINGER - limit)

    def _stop_lingering(self, seconds_left: float) -> None:
        if overtime := min(self._overtime, seconds_left):
            self._timer = self._loop.call_later(overtime, self._stop_waiting)
        else:
            self._stop_waiting()

    def reset(self) -> None:
        """Stop waiting, without calling `wake`."""
        self._previous = None
        self._overtime = 0.0
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _stop_waiting(self) -> None:
        self.reset()
        self._wake()
