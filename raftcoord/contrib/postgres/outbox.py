"""Transactional outbox: messages and sagas that begin if and only if a local transaction commits.

This module inserts the rows. `relay` and `queue` pass them to the cluster.
"""

from __future__ import annotations

import json
import sys
import uuid
from collections.abc import Mapping
from typing import Any, Final, LiteralString, NamedTuple, Unpack

import msgspec

from raftcoord import arguments
from raftcoord.client import Misused
from raftcoord.client.json_values import check_value
from raftcoord.client.options import (
    DeliveryOptions,
    Duration,
    StepOptions,
    check_known,
    parse_transaction_options,
)
from raftcoord.client.transactions import SAGA_TIMEOUT
from raftcoord.commands import Ask, TransactionBounds
from raftcoord.contrib.postgres import drivers, schema
from raftcoord.contrib.postgres.drivers.base import BaseDriver
from raftcoord.contrib.postgres.wrappers import has_not_begun
from raftcoord.errors import Malformed
from raftcoord.server.handling import fields
from raftcoord.server.handling.bodies import body_of
from raftcoord.server.saga_callbacks.option_fields import OptionFields
from raftcoord.server.saga_callbacks.urls import InvalidUrl, parse

KEY_MARK: Final = "raftcoord/outbox/"
"""Part of the key of every row, between the sender's prefix and a UUID."""
MIN_RETENTION: Final = 600_000
"""Milliseconds for which a saga's key must prevent a second run by a recovery that was delayed."""

# Values are passed as text, because a program may have changed how its driver encodes json.
# Not the default now(): `deliver` could not skip the rows of one large transaction by their `due`.
_INSERT: Final = """
insert into raftcoord.outbox (key, urls, meta, due)
values (%s, %s::text::json, %s::text::json, clock_timestamp())
"""
# The lock lasts until the commit, so the positions of one order rise in the order of the commits.
_ENQUEUE: Final = """
insert into raftcoord.queue (key, name, kind, arguments)
select %s::text, %s::text, %s::text, %s::text::json
from pg_advisory_xact_lock(hashtextextended(%s::text, hashtext('raftcoord')))
"""


class _Row(NamedTuple):
    """A new row: the statements that create its table and insert it, and its values, key first."""

    table: str
    create: LiteralString
    insert: LiteralString
    values: tuple[str | None, ...]


def send(
    connection: Any,
    urls: Mapping[str, str],
    *,
    meta: Mapping[str, Any] | None = None,
    order: str | None = None,
    prefix: str = "",
    **options: Unpack[DeliveryOptions],
) -> str:
    """Add a message to the connection's transaction, and return its key.

    If the transaction commits, `recover` delivers the message at least once to each receiver.

    A message that fails or is rejected delays only those with the same `order`. To skip a rejected
    one, delete its row from `raftcoord.queue`; the next one follows within 5 minutes. To skip a
    failing one, give up on its receiver with `raftcoord tx forget`.

    The `order` name stays locked until the transaction ends. As with row locks, use several names
    in the same sequence everywhere, or PostgreSQL reports a deadlock.

    Args:
        connection: a psycopg, psycopg2, SQLAlchemy or Django connection, or a SQLAlchemy session.
        urls: URL of each receiver, by name.
        meta: content of the message, a JSON object of up to 64 KiB.
        order: a name such as "order/42". Messages and sagas with the same name run one after the
            other, in the order of their commits. The call waits for other open transactions that
            have used the name. Until the commit, each name takes a place in PostgreSQL's lock
            table, which holds some thousands by default (`max_locks_per_transaction`).
        prefix: start of the key, such as "shop/". The rules of the identity that runs `recover`
            must cover it.
        **options: see `DeliveryOptions`. The row holds `headers` in plain text until it is deleted.

    Raises:
        Malformed: an argument is invalid. The transaction is unaffected.
        Misused: the connection is in autocommit mode without a transaction, or lacks rights.
    """
    row = _message(_new_key(prefix), urls, meta, order, options)
    return _add(connection, row, twin="async_send")


async def async_send(
    connection: Any,
    urls: Mapping[str, str],
    *,
    meta: Mapping[str, Any] | None = None,
    order: str | None = None,
    prefix: str = "",
    **options: Unpack[DeliveryOptions],
) -> str:
    """Add a message like `send`, on an asynchronous connection.

    Args:
        connection: an asynchronous psycopg, asyncpg or SQLAlchemy connection, or an `AsyncSession`.
        urls, meta, order, prefix, **options: as for `send`.
    """
    row = _message(_new_key(prefix), urls, meta, order, options)
    return await _async_add(connection, row, twin="send")


def saga(
    connection: Any,
    urls: Mapping[str, str | None],
    *,
    meta: Mapping[str, Any] | None = None,
    order: str | None = None,
    prefix: str = "",
    timeout: Duration = SAGA_TIMEOUT,
    retention: Duration = TransactionBounds.RETENTION / 1000,
    **options: Unpack[StepOptions],
) -> str:
    """Add a saga to the connection's transaction, and return its key.

    If the transaction commits, `recover` begins the saga, and does so only once: the key
    prevents a second run after an interrupted attempt.

    The cluster knows that key only for the saga's `retention`. If no recovery runs for half that
    time after such an attempt, and the cluster does not have the saga, it is reported as
    `rejected`. Check whether it ran; then delete its row from `raftcoord.queue`, or set `began` to
    null. A recovery that is frozen for the whole retention just as it sends the request can still
    begin the saga again.

    Example:
        db.execute("insert into orders values (42)")
        postgres.saga(db, {"stock": stock_url, "payment": payment_url}, meta={"order": 42})

    Args:
        connection, order, prefix: as for `send`, which also has the same errors.
        urls, meta: as for `Client.saga`.
        timeout: as for `Client.saga`. It counts from the time at which the saga begins.
        retention: as for `Client.saga`, but at least 600 seconds.
        **options: see `StepOptions`.
    """
    row = _saga(_new_key(prefix), urls, meta, order, timeout, retention, options)
    return _add(connection, row, twin="async_saga")


async def async_saga(
    connection: Any,
    urls: Mapping[str, str | None],
    *,
    meta: Mapping[str, Any] | None = None,
    order: str | None = None,
    prefix: str = "",
    timeout: Duration = SAGA_TIMEOUT,
    retention: Duration = TransactionBounds.RETENTION / 1000,
    **options: Unpack[StepOptions],
) -> str:
    """Add a saga like `saga`, on a connection as for `async_send`."""
    row = _saga(_new_key(prefix), urls, meta, order, timeout, retention, options)
    return await _async_add(connection, row, twin="saga")


def _add(connection: Any, row: _Row, *, twin: str) -> str:
    db = drivers.blocking(connection, twin=twin)
    with db.explain_rights(row.table):
        db.run(row.create)
        _require_transaction(db)
        if has_not_begun(connection):
            connection.begin()
        db.run(row.insert, *row.values)
    return str(row.values[0])


async def _async_add(connection: Any, row: _Row, *, twin: str) -> str:
    db = await drivers.asynchronous(connection, twin=twin)
    with db.explain_rights(row.table):
        await db.run(row.create)
        _require_transaction(db)
        if has_not_begun(connection):
            await connection.begin()
        await db.run(row.insert, *row.values)
    return str(row.values[0])


def _require_transaction(db: BaseDriver) -> None:
    """Raise Misused in autocommit mode. Most drivers show that only after a first statement."""
    if not db.in_transaction():
        text = "autocommit would commit the message alone: send it inside a transaction block"
        raise Misused(text, reason="autocommit")


def _message(key: str, urls: Any, meta: Any, order: Any, options: Mapping[str, Any]) -> _Row:
    check_known(options, DeliveryOptions)
    request = _validate(urls, meta, needs_urls=True)
    chosen = _validate_options(options, None, urls)
    if order is not None or chosen:  # `raftcoord.outbox` has a column for neither
        return _queued(key, "message", request | chosen, order)
    values = key, json.dumps(request["urls"]), json.dumps(request["meta"])
    return _Row("outbox", schema.OUTBOX, _INSERT, values)


def _saga(
    key: str,
    urls: Any,
    meta: Any,
    order: Any,
    timeout: Duration,
    retention: Duration,
    options: Mapping[str, Any],
) -> _Row:
    check_known(options, StepOptions)
    request = _validate(urls, meta, needs_urls=False) | _validate_options(options, "in_order", urls)
    for field, value, low, high in (
        ("timeout", timeout, 1, TransactionBounds.ASK_TIMEOUT),
        ("retention", retention, MIN_RETENTION, TransactionBounds.RETENTION_MAX),
    ):
        seconds = arguments.seconds(field, value)
        request[field] = fields.milliseconds(field, seconds, low, high) / 1000
    return _queued(key, "saga", request, order)


def _queued(key: str, kind: str, request: dict[str, Any], order: Any) -> _Row:
    name = None
    if order is not None:  # ASCII fits the encoding of every database
        name = fields.name("order", arguments.name("order", order))
        name = name.encode("ascii", "backslashreplace").decode()
    values = key, name, kind, json.dumps(request), name
    return _Row("queue", schema.QUEUE, _ENQUEUE, values)


def _new_key(prefix: str) -> str:
    key = f"{arguments.name('prefix', prefix)}{KEY_MARK}{uuid.uuid4()}"
    return fields.name("prefix", key)


def _validate(urls: Any, meta: Any, *, needs_urls: bool) -> dict[str, Any]:
    """Check the URLs and `meta` by the server's rules, and return them as JSON values by name."""
    meta = {} if meta is None else meta
    for field, value in (("urls", urls), ("meta", meta)):
        if not isinstance(value, Mapping):
            text = f"{field} must be a dict, not {type(value).__name__}"
            raise arguments.WrongType(text, field=field, allowed="a dict")
    fields.number("len(urls)", len(urls), 1, TransactionBounds.PARTICIPANTS)
    for name, url in urls.items():
        fields.name("receiver", arguments.name("receiver", name))
        if url is None and not needs_urls:
            continue
        fields.number(
            "len(url)", len(arguments.text("url", url)), 1, TransactionBounds.CALLBACK_URL
        )
        try:
            parse(url)
        except InvalidUrl as error:
            text = f"the URL of {name} {error}"
            raise Malformed(text, field="urls", allowed="http and https URLs") from None
    stored = to_json_value("meta", dict(meta), TransactionBounds.TRANSACTION_META_BYTES)
    check_value("meta", dict(meta), as_stored)
    return {"urls": dict(urls), "meta": stored}


def _validate_options(
    options: Mapping[str, Any], ask: Ask | None, urls: Mapping[str, str | None]
) -> dict[str, Any]:
    """Check the options by the server's rules, and return them as JSON values by name."""
    chosen = parse_transaction_options(options)
    body = body_of(OptionFields).decode(msgspec.msgpack.encode(chosen), msgpack=True)
    body.options(ask, has_urls=any(urls.values()))
    return chosen


def to_json_value(field: str, value: Any, limit: int = sys.maxsize) -> Any:
    """Return a value as the cluster will decode it.

    Raises:
        Malformed: it is not JSON, nested too deep, or has more than `limit` bytes as MessagePack.
    """
    try:
        stored = as_stored(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise Malformed(f"{field} is not JSON: {error}", field=field, allowed="JSON") from None
    return fields.any_value(field, stored, limit)


def as_stored(value: Any) -> Any:
    """Return a value as it is read back from a row."""
    return json.loads(json.dumps(msgspec.to_builtins(value, str_keys=True), allow_nan=False))
