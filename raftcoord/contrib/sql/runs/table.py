"""The table of runs, `raftcoord.runs` or `raftcoord_runs`. Its columns are alike in each database.

They are the attributes of `rules.Row`, with these differences:

- `id` is the `key`, as `stored_key` returns it.
- `step`, `signals`, `reason`, `error`, `later_error` and `results` are JSON in ASCII.
- `at` is when the row was last written, other than by a relay.
- `checked` is when the row was added, or last checked by a relay; see `audit`.

`ended`, `checked` and `lost` are indexed. Call the functions here inside `Driver.explaining_runs`.
"""

from __future__ import annotations

import json
from dataclasses import fields
from typing import Any, Final

from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.runs.rules import Row
from raftcoord.errors import UnknownTransaction

_COLUMNS: Final = tuple(each.name for each in fields(Row) if each.name != "key")
_JSON: Final = ("step", "signals", "reason", "error", "later_error", "results")


def stored_key(key: str) -> str:
    """Return the `id` of a run's row. It is ASCII, which fits the encoding of every database."""
    return key.encode("unicode_escape").decode()


def key_of(stored: str) -> str:
    """Return the key of the run whose row has this `id`."""
    return stored.encode().decode("unicode_escape")


async def insert(db: Driver, key: str, *, origin: str, digest: str) -> Row:
    """Add a row unless its key has one. Lock the key's row, and return it."""
    values = _encoded(Row(key, origin=origin, digest=digest, began=0))
    del values["began"]
    row = (
        f"{db.runs_table} (id, {', '.join(values)}, began, at, checked)"
        f" values (%s, {'%s, ' * len(values)}{db.now}, {db.now}, {db.now})"
    )
    await db.insert_run(row, stored_key(key), *values.values())
    return (await lock(db, key))[0]


async def lock(db: Driver, key: str) -> tuple[Row, float]:
    """Lock a row, and return its latest version and the time. Raises UnknownTransaction."""
    if not db.for_update:
        # SQLite has no locking read, and after a plain one cannot wait for its write lock.
        await db.run(f"update {db.runs_table} set place = place where id = %s", stored_key(key))
    found = await _select(db, key, db.for_update)
    if found is None:
        text = (
            f"this database has no row of the run {key}: it has another key, did not begin with"
            " sql.saga here while its saga had db=, or has ended more than 35 days ago"
        )
        raise UnknownTransaction(text, key=key)
    return found


async def read(db: Driver, key: str) -> Row | None:
    """Return a row as the transaction sees it, without a lock."""
    found = await _select(db, key, "")
    return None if found is None else found[0]


async def update(db: Driver, before: Row, after: Row) -> None:
    """Store the changes of a locked row. Without any, only `at` is written."""
    stored = _encoded(before)
    changes = {name: value for name, value in _encoded(after).items() if value != stored[name]}
    assignments = "".join(f"{name} = %s, " for name in changes)
    query = f"update {db.runs_table} set {assignments}at = {db.now} where id = %s"
    await db.run(query, *changes.values(), stored_key(before.key))


async def _select(db: Driver, key: str, locking: str) -> tuple[Row, float] | None:
    query = f"select {db.now}, {', '.join(_COLUMNS)} from {db.runs_table} where id = %s {locking}"
    found = await db.run(query, stored_key(key))
    if not found:
        return None
    ((now, *stored),) = found
    values = dict(zip(_COLUMNS, stored, strict=True))
    return Row(key, **values | {name: json.loads(values[name]) for name in _JSON}), now


def _encoded(row: Row) -> dict[str, Any]:
    values = {name: getattr(row, name) for name in _COLUMNS}
    return values | {name: json.dumps(values[name], separators=(",", ":")) for name in _JSON}
