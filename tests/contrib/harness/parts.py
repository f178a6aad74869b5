"""Single stages of two-phase commit on a blocking connection, for clients that stop half-way."""

from __future__ import annotations

import math
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import AsyncMock, patch

from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.databases import blocking
from raftcoord.contrib.sql.operations.parts import Location
from raftcoord.contrib.sql.two_phase import stages


def make_ready(connection: Any) -> None:
    """Check the database, and create its tables."""
    complete(blocking(connection).parts().check())


def locate(connection: Any) -> Location:
    """Check the database, and return where it is."""
    parts = blocking(connection).parts()
    complete(parts.check())
    return complete(parts.locate())


class Branch:
    """One part, with blocking methods."""

    def __init__(self, connection: Any, gid: str, *, wait: float = 600) -> None:
        self.gid = gid
        self._branch = blocking(connection).parts().branch(gid, expires_in=0, wait=wait)

    def begin(self, deadline: float = math.inf) -> None:
        complete(self._branch.begin(deadline))

    def prepare(self) -> None:
        complete(self._branch.prepare())

    def finish(self, decision: str) -> None:
        complete(self._branch.finish(decision))

    def abandon(self) -> None:
        complete(self._branch.abandon())


def dying_after_the_decision() -> AbstractContextManager[object]:
    """Make the transactions in the block leave their parts prepared."""
    return patch.object(stages, "apply_decision", AsyncMock())


def dying_before_the_acknowledgement() -> AbstractContextManager[object]:
    return patch.object(stages, "acknowledge", AsyncMock())
