"""Delivery of `raftcoord.outbox`: the messages that have neither an order nor options.

`deliver` passes a row to the cluster and then deletes it; after a crash in between, it passes the
row again with the same key.
"""

from __future__ import annotations

import json
import math
import time
from typing import Any, Final, LiteralString

from raftcoord.client import Client
from raftcoord.contrib.postgres.preparing import Preparing
from raftcoord.contrib.postgres.schema import DURABLE
from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.cursor import Cursor, Moment
from raftcoord.contrib.sql.delivery import REJECTIONS, reason
from raftcoord.contrib.sql.operations import records
from raftcoord.contrib.sql.operations.driver import Rows
from raftcoord.contrib.sql.operations.records import CLAIM, Sent

BATCH: Final = records.BATCH
REJECTIONS_READ: Final = 10_000
"""Most rejected messages that `rejections` reads. No index orders them by age."""

# Without the subquery, the planner rewrites `= false` to `error is null`, which misses the index.
_IS_REJECTED: Final = "(error is not null) = (select %s::boolean)"
# A sender's commit can be visible before it is durable. This later commit makes it durable.
_CLAIM: Final = f"""
with batch as (
    select key, due from raftcoord.outbox
    where {_IS_REJECTED} and due between to_timestamp(%s) and to_timestamp(%s)
    order by due limit %s for update skip locked
)
update raftcoord.outbox set due = now() + %s::interval where key = any(array(select key from batch))
returning key, urls::text, meta::text, (select date_part('epoch', max(due)) from batch), {DURABLE}
"""
_SETTLE: Final = """
with accepted as (delete from raftcoord.outbox where key = any(%s))
update raftcoord.outbox set due = now(), error = coalesce(%s::text::json ->> key, error)
where key = any(%s)
"""


def has_table(db: Preparing, table: str, *, right: str = "delete") -> bool:
    """Return whether one of the library's tables exists, and the role has this right on it."""
    query = "select has_table_privilege(to_regclass(%s), %s::text)"
    return db.query_alone(query, f"raftcoord.{table}", right) == [(True,)]


def look(db: Preparing, query: LiteralString) -> tuple[Any, ...]:
    """Return the only row of a read that a relay repeats ten times a second."""
    with db.explain_stall("A read of the outbox"):
        return complete(db.read_alone(query))


def now_if_used(db: Preparing, table: LiteralString) -> Moment | None:
    """Return the database's state, or None if the table is missing or has no pages.

    Such a table needs no rights: SETUP also creates it if it is not used.
    """
    (moment,) = now_of_each(db, table)
    return moment


def now_of_each(db: Preparing, *tables: LiteralString) -> list[Moment | None]:
    """Return `now_if_used` for each table, in one read."""
    sizes = ", ".join(f"pg_relation_size(to_regclass('raftcoord.{table}'))" for table in tables)
    query = f"select date_part('epoch', now()), txid_current_snapshot()::text, {sizes}"
    now, version, *found = look(db, query)
    return [Moment(now, version) if size else None for size in found]


def deliver(
    client: Client,
    db: Preparing,
    cursor: Cursor | None = None,
    *,
    limit: float = math.inf,
    rejected: bool = False,
) -> list[Sent]:
    """Pass the messages that are waiting now to the cluster, and return those that it accepted.

    Args:
        cursor: that of the last delivery. Default: read from the start.
        limit: seconds after which it claims no further batch.
        rejected: retry the rejected messages instead, until a whole batch is rejected again.
    """
    end = time.monotonic() + limit
    if (start := now_if_used(db, "outbox")) is None:
        return []
    cursor = cursor or Cursor(-math.inf)
    cursor.begin(start)
    sent: list[Sent] = []
    while True:
        with db.replicated(), db.explain_rights("outbox"):
            rows = db.query_alone(_CLAIM, rejected, cursor.position, start.time, BATCH, CLAIM)
        cursor.advance(rows[0][3] if len(rows) == BATCH else start.time)
        accepted = _submit(client, db, rows) if rows else []
        sent += accepted
        if len(rows) < BATCH or (rejected and not accepted) or time.monotonic() >= end:
            return sent


def _submit(client: Client, db: Preparing, rows: Rows) -> list[Sent]:
    """Submit claimed rows; delete the accepted ones and release the others."""
    sent = []
    remaining: dict[str, str | None] = {row[0]: None for row in rows}
    try:
        for key, urls, meta, *_ in rows:
            receivers = json.loads(urls)
            try:
                begun = client.send(receivers, meta=json.loads(meta), key=key)
            except REJECTIONS as error:
                remaining[key] = reason(error)
            else:
                sent.append(Sent(key, begun.id, ", ".join(receivers)))
                del remaining[key]
    finally:
        accepted = [one.key for one in sent]
        db.query_alone(_SETTLE, accepted, json.dumps(remaining), list(remaining))
    return sent


def rejections(db: Preparing) -> dict[str, str]:
    """Return the reasons for the oldest `BATCH` rejected rows of each table, by key."""
    found: dict[str, str] = {}
    if has_table(db, "outbox"):
        query = (
            f"select key, error from (select * from raftcoord.outbox where {_IS_REJECTED}"
            " order by due limit %s) rejected order by at, key limit %s"
        )
        found.update(db.query_alone(query, True, REJECTIONS_READ, BATCH))
    if now_if_used(db, "queue") is not None:
        query = (
            "select key, error from raftcoord.queue where error is not null order by at limit %s"
        )
        found.update(db.query_alone(query, BATCH))
    return found
