"""Waits of the program's threads that Ctrl-C interrupts on every system.

On Windows, Python runs a signal's handler only when a wait for a lock has ended, and events and
futures wait for locks too. There, a long wait is a series of short ones.
"""

import math
import threading
import time
from collections.abc import Callable, Collection
from concurrent import futures
from typing import Any, TypeVar

from raftcoord.system import LONGEST_WAIT

T = TypeVar("T")


def _in_steps(wait: Callable[[float | None], bool], timeout: float | None) -> bool:
    """Call `wait` with a timeout until it succeeds, and return False if the time runs out."""
    if LONGEST_WAIT is None:
        return wait(timeout)
    deadline = math.inf if timeout is None else time.monotonic() + timeout
    while (left := deadline - time.monotonic()) > LONGEST_WAIT:
        if wait(LONGEST_WAIT):
            return True
    return wait(max(left, 0))


def for_any(jobs: Collection[futures.Future[Any]], timeout: float | None = None) -> bool:
    """Wait until one of the futures is done or there are none. Return False after the timeout."""

    def wait(seconds: float | None) -> bool:
        return not jobs or bool(futures.wait(jobs, seconds, futures.FIRST_COMPLETED).done)

    return _in_steps(wait, timeout)


def for_all(jobs: Collection[futures.Future[Any]], timeout: float) -> None:
    """Wait until all futures are done, or until the timeout."""
    _in_steps(lambda seconds: not futures.wait(jobs, seconds).not_done, timeout)


def result(future: futures.Future[T], timeout: float | None = None) -> T:
    """Return or raise what `future.result(timeout)` does."""
    if LONGEST_WAIT is None or for_any([future], timeout):
        return future.result(timeout)
    raise TimeoutError


class _Event(threading.Event):
    def wait(self, timeout: float | None = None) -> bool:
        return _in_steps(super().wait, timeout)


def new_event() -> threading.Event:
    """Create an event for the program to wait for."""
    return threading.Event() if LONGEST_WAIT is None else _Event()
