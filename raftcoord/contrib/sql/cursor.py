"""Where a relay starts to read the index on `due`, which it does ten times a second.

While an old snapshot is open, such as that of `pg_dump` or `mysqldump`, the index keeps the entries
of all rows that were delivered since. A look from its start reads them all: beside 200,000, three
idle relays took 57 % of a core. But a relay cannot just continue where it has stopped, because a
row gets its `due` before its sender commits, which may be much later.

So a look goes back by `RECENT`, which covers an ordinary sender. A full look, from the start, finds
the rows of slower ones. It is made once a second, or less often if it is expensive. Neither goes
back if the database shows that no transaction has ended since.
"""

from __future__ import annotations

import time
from typing import Final, NamedTuple

RECENT: Final = 5.0
"""Seconds from a row's insert to its commit, up to which the next look finds it."""
MIN_PAUSE: Final = 1.0
MAX_PAUSE: Final = 5.0
"""Seconds between two full looks."""
SHARE: Final = 0.01
"""Share of the time that full looks may take, within those limits."""


class Moment(NamedTuple):
    """A database's state at the start of a delivery.

    Attributes:
        time: seconds since 1970, by its clock.
        version: changes with each commit; None if the database has no such value.
    """

    time: float
    version: str | None = None


class Cursor:
    """One relay's place in one table.

    Args:
        start: the lowest `due`.

    Attributes:
        position: the `due` from which the next claim reads.
    """

    def __init__(self, start: float) -> None:
        self.position = start
        self._start = start
        self._version: str | None = None
        self._may_have_missed = True
        self._next_full_look = time.monotonic()
        self._full_look_began: float | None = None

    def begin(self, moment: Moment) -> bool:
        """Choose the position for a delivery. Return whether that is a full look."""
        if moment.version is None or moment.version != self._version:
            self._version = moment.version
            self._may_have_missed = True
            self.rewind(moment.time - RECENT)
        if not self._may_have_missed or time.monotonic() < self._next_full_look:
            return False
        self.position = self._start
        self._may_have_missed = False
        self._full_look_began = time.monotonic()
        return True

    def advance(self, due: float) -> None:
        """Note that a claim has read all rows before this `due`."""
        self.position = due
        if self._full_look_began is not None:
            now = time.monotonic()
            pause = (now - self._full_look_began) / SHARE
            self._next_full_look = now + min(max(pause, MIN_PAUSE), MAX_PAUSE)
            self._full_look_began = None

    def rewind(self, due: float) -> None:
        """Let the next claim find a row with this `due`."""
        self.position = max(min(self.position, due), self._start)
