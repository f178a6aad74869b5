"""Limits on the garbage collector, whose passes stop the event loop.

The replicated state has no reference cycles, so a pass over it frees nothing. `gc.freeze` excludes
it from later passes, and reference counting still frees it.
"""

import gc
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

THRESHOLDS: Final = (1_000, 3, 2)
"""Arguments of `gc.set_threshold`. With 2,500 as the first one, a pass over the new chunks of large
rings takes 60 ms. Full passes are frequent, so that `PassLimit` acts before they are long."""
BACKLOG_THRESHOLD: Final = 4_000
"""The first threshold while requests wait to start. The requests of two turns own more than 1,000
objects, so their coming and going would cause passes. Each of those visits the waiting requests and
frees nothing, which takes a tenth of the time with 4,000 readers."""
SLOW_PASS: Final = 0.01
"""Processor seconds of a slow pass."""
THAW_AFTER: Final = 3_600.0
"""Seconds after a slow pass at which one pass covers all objects again."""
_OLDEST_GENERATION: Final = 2


@contextmanager
def loading() -> Iterator[None]:
    """Load data without the garbage collector, and exclude it from all later collections.

    Nothing loaded is garbage, but the collector would examine the growing data again and again.
    Pages that it never touches later are not copied for a child process that writes a snapshot.
    """
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        gc.enable()


@contextmanager
def paused() -> Iterator[None]:
    """Delay collections while a block decodes a value. Passes would triple the time for arrays."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def limit_passes() -> None:
    """Keep the passes of this process short from now on."""
    gc.set_threshold(*THRESHOLDS)
    gc.callbacks.append(PassLimit())


def allow_for_backlog(has_backlog: bool) -> None:
    """Raise the first threshold for a backlog of requests, or restore it.

    Without `limit_passes` this does nothing, because an in-memory node runs in its user's process.
    """
    if any(isinstance(callback, PassLimit) for callback in gc.callbacks):
        gc.set_threshold(BACKLOG_THRESHOLD if has_backlog else THRESHOLDS[0])


class PassLimit:
    """Callback for `gc.callbacks` that excludes the survivors of a slow pass from later ones.

    The survivors include open connections, which may end as cycles. To free those, a pass includes
    all objects again after `THAW_AFTER`. That pass is long, so requests cannot cause it earlier.

    Args:
        clock: returns the processor seconds of this thread.
        now: returns monotonic seconds.
    """

    def __init__(
        self,
        clock: Callable[[], float] = time.thread_time,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        self._clock = clock
        self._now = now
        self._began = 0.0
        self._thaw_at = math.inf

    def __call__(self, phase: str, details: dict[str, int]) -> None:
        if phase == "start":
            self._began = self._clock()
            if details["generation"] == _OLDEST_GENERATION and self._now() >= self._thaw_at:
                gc.unfreeze()
                self._thaw_at = math.inf
        elif self._clock() - self._began > SLOW_PASS:
            gc.freeze()
            self._thaw_at = min(self._thaw_at, self._now() + THAW_AFTER)
