"""How many requests a node works on at once: as many as it gets done in time.

The time that requests take decides, and no fixed number. One of them is timed from when it is
taken until it has its outcome, then another one, so this costs the others nothing. Where it takes
too long while others are still getting done, requests queue up: from then on only as many are taken
as are done in time at the present pace, and all others are refused at once, when that costs least
and helps their callers most. Where nothing gets done, a disk stumbles or there is no leader, and
whoever waits is better off than whoever comes again.

What counts as too long goes by what a request takes where few others are there: a cluster whose
members or disks are far away is slow, and not overloaded.

Sources: Nichols, Jacobson: Controlling Queue Delay (ACM Queue, 2012), for time as the measure; Zhou
et al.: Overload Control for Scaling WeChat Microservices (SoCC 2018), for refusing at the door.
"""

from typing import Final

PATIENCE: Final = 0.025
"""Seconds that a request may always take, where nothing else is said."""
RETRY_AFTER: Final = 0.25
"""Seconds after which who was refused may find room: by then the crowd is another one."""
FEW: Final = 8
"""Requests at once that do not wait for each other."""
SLOWER: Final = 3
"""So many times what it takes among few others may a request take."""
LEAST: Final = 64
"""Requests that are taken at once, however long they take; with less patience, as many fewer."""
FORGOTTEN: Final = 1.0
"""Seconds after which an earlier measurement says nothing any more."""


class ConcurrencyLimiter:
    """The pace of one kind of requests.

    Args:
        most: requests at once, however fast they are.
        patience: seconds that a request may always take.

    Attributes:
        limit: requests that are taken at once now.
        look_at: when the next request is to be shown to `look`.
        timed: the request that is timed, if one is.
        refused: requests, so far.
        usual: seconds that one takes among few others.
    """

    __slots__ = (
        "_began",
        "_done",
        "_few",
        "_late",
        "_least",
        "_looked",
        "_most",
        "_patience",
        "limit",
        "look_at",
        "refused",
        "timed",
        "usual",
    )

    def __init__(self, most: int, patience: float) -> None:
        self._most = most
        self._patience = patience
        self._least = max(FEW, int(LEAST * min(patience / PATIENCE, 1)))
        self._began = self._looked = 0.0
        self._done = 0
        self._few = self._late = False
        self.usual = 0.0
        self.limit = most
        self.look_at = 0.0
        self.timed: object | None = None
        self.refused = 0

    @property
    def _allowed(self) -> float:
        return max(self._patience, SLOWER * self.usual)

    def look(self, request: object, load: int, done: int, now: float) -> None:
        """Time this request, or see what became of the one that is timed and should be over.

        Args:
            load: requests without an outcome, with this one. done: that had one, so far.
        """
        if self.timed is None:
            if now - self._looked > FORGOTTEN:
                self.limit = self._most
            self.timed, self._few = request, load <= FEW
            self._began = self._looked = now
            self._done = done
            self.look_at = now + self._allowed
        else:
            self._measure(done, now)

    def forget(self) -> None:
        """What requests take says nothing now: nobody answers them."""
        self.timed, self.look_at, self._late = None, 0.0, False

    def end(self, done: int, now: float) -> None:
        """The timed one has its outcome."""
        took = now - self._began
        if self._few and self.limit == self._most:  # else it waited for the last of the many
            self.usual += (took - self.usual) / 8 if self.usual else took
        if took > self._allowed:
            self._measure(done, now)
        else:
            self._late = False
            self.limit = min(self._most, self.limit + self.limit // 16 + 1)
        self.timed, self.look_at = None, 0.0

    def _measure(self, done: int, now: float) -> None:
        """One is late: take only as many as are done in time, if they are late for their number."""
        allowed = self._allowed
        passed, moved = now - self._looked, done - self._done
        if passed < allowed / 4:
            return
        if self._late and moved:
            self.limit = min(self.limit, max(self._least, int(moved / passed * allowed)))
        self._late = True
        self._looked, self._done = now, done
        self.look_at = now + allowed / 2

    def is_full(self, load: int) -> bool:
        """Whether one more is refused, where there are so many without an outcome."""
        if load < self.limit:
            return False
        self.refused += 1
        return True
