"""Rate-limited logging of slow operations, with a short history to explain slow requests.

Structured fields are attached to the log record as `about`, which the server's formatters print.
"""

import logging
from collections import deque
from typing import Any, Final, NamedTuple

_log = logging.getLogger("raftcoord.slow")

LINES: Final = 20
"""Log lines of one kind allowed in a burst, and per minute after it."""
RECORD_THRESHOLD: Final = 0.02
"""Seconds above which an operation is recorded."""
_HISTORY: Final = 64


class RateLimitedLogger:
    """Token bucket for log lines, so that a long slowdown cannot fill the disk.

    Attributes:
        unsaid: lines suppressed since the last one written.
    """

    def __init__(self) -> None:
        self._tokens = float(LINES)
        self._refilled_at = 0.0
        self.unsaid = 0

    def passes(self, now: float) -> bool:
        """Return whether a line may be written at the monotonic time `now`, in seconds."""
        self._tokens = min(self._tokens + (now - self._refilled_at) * LINES / 60, LINES)
        self._refilled_at = now
        if self._tokens < 1:
            self.unsaid += 1
            return False
        self._tokens -= 1
        return True

    def say(self, level: int, text: str, about: dict[str, Any]) -> None:
        """Write a line that `passes` has allowed."""
        unsaid, self.unsaid = self.unsaid, 0
        _log.log(level, text, extra={"about": about | ({"unsaid": unsaid} if unsaid else {})})


class _Operation(NamedTuple):
    kind: str
    began: float
    ended: float


class Slowness:
    """Recent slow journal syncs ("sync") and slow batches of applied entries ("apply").

    Args:
        slow: seconds at which an operation is logged; 0 disables logging.
    """

    def __init__(self, slow: float) -> None:
        self._slow = slow or float("inf")
        self._operations: deque[_Operation] = deque(maxlen=_HISTORY)
        self._lines = {"sync": RateLimitedLogger(), "apply": RateLimitedLogger()}

    def took(self, kind: str, began: float, ended: float, **about: Any) -> None:
        """Record an operation that took longer than `RECORD_THRESHOLD`."""
        self._operations.append(_Operation(kind, began, ended))
        line = self._lines[kind]
        if ended - began >= self._slow and line.passes(ended):
            line.say(logging.WARNING, f"slow {kind}", {"seconds": round(ended - began, 3)} | about)

    def since(self, began: float) -> dict[str, float]:
        """Return the seconds of the longest operation of each kind that ended after `began`."""
        longest: dict[str, float] = {}
        for operation in self._operations:
            if operation.ended > began:
                took = round(operation.ended - operation.began, 3)
                longest[operation.kind] = max(took, longest.get(operation.kind, 0.0))
        return longest
