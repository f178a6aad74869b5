"""The relay's upkeep of the table of runs: it marks the lost rows, and deletes the old ones.

A row is lost if neither the outbox nor the cluster will continue its run. The relay reads the row,
then the outbox, and then the cluster, because a run moves in that direction. A worker records the
run's end in the row before the cluster finishes the run. So if the row is unchanged afterwards, no
run can have slipped between those reads.

The schedule is in the column `checked`, and not in the process. A row therefore costs one read of
the cluster an hour, however many relays there are and however often they start, and a run that ends
within an hour costs only the one before its deletion. 100,000 waiting runs cost 28 reads a second.

Each write names one row by its key, and skips a locked row; see `portable_records`.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Any, Final, NamedTuple
from weakref import WeakSet

from raftcoord.client import Client, Misused
from raftcoord.client.transactions import has_reached
from raftcoord.contrib.sql import clean_up
from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.contrib.sql.operations.records import Records
from raftcoord.contrib.sql.run_groups import AWAITS_UPGRADE, UNREADABLE
from raftcoord.contrib.sql.runs.table import key_of, stored_key
from raftcoord.contrib.sql.wakes import run_named, together
from raftcoord.errors import Forbidden, printable
from raftcoord.shared.saga_hooks import GATE

RETENTION: Final = timedelta(days=35)
"""Time from a run's end to the deletion of its row."""
RECHECK: Final = timedelta(hours=1)
"""Time between two checks of a row."""
RETRY: Final = timedelta(minutes=1)
"""Time from a failed read of the cluster to the row's next check."""
_log: Final = logging.getLogger("raftcoord.sagas")
_in_use: Final = WeakSet[Records]()
_warned: Final = WeakSet[Records]()
"""The relays that have met a run with a row, and those that have warned of missing rights."""


class _Checked(NamedTuple):
    """The columns of a row that a check depends on."""

    id: str
    origin: str
    uid: str | None
    ended: float | None
    lost: float | None


def slices(client: Client, records: Records) -> Iterator[None]:
    """Check the rows that are due, and yield after each slice."""
    if not records.may_read_runs():
        if records in _in_use or records.has_stored_runs():
            _warn_of_rights(records)
        return
    with _unless_denied(records):
        for has_ended in (False, True):
            for _ in range(0, clean_up.ROWS_PER_RUN, clean_up.SLICE):
                if not (rows := _claim(records, has_ended=has_ended)):
                    break
                _check(client, records, rows)
                yield


def check_soon(records: Records, keys: Sequence[str]) -> None:
    """Make the rows of these runs due for the next clean-up."""
    with _unless_denied(records):
        _set_checked(records, [stored_key(key) for key in keys], age=None)


def note_use(records: Records) -> None:
    """Remember that the database has runs with rows. MySQL hides a table from a denied role."""
    _in_use.add(records)


def _set_checked(records: Records, ids: Sequence[str], *, age: timedelta | None) -> None:
    """Let the last check of these rows have this age. None means that there was none."""
    with records.on_runs(writes=True) as db, db.explaining_runs():
        checked = "0" if age is None else f"{db.now} - {age.total_seconds()}"
        for key in ids:
            if _lock(db, key) is not None:
                change = f"update {db.runs_table} set checked = {checked} where id = %s"
                complete(db.run(change, key))


def _warn_of_rights(records: Records) -> None:
    if records not in _warned:
        _warned.add(records)
        _log.warning(
            "this relay can neither find lost runs nor delete old ones, because its role lacks"
            " rights on the table of runs: run `grant select, update, delete on raftcoord.runs to"
            " ROLE`; in MySQL, the table is raftcoord_runs"
        )


@contextmanager
def _unless_denied(records: Records) -> Iterator[None]:
    """End the block if the role lacks a right on the table. The outbox must not wait for that."""
    try:
        yield
    except Misused as error:
        if error.fields.get("reason") != "setup":
            raise
        _warn_of_rights(records)


def _claim(records: Records, *, has_ended: bool) -> list[_Checked]:
    """Return a slice of the due rows, unfinished or old, and postpone their next check."""
    with records.on_runs(writes=False) as db:
        # The times are parameters, because PostgreSQL uses no index for a volatile expression.
        ages = RECHECK.total_seconds(), RETENTION.total_seconds()
        (times,) = complete(db.run(f"select {db.now} - %s, {db.now} - %s", *ages))
        due, expired = map(float, times)
        query = f"select id from {db.runs_table} where checked < %s and "
        if has_ended:
            query += "ended < %s and lost is null order by ended limit %s"
            values = [due, expired]
        else:
            query += "ended is null order by checked limit %s"
            values = [due]
        found = complete(db.run(query, *values, clean_up.SLICE))
    if not found:
        return []  # without SQLite's write lock
    rows = []
    with records.on_runs(writes=True) as db, db.explaining_runs():
        for (key,) in found:
            row = _lock(db, key, checked_before=due)
            # A run may have ended since the query, and `_settle` takes an ended row for an old one.
            if row is not None and (row.ended is None or row.ended < expired):
                claim = f"update {db.runs_table} set checked = {db.now} where id = %s"
                complete(db.run(claim, key))
                rows.append(row)
    return rows


def _lock(db: Driver, key: str, checked_before: float = 1e18) -> _Checked | None:
    """Lock a row and return it, unless it is gone, is locked, or was checked since that time."""
    columns = ", ".join(_Checked._fields)
    query = f"select {columns} from {db.runs_table} where id = %s and checked < %s {db.skip_locked}"
    found = complete(db.run(query, key, checked_before))
    return _Checked(*found[0]) if found else None


def _check(client: Client, records: Records, rows: list[_Checked]) -> None:
    """Settle each row by whether its run goes on. Skip the runs that the client may not read."""
    # A worker's run has left the outbox.
    unsent = records.unsent([row.origin for row in rows if row.uid is None])
    verdicts = {
        row: True for row in rows if row.origin in unsent and _will_begin(unsent[row.origin])
    }
    others = [row for row in rows if row not in verdicts]
    views = together(client, run_named, [key_of(row.id) for row in others])
    failures: dict[str, BaseException] = {}
    for row, view in zip(others, views, strict=True):
        if isinstance(view, Forbidden):
            continue
        if isinstance(view, BaseException):
            failures[row.id] = view
        else:
            verdicts[row] = view is not None and _will_continue(view, row.uid)
    _settle(records, verdicts)
    if failures:
        _set_checked(records, list(failures), age=RECHECK - RETRY)
        raise next(iter(failures.values()))


def _will_begin(error: str | None) -> bool:
    """Return whether an outbox row with this `error` begins its run without a repair."""
    # An older relay cannot read the row, and leaves it to a newer one.
    return error is None or error.startswith((AWAITS_UPGRADE, UNREADABLE))


def _will_continue(view: Mapping[str, Any], uid: str | None) -> bool:
    """Return whether a run in the cluster is unfinished, and belongs to a row with this `uid`."""
    is_own = GATE in view["participants"] and uid in (None, view.get("uid"))
    return is_own and not has_reached(view, "finished")


def _settle(records: Records, verdicts: Mapping[_Checked, bool]) -> None:
    """Delete the old rows that no hook needs any more, and correct the marks of the others."""
    changed = [row for row, goes_on in verdicts.items() if goes_on != (row.lost is None)]
    if not changed:
        return
    marked = []
    with records.on_runs(writes=True) as db, db.explaining_runs():
        for row in changed:
            if _lock(db, row.id) != row:
                continue
            if row.ended is not None:
                change = f"delete from {db.runs_table}"
            elif row.lost is not None:  # such as after a relay that had the wrong cluster
                change = f"update {db.runs_table} set lost = null"
            else:
                change = f"update {db.runs_table} set lost = {db.now}"
                marked.append(key_of(row.id))
            complete(db.run(f"{change} where id = %s", row.id))
    for key in marked:
        _log.error(
            "%s is lost, because neither the outbox nor the cluster will continue it: see"
            " `raftcoord tx backlog`",
            printable(key),
        )
