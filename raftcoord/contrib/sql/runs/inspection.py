"""The rows of runs for an operator, who has neither the application nor more than SELECT."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.blocking import complete, entered
from raftcoord.contrib.sql.runs import table
from raftcoord.contrib.sql.runs.rules import Row
from raftcoord.contrib.sql.runs.status import status_of

SHOWN: Final = 100
"""Most lost runs that are described."""


class Lost(NamedTuple):
    """The number of lost runs, and the first that were found, as `describe` returns them."""

    total: int
    runs: list[dict[str, Any]]


def describe(connection: Any, key: str) -> dict[str, Any] | None:
    """Return the run with this whole key as a JSON object, or None. The connection must be idle."""
    driver = databases.blocking(connection, begins=True)
    with entered(driver.reporting_loss(owns_transaction=True)):
        with driver.records().on_runs(writes=False) as db:
            row = complete(table.read(db, key))
    return None if row is None else _described(row)


def lost(connection: Any) -> Lost:
    """Return the lost runs. There are none without the table, or without the right to read it."""
    driver = databases.blocking(connection, begins=True)
    with entered(driver.reporting_loss(owns_transaction=True)):
        records = driver.records()
        if not records.may_read_runs():
            return Lost(0, [])
        with records.on_runs(writes=False) as db:
            marked = f"from {db.runs_table} where lost is not null"
            keys = complete(db.run(f"select id {marked} order by lost limit %s", SHOWN))
            rows = [complete(table.read(db, table.key_of(key))) for (key,) in keys]
            ((total,),) = complete(db.run(f"select count(*) {marked}"))
    return Lost(total, [_described(row) for row in rows if row is not None])


def _described(row: Row) -> dict[str, Any]:
    return {
        "key": row.key,
        **status_of(row)._asdict(),
        "signals": row.accepted,
        "lost": row.lost,
        "state_when_lost": None if row.lost is None else row.state,
        "uid": row.uid,
    }
