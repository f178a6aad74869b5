"""The outbox's backlog, read from the database alone, so that it shows a relay that is down."""

from __future__ import annotations

from collections import Counter
from typing import Any, NamedTuple

from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.blocking import entered
from raftcoord.contrib.sql.held_rows import bands_in


class Backlog(NamedTuple):
    """The committed rows of an outbox. Each row is in one of the three counts.

    Attributes:
        ready: messages and sagas that wait only for the relay, or for room in the window of their
            `Saga`.
        waiting: rows with an `order` that the cluster is running, or that follow another row.
        rejected: rows that need an operator; the column `error` has the reason.
        age: seconds for which the relay is behind, by the database's clock; 0 if it has no work.
            It is the age of the oldest ready row, or the delay in checking whether a running row
            has finished, whichever is greater.
    """

    ready: int
    waiting: int
    rejected: int
    age: float


class Report(NamedTuple):
    """A backlog, and the causes of its age.

    Attributes:
        held: the ready rows that wait for room in a window.
        held_age: seconds since the oldest of them was added.
        sagas: the key prefixes of their sagas.
        relay_age: the age without them.
    """

    backlog: Backlog
    held: int
    held_age: float
    sagas: list[str]
    relay_age: float


def backlog(connection: Any) -> Backlog:
    """Count the rows of the outbox, and return how far the relay is behind.

    The relay is `recover`, or `raftcoord tx recover`. The age grows if it is down, too slow, or
    cannot pass rows to the cluster, also because a saga's window is full. It does not grow for a
    rejected row, a slow run, or the rows behind them in an `order`. When such a row's turn comes,
    its whole wait counts until the relay passes it on, so alert only if the age stays high.

    The call reads the whole outbox, needs only SELECT on it, and creates nothing. A database
    without the tables has an empty backlog.

    Example:
        found = sql.backlog(db)
        needs_help = found.age > 60 or found.rejected > 0

    Args:
        connection: an idle connection of a kind that `recover` takes.

    Raises:
        The driver's error: the connection failed, or lacks the right to read.
        Misused: the connection or the database cannot be used; the message says why.
    """
    return report(connection).backlog


def report(connection: Any) -> Report:
    """Do the same as `backlog`, and tell the rows that are held back from the others."""
    db = databases.blocking(connection, begins=True)
    with entered(db.reporting_loss(owns_transaction=True)):
        records = db.records()
        groups = records.groups()
        has_held = any(group.state == "held" for group in groups)
        sagas = sorted({band.saga for band in bands_in(records)}) if has_held else []
    rows: Counter[str] = Counter()
    relay_age = 0.0
    held_age = 0.0
    has_running = any(group.state == "running" for group in groups)
    for group in groups:
        rows[group.state] += group.rows
        if group.state == "ready":
            # Not `overdue`: a relay that cannot reach the cluster renews `due` at each attempt.
            relay_age = max(relay_age, group.age)
        elif group.state == "running" or (group.state == "behind" and has_running):
            # Only the relay can notice the end of a run, and let the next row of its order follow.
            # It checks a long run rarely, unless it finds a row behind it.
            relay_age = max(relay_age, group.overdue)
        elif group.state == "held":
            held_age = group.age
    found = Backlog(
        ready=rows["ready"] + rows["held"],
        waiting=rows["running"] + rows["behind"],
        rejected=rows["rejected"],
        age=round(max(relay_age, held_age), 3),
    )
    return Report(found, held=rows["held"], held_age=held_age, sagas=sagas, relay_age=relay_age)
