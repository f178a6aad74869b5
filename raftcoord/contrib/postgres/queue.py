"""Delivery of `raftcoord.queue`: the outbox's sagas, and its messages with an order or options.

Only the first row of each order is passed to the cluster. It stays in the table until its
transaction is finished, and its deletion makes the next row due. These rows have a table of their
own, because the recovery of version 0.1 would send every row of `raftcoord.outbox` at once, as a
message.
"""

from __future__ import annotations

import json
import time
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote

from raftcoord.client import Client, extensions
from raftcoord.contrib.postgres import relay
from raftcoord.contrib.postgres.databases import alone, run_alone
from raftcoord.contrib.postgres.drivers.psycopg3 import Connection, Psycopg, replicated, run
from raftcoord.contrib.postgres.relay import CLAIM, REJECTIONS, Sent
from raftcoord.contrib.postgres.schema import DURABLE
from raftcoord.errors import (
    Forbidden,
    Forgotten,
    Malformed,
    OutcomeLost,
    OutcomeUnknown,
    RaftcoordError,
    UnknownTransaction,
)

MAX_WAIT: Final = 5.0
"""Seconds that a batch may wait for its transactions; less than `CLAIM`."""
MAX_POLL: Final = 10.0
"""Longest pause in seconds between two checks of an unfinished transaction."""
RETRY: Final = 5.0
"""Seconds until a rejected row is tried again."""

_IS_BEHIND: Final = """exists (
    select from raftcoord.queue other
    where other.name = queue.name and other.place < queue.place)"""
# A row behind another is checked again too, in case an operator has deleted the first one.
# As in `relay`, this commit makes the sender's commit durable.
_CLAIM: Final = f"""
update raftcoord.queue set due = now() + greatest(
    %s::interval, case when {_IS_BEHIND} then least(now() - at, interval '5 minutes') end)
where key = any(array(
    select key from raftcoord.queue where due <= to_timestamp(%s)
    order by due limit %s for update skip locked))
returning {_IS_BEHIND}, key, name, kind, arguments::text, transaction, error,
    coalesce(date_part('epoch', now() - began), 0),
    exists (
        select from raftcoord.queue other
        where other.name = queue.name and other.place > queue.place),
    {DURABLE}
"""
_BEGIN: Final = f"""
update raftcoord.queue set began = coalesce(began, now()) where key = %s
returning date_part('epoch', now() - began), {DURABLE}
"""
_NOT_BEGUN: Final = "update raftcoord.queue set began = null where key = %s and transaction is null"
_POSTPONE: Final = """
update raftcoord.queue set due = now() + %s * interval '1 second', error = %s,
    transaction = coalesce(transaction, %s), began = coalesce(began, case when %s then now() end)
where key = %s
"""
_DELETE: Final = "delete from raftcoord.queue where key = %s"
_WAKE_NEXT: Final = """
update raftcoord.queue set due = at
where key = (select key from raftcoord.queue where name = %s order by place limit 1)
"""
_MAY_HAVE_RUN: Final = (
    "the saga may have run and been forgotten since recovery last tried to begin it: if it did not"
    " run, set began to null in raftcoord.queue, otherwise delete the row"
)


@dataclass
class _First:
    """A claimed row that no other row of its order precedes.

    Attributes:
        name: its order; None if it has none.
        age: seconds since it was passed to the cluster.
        has_next: another row waits for it.
        is_done: the row can be deleted.
    """

    key: str
    name: str | None
    kind: str
    arguments: str
    transaction: int | None
    error: str | None
    age: float
    has_next: bool
    is_done: bool = False


def deliver(client: Client, connection: Connection, wait: float) -> list[Sent]:
    """Pass the rows that are due now to the cluster, and return those that it accepted.

    Args:
        wait: seconds to wait, in all, for new transactions that other rows are waiting for.
    """
    start, deadline = relay.now_if_used(connection, "queue"), time.monotonic() + wait
    sent: list[Sent] = []
    while start is not None:
        with replicated(connection), Psycopg(connection).explain_rights("queue"):
            rows = run_alone(connection, _CLAIM, CLAIM, start, relay.BATCH)
        if not rows:
            break
        firsts = [_First(*row[1:-1]) for row in rows if not row[0]]
        try:
            sent += _advance(client, connection, firsts, deadline)
        finally:
            _settle(connection, firsts)
    return sent


def _advance(
    client: Client, connection: Connection, rows: list[_First], deadline: float
) -> list[Sent]:
    """Submit the rows that have no transaction, and find those that are done."""
    new = [row for row in rows if row.transaction is None]
    for row in rows:
        if row.transaction is not None:
            _check(client, row, row.transaction, 0)
    sent = [one for row in new if (one := _submit(client, connection, row)) is not None]
    # One receiver that is down must leave time for the later rows of the other orders.
    until = time.monotonic() + min((deadline - time.monotonic()) / 2, MAX_WAIT)
    for row in new:
        if row.transaction is not None and row.has_next:
            _check(client, row, row.transaction, max(until - time.monotonic(), 0))
    return sent


def _submit(client: Client, connection: Connection, row: _First) -> Sent | None:
    """Pass a row to the cluster. Return None if that rejects it, or another process was faster."""
    request = json.loads(row.arguments)
    try:
        if row.kind == "message":
            row.transaction = client.send(**request, key=row.key).id
        elif row.kind == "saga":
            row.transaction = _begin_once(client, connection, row.key, request)
        else:
            raise Malformed(f"a newer version has added this {row.kind}: upgrade the recovery")
    except REJECTIONS as error:
        row.error = relay.reason(error)
    if row.transaction is None:
        return None
    row.error, row.age, row.is_done = None, 0, row.name is None
    return row.key, row.transaction, ", ".join(request["urls"])


def _begin_once(
    client: Client, connection: Connection, key: str, request: dict[str, Any]
) -> int | None:
    """Begin a saga and return its id, or None if its row is gone.

    The key prevents a second run only for the saga's retention, so the row records the time of the
    first attempt that may have succeeded.

    Raises:
        Malformed: that time is too long ago to tell whether the saga has run.
    """
    with replicated(connection):
        marked = run_alone(connection, _BEGIN, key)
    if not marked:
        return None
    age = marked[0][0]
    if age > request["retention"] / 2:
        target = f"/v1/transactions?key={quote(key, safe='')}"
        found = extensions.request(client, "GET", target).value
        if not found["transactions"]:
            raise Malformed(_MAY_HAVE_RUN)
        return int(found["transactions"][0]["id"])
    try:
        return client.saga(**request, key=key).id
    except RaftcoordError as error:
        if not age and not isinstance(error, OutcomeUnknown):
            run_alone(connection, _NOT_BEGUN, key)
        raise


def _check(client: Client, row: _First, transaction: int, wait: float) -> None:
    """Mark a row as done if the cluster will send no further request for its transaction."""
    row.error = None
    try:
        row.is_done = client.attach(transaction).wait(wait, until="finished") is not None
    except (Forgotten, UnknownTransaction, OutcomeLost):
        row.is_done = True
    except Forbidden as error:  # it may be unfinished, so the later rows of its order must wait
        row.error = relay.reason(error)


def _settle(connection: Connection, rows: list[_First]) -> None:
    """Delete the rows that are done, and release the others."""
    with alone(connection):
        for row in rows:
            if row.is_done:
                run(connection, _DELETE, row.key)
                run(connection, _WAKE_NEXT, row.name)
                continue
            is_accepted = row.transaction is not None
            pause = min(row.age / 4, MAX_POLL) if is_accepted else RETRY if row.error else 0.0
            run(connection, _POSTPONE, pause, row.error, row.transaction, is_accepted, row.key)
