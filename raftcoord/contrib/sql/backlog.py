"""The outbox's backlog, read from the database alone, so that it shows a relay that is down."""

from __future__ import annotations

from collections import Counter
from typing import Any, NamedTuple

from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.blocking import entered


class Backlog(NamedTuple):
    """The committed rows of an outbox. Each row is in one of the three counts.

    Attributes:
        ready: messages and sagas that wait only for the relay.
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


def backlog(connection: Any) -> Backlog:
    """Count the rows of the outbox, and return how far the relay is behind.

    The relay is `recover`, or `raftcoord tx recover`. The age grows if it is down, too slow, or
    cannot pass rows to the cluster. It does not grow for a rejected row, a slow saga, or the rows
    behind them. When such a row's turn comes, its whole wait counts until the relay passes it on,
    so alert only if the age stays high.

    The call reads the whole outbox, needs only SELECT on it, and creates nothing. A database
    without the tables has an empty backlog.

    Example:
        is_late = sql.backlog(db).age > 60

    Args:
        connection: an idle connection of a kind that `recover` takes.

    Raises:
        The driver's error: the connection failed, or lacks the right to read.
        Misused: the connection or the database cannot be used; the message says why.
    """
    db = databases.blocking(connection, begins=True)
    with entered(db.reporting_loss(owns_transaction=True)):
        groups = db.records().groups()
    rows: Counter[str] = Counter()
    age = 0.0
    for group in groups:
        rows[group.state] += group.rows
        if group.state == "ready":
            # Not `overdue`: a relay that cannot reach the cluster renews `due` at each attempt.
            age = max(age, group.age)
        elif group.state == "running":
            # Only the relay can notice its end, and let the next row of its order follow.
            age = max(age, group.overdue)
    return Backlog(
        ready=rows["ready"],
        waiting=rows["running"] + rows["behind"],
        rejected=rows["rejected"],
        age=round(age, 3),
    )
