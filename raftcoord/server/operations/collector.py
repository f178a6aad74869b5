"""Limits on the garbage collector, whose passes stop the event loop.

The replicated state has no reference cycles, so a pass over it frees nothing. `gc.freeze` excludes
it from later passes, and reference counting still frees it.
"""

import gc
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

SLOW_PASS: Final = 0.025
"""Processor seconds of a slow pass; a pass over about a million lists takes this long."""
THAW_EVERY: Final = 32
"""Number of slow passes after which one pass covers all objects again."""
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


class PassLimit:
    """Callback for `gc.callbacks` that excludes the survivors of a slow pass from later ones.

    The survivors include open connections, which may end as cycles. To free those, every
    `THAW_EVERY`th slow pass includes all objects again.

    Args:
        clock: returns the processor seconds of this thread.
    """

    def __init__(self, clock: Callable[[], float] = time.thread_time) -> None:
        self._clock = clock
        self._began = 0.0
        self._slow_passes = 0

    def __call__(self, phase: str, details: dict[str, int]) -> None:
        if details["generation"] != _OLDEST_GENERATION:
            return
        if phase == "start":
            self._began = self._clock()
        elif self._clock() - self._began > SLOW_PASS:
            self._slow_passes += 1
            if self._slow_passes % THAW_EVERY:
                gc.freeze()
            else:
                gc.unfreeze()
