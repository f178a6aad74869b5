"""What takes long at a node: said in its log, sparingly, and remembered for a while, so that a
request that was held up by it can name it.

A line has its facts beside the text, as `about` of the log record: the server's formats show them.
"""

import logging
from collections import deque
from typing import Any, Final, NamedTuple

_log = logging.getLogger("raftcoord.slow")

LINES: Final = 20
"""Lines of one kind that may come at once, and then in a minute."""
NOTED: Final = 0.02
"""Seconds from which on something is remembered."""
_REMEMBERED: Final = 64


class RateLimitedLogger:
    """Lets a few lines through, and counts the others: an hour in which all is slow fills no disk.

    unsaid: lines left out since the last one.
    """

    def __init__(self) -> None:
        self._room = float(LINES)
        self._looked = 0.0
        self.unsaid = 0

    def passes(self, now: float) -> bool:
        """Whether one more may be written. now: seconds of a clock that never falls."""
        self._room = min(self._room + (now - self._looked) * LINES / 60, LINES)
        self._looked = now
        if self._room < 1:
            self.unsaid += 1
            return False
        self._room -= 1
        return True

    def say(self, level: int, text: str, about: dict[str, Any]) -> None:
        """Write the line that passed."""
        unsaid, self.unsaid = self.unsaid, 0
        _log.log(level, text, extra={"about": about | ({"unsaid": unsaid} if unsaid else {})})


class _Noted(NamedTuple):
    what: str
    began: float
    ended: float


class Slowness:
    """Syncs of the journal ("sync") and entries applied in one go ("apply").

    Args:
        slow: seconds from which on one of them is worth a line; 0: none is.
    """

    def __init__(self, slow: float) -> None:
        self._slow = slow or float("inf")
        self._noted: deque[_Noted] = deque(maxlen=_REMEMBERED)
        self._lines = {"sync": RateLimitedLogger(), "apply": RateLimitedLogger()}

    def took(self, what: str, began: float, ended: float, **about: Any) -> None:
        """Something took longer than `NOTED`."""
        self._noted.append(_Noted(what, began, ended))
        line = self._lines[what]
        if ended - began >= self._slow and line.passes(ended):
            line.say(logging.WARNING, f"slow {what}", {"seconds": round(ended - began, 3)} | about)

    def since(self, began: float) -> dict[str, float]:
        """The longest of each kind that went on after `began`, in seconds."""
        longest: dict[str, float] = {}
        for noted in self._noted:
            if noted.ended > began:
                took = round(noted.ended - noted.began, 3)
                longest[noted.what] = max(took, longest.get(noted.what, 0.0))
        return longest
