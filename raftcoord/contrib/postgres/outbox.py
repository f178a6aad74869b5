"""Transactional outbox: messages that are sent if and only if a local transaction commits.

`send` inserts a row. `deliver` passes it to the cluster and then deletes it; after a crash in
between, it passes the row again with the same key.
"""

from __future__ import annotations

import json
import math
import uuid
from collections.abc import Mapping
from typing import Any, Final

import msgspec
import psycopg
from psycopg.pq import TransactionStatus

from raftcoord import arguments
from raftcoord.client import Client, Misused
from raftcoord.commands import bounds
from raftcoord.contrib.postgres import schema
from raftcoord.contrib.postgres.databases import (
    DURABLE,
    Connection,
    Rows,
    async_driver_of,
    driver_of,
    has_table,
    replicated,
    run,
    run_alone,
    run_async,
)
from raftcoord.errors import BodyTooLarge, Forbidden, Malformed, TransactionExists
from raftcoord.server.handling import fields
from raftcoord.server.saga_callbacks.urls import InvalidUrl, parse

KEY_PREFIX: Final = "raftcoord/outbox/"
BATCH: Final = 100
REJECTIONS_READ: Final = 10_000
"""Most rejected messages that `rejections` reads. No index orders them by age."""
CLAIM: Final = "10 seconds"
"""Time for which other processes skip a batch. A row lock would outlast a frozen process."""

Sent = tuple[str, int, str]
"""A message's key, its transaction id, and its receivers."""

# Not the default now(): `deliver` could not skip the rows of one large transaction by their `due`.
_INSERT: Final = (
    "insert into raftcoord.outbox (key, urls, meta, due) values (%s, %s, %s, clock_timestamp())"
)
# Without the subquery, the planner rewrites `= false` to `error is null`, which misses the index.
_IS_REJECTED: Final = "(error is not null) = (select %s)"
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
update raftcoord.outbox set due = now(), error = coalesce(%s::json ->> key, error)
where key = any(%s)
"""


def send(connection: Any, urls: Mapping[str, str], *, meta: Mapping[str, Any] | None = None) -> str:
    """Add a message to the connection's transaction, and return its key.

    If the transaction commits, `recover` delivers the message at least once to each receiver.

    Args:
        connection: a psycopg, SQLAlchemy or Django connection, or a SQLAlchemy session.
        urls: URL of each receiver, by name.
        meta: content of the message, a JSON object of up to 4 KiB.

    Raises:
        Malformed: an argument is invalid. The transaction is unaffected.
        Misused: the connection is in autocommit mode without a transaction, or lacks rights.
    """
    db = driver_of(connection)
    row = _new_row(db, urls, meta)
    if hasattr(connection, "in_transaction") and not connection.in_transaction():
        connection.begin()  # otherwise SQLAlchemy's commit() does nothing
    with schema.explain_rights(db, "outbox"):
        run(db, schema.OUTBOX)
        run(db, _INSERT, *row)
    return row[0]


async def async_send(
    connection: Any, urls: Mapping[str, str], *, meta: Mapping[str, Any] | None = None
) -> str:
    """Add a message like `send`, on an asynchronous connection.

    Args:
        connection: an asynchronous psycopg or SQLAlchemy connection, or an `AsyncSession`.
        urls: URL of each receiver, by name.
        meta: content of the message.
    """
    db = await async_driver_of(connection)
    row = _new_row(db, urls, meta)
    if hasattr(connection, "in_transaction") and not connection.in_transaction():
        await connection.begin()
    with schema.explain_rights(db, "outbox"):
        await run_async(db, schema.OUTBOX)
        await run_async(db, _INSERT, *row)
    return row[0]


def _new_row(db: psycopg.BaseConnection[Any], urls: Any, meta: Any) -> tuple[str, str, str]:
    """Validate a message by the server's rules, and return the values for `_INSERT`."""
    meta = {} if meta is None else meta
    for field, value in (("urls", urls), ("meta", meta)):
        if not isinstance(value, Mapping):
            text = f"{field} must be a dict, not {type(value).__name__}"
            raise arguments.WrongType(text, field=field, allowed="a dict")
    fields.number("len(urls)", len(urls), 1, bounds.PARTICIPANTS)
    for name, url in urls.items():
        fields.name("receiver", arguments.name("receiver", name))
        fields.number("len(url)", len(arguments.text("url", url)), 1, bounds.CALLBACK_URL)
        try:
            parse(url)
        except InvalidUrl as error:
            text = f"the URL of {name} {error}"
            raise Malformed(text, field="urls", allowed="http and https URLs") from None
    content = json.dumps(to_json_value("meta", dict(meta)))
    if db.autocommit and db.info.transaction_status == TransactionStatus.IDLE:
        text = "autocommit would commit the message alone: send it inside a transaction block"
        raise Misused(text, reason="autocommit")
    return f"{KEY_PREFIX}{uuid.uuid4()}", json.dumps(dict(urls)), content


def to_json_value(field: str, value: Any) -> Any:
    """Return a value as the cluster will decode it. Raises Malformed if it cannot store it."""
    try:
        text = json.dumps(msgspec.to_builtins(value, str_keys=True), allow_nan=False)
    except (TypeError, ValueError, RecursionError) as error:
        raise Malformed(f"{field} is not JSON: {error}", field=field, allowed="JSON") from None
    return fields.any_value(field, json.loads(text))


def deliver(client: Client, connection: Connection, *, rejected: bool = False) -> list[Sent]:
    """Pass the messages that are waiting now to the cluster, and return those that it accepted.

    Args:
        rejected: retry the rejected messages instead, until a whole batch is rejected again.
    """
    # A table that never had a row needs no rights: SETUP also creates it if it is not used.
    query = (
        "select date_part('epoch', now())"
        " where pg_relation_size(to_regclass('raftcoord.outbox')) > 0"
    )
    start = run_alone(connection, query)
    sent: list[Sent] = []
    position = -math.inf
    while start:
        with replicated(connection), schema.explain_rights(connection, "outbox"):
            rows = run_alone(connection, _CLAIM, rejected, position, *start[0], BATCH, CLAIM)
        accepted = _submit(client, connection, rows) if rows else []
        sent += accepted
        if len(rows) < BATCH or (rejected and not accepted):
            break
        # The index keeps the entries of deleted rows until a vacuum. Start the next scan past them.
        position = rows[0][3]
    return sent


def _submit(client: Client, connection: Connection, rows: Rows) -> list[Sent]:
    """Submit claimed rows; delete the accepted ones and release the others."""
    sent = []
    remaining: dict[str, str | None] = {row[0]: None for row in rows}
    try:
        for key, urls, meta, *_ in rows:
            receivers = json.loads(urls)
            try:
                begun = client.send(receivers, meta=json.loads(meta), key=key)
            except (Malformed, Forbidden, BodyTooLarge, TransactionExists) as error:
                remaining[key] = error.detail.encode("ascii", "backslashreplace").decode()
            else:
                sent.append((key, begun.id, ", ".join(receivers)))
                del remaining[key]
    finally:
        accepted = [key for key, _, _ in sent]
        run_alone(connection, _SETTLE, accepted, json.dumps(remaining), list(remaining))
    return sent


def rejections(connection: Connection) -> dict[str, str]:
    """Return the cluster's reasons for the oldest `BATCH` rejected messages, by key."""
    if not has_table(connection, "outbox"):
        return {}
    query = (
        f"select key, error from (select * from raftcoord.outbox where {_IS_REJECTED}"
        " order by due limit %s) rejected order by at, key limit %s"
    )
    return dict(run_alone(connection, query, True, REJECTIONS_READ, BATCH))
