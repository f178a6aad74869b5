"""The rows of runs for an operator, who lacks the application. Only `close` writes."""

from __future__ import annotations

from typing import Any, Final, Literal, NamedTuple

from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.blocking import complete, entered
from raftcoord.contrib.sql.runs import rules, table
from raftcoord.contrib.sql.runs.rules import Row
from raftcoord.contrib.sql.runs.status import status_of

SHOWN: Final = 100
"""Most lost runs that are described."""


class Lost(NamedTuple):
    """The number of lost runs, and the first that were found, as `describe` returns them.

    Attributes:
        is_denied: the table is in use, but the role may not read it, so the number is unknown.
    """

    total: int
    runs: list[dict[str, Any]]
    is_denied: bool = False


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
            return Lost(0, [], is_denied=records.has_stored_runs())
        with records.on_runs(writes=False) as db:
            marked = f"from {db.runs_table} where lost is not null"
            keys = complete(db.run(f"select id {marked} order by lost limit %s", SHOWN))
            rows = [complete(table.read(db, table.key_of(key))) for (key,) in keys]
            ((total,),) = complete(db.run(f"select count(*) {marked}"))
    return Lost(total, [_described(row) for row in rows if row is not None])


def close(connection: Any, key: str, state: Literal["committed", "aborted"]) -> None:
    """End the lost run with this whole key; see `rules.close`. The connection must be idle."""
    driver = databases.blocking(connection, begins=True)
    with entered(driver.reporting_loss(owns_transaction=True)):
        with driver.records().on_runs(writes=True) as db, db.explaining_runs():
            row, now = complete(table.lock(db, key))
            complete(table.update(db, row, rules.close(row, now, state=state)))


def _described(row: Row) -> dict[str, Any]:
    return {
        "key": row.key,
        **status_of(row)._asdict(),
        "step_error": row.error if row.later_error else None,
        "signals": row.accepted,
        "lost": row.lost,
        "state_when_lost": None if row.lost is None else row.state,
        "uid": row.uid,
    }
