"""An outbox with many runs of one `Saga`."""

import time
from collections.abc import Iterable
from typing import Any

import pytest

from raftcoord.client import Client, Saga
from raftcoord.contrib import sql
from raftcoord.machine.transactions.windows import RUN_WEIGHT, Windows
from tests.contrib.sql.databases import Database
from tests.contrib.sql.receivers import Outbox

TICK = 0.002
"""Seconds between two rows. SQLite delivers those of one millisecond in any sequence."""


class Backlog(Outbox):
    """An outbox of runs, whose only step records `meta["n"]` in `seen`."""

    def __init__(self, database: Database, client: Client) -> None:
        super().__init__(database, client)
        self.saga = Saga("order")
        self.saga.step(lambda message: self.seen.append(message.meta["n"]), name="note")

    def add_runs(self, numbers: Iterable[int], **options: Any) -> None:
        for number in numbers:
            sql.saga(self.db, self.saga, meta={"n": number}, **options)
            time.sleep(TICK)
        self.db.commit()

    def marked(self) -> int:
        """Return the number of rows for which a run may have begun."""
        return sum(began is not None for (began,) in self.rows("began"))

    def work(self) -> None:
        self.saga.work(self.client, once=True)


def limit_windows(patch: pytest.MonkeyPatch, runs: int) -> None:
    """Let each saga's window hold this many small runs, up to about 10."""
    require_room = Windows.require_room
    free = 2 * (runs * RUN_WEIGHT - 1)
    patch.setattr(Windows, "require_room", lambda self, record, _: require_room(self, record, free))


@pytest.fixture
def backlog(database: Database, raftcoord_client: Client) -> Backlog:
    return Backlog(database, raftcoord_client)
