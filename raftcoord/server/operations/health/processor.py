"""Detection of a node that is short of processor time.

Such a node also measures slow syncs and misses heartbeats, so an operator would suspect its disk or
its network. The share of a core that it uses proves nothing: a container's quota may be far below
one. So a sample counts if the event loop never rested, or if the sample's own timer was late.
"""

import logging
import time
from collections import deque
from collections.abc import Callable
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

from raftcoord.server.operations.health_problems import HealthProblem

_log = logging.getLogger("raftcoord.process")

SHORTAGE: Final = "processor-short"
"""The code of the warning."""
INTERVAL: Final = 0.25
"""Seconds between samples."""
SAMPLES: Final = 40
"""The latest samples, of which half must show a shortage. A snapshot or a pause shows in fewer."""
BUSY: Final = 0.9
"""Part of the time in which the loop's thread runs or waits for a core, from which it is short."""
LATE: Final = 0.02
"""Seconds by which a timer is late if the process is throttled, or its turns are long."""
WARNING_INTERVAL: Final = 60.0
"""Minimum seconds between warnings in the log."""
_SCHEDULER: Final = Path("/proc/thread-self/schedstat")


class Usage(NamedTuple):
    """Seconds since some start: in all, on a core, and in the queue for a core."""

    elapsed: float
    running: float
    waiting: float


def read_usage() -> Usage:
    """Return the usage of the calling thread. Only Linux reports its waits."""
    try:
        waiting = int(_SCHEDULER.read_bytes().split()[1]) / 1e9
    except OSError:
        waiting = 0.0
    return Usage(elapsed=time.monotonic(), running=time.thread_time(), waiting=waiting)


class ProcessorMonitor:
    """Sampler of the processor time that the event loop gets.

    Args:
        node: the node's id, for messages.
    """

    def __init__(self, node: str, read: Callable[[], Usage] = read_usage) -> None:
        self._node = node
        self._read = read
        self._usages: deque[Usage] = deque(maxlen=SAMPLES + 1)
        self._shortages: deque[bool] = deque(maxlen=SAMPLES)
        self._warned_at = -inf

    def sample(self) -> None:
        """Judge the time since the last sample, and log a lasting shortage."""
        usage = self._read()
        if self._usages:
            self._shortages.append(_is_short(self._usages[-1], usage))
        self._usages.append(usage)
        if usage.elapsed - self._warned_at >= WARNING_INTERVAL:
            for warning in self.warnings():
                self._warned_at = usage.elapsed
                _log.warning("%s", warning.text)

    def warnings(self) -> list[HealthProblem]:
        """Return the warning of a node that has been short of processor time for seconds."""
        if sum(self._shortages) < SAMPLES // 2:
            return []
        first = self._usages[0]
        last = self._usages[-1]
        percent = round(100 * (last.running - first.running) / (last.elapsed - first.elapsed))
        return [HealthProblem(SHORTAGE, node=self._node, percent=percent)]


def _is_short(before: Usage, after: Usage) -> bool:
    elapsed = after.elapsed - before.elapsed
    wanted = (after.running - before.running) + (after.waiting - before.waiting)
    return wanted >= BUSY * elapsed or elapsed - INTERVAL >= LATE
