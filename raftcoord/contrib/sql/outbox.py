"""Transactional outbox: messages and sagas that begin if and only if a local transaction commits.

This module inserts the rows. `delivery` passes them to the cluster.
"""

from __future__ import annotations

import hashlib
import json
import sys
import uuid
from collections.abc import Mapping
from typing import Any, Final, Unpack

import msgspec

from raftcoord.client.json_values import check_value, reject_changes
from raftcoord.client.options import (
    DeliveryOptions,
    Duration,
    StepOptions,
    check_known,
    parse_transaction_options,
)
from raftcoord.client.sagas.steps import Saga, new_run, prefix_of, row_database_of
from raftcoord.client.transactions import SAGA_TIMEOUT
from raftcoord.commands import Ask, TransactionBounds
from raftcoord.contrib.sql import databases, run_keys
from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.operations.driver import Driver, Outgoing
from raftcoord.contrib.sql.runs import rules, table
from raftcoord.errors import Malformed
from raftcoord.shared import arguments
from raftcoord.shared.saga_keys import KEY_MARK
from raftcoord.validation import fields
from raftcoord.validation.bodies import body_of
from raftcoord.validation.callback_urls import InvalidUrl, parse
from raftcoord.validation.option_fields import OptionFields

MIN_RETENTION: Final = 600_000
"""Milliseconds for which a saga's key must prevent a second run by a relay that was delayed."""
_RETENTION: Final = TransactionBounds.RETENTION / 1000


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
    one, delete its row from the outbox; the next one follows within 5 minutes. To skip a
    failing one, give up on its receiver with `raftcoord tx forget`.

    The `order` name stays locked until the transaction ends. If a transaction uses several names,
    use them in the same sequence everywhere, or the database reports a deadlock.

    Args:
        connection: as for `fence`.
        urls: URL of each receiver, by name.
        meta: content of the message, a JSON object of up to 64 KiB.
        order: a name such as "order/42". Messages and sagas with the same name run one after the
            other, in the order of their commits. The call waits for other open transactions that
            have used the name. In PostgreSQL, each name takes a place in the lock table until the
            commit; the table holds some thousands by default (`max_locks_per_transaction`).
        prefix: start of the key, such as "shop/". The rules of the identity that runs `recover`
            must cover it.
        **options: see `DeliveryOptions`. The row holds `headers` in plain text until it is deleted.

    Raises:
        Malformed: an argument is invalid. The transaction is unaffected.
        Misused: the connection has no transaction, tables or rights. With the reason `snapshot`,
            a MariaDB transaction has read before another sender of its `order` committed, and is
            aborted: roll it back, and retry it.
    """
    row = _message(new_key(prefix), urls, meta, order, options)
    return complete(_insert(databases.blocking(connection, twin="async_send"), row))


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
        connection: as for `async_fence`.
        urls, meta, order, prefix, **options: as for `send`.
    """
    row = _message(new_key(prefix), urls, meta, order, options)
    return await _insert(await databases.asynchronous(connection, twin="send"), row)


def saga(
    connection: Any,
    urls: Mapping[str, str | None] | Saga,
    *,
    meta: Mapping[str, Any] | None = None,
    key: str | None = None,
    order: str | None = None,
    prefix: str = "",
    timeout: Duration = SAGA_TIMEOUT,
    retention: Duration = _RETENTION,
    **options: Unpack[StepOptions],
) -> str:
    """Add a saga to the connection's transaction, and return its key.

    If the transaction commits, `recover` begins the saga, and does so only once: the key
    prevents a second run after an interrupted attempt.

    The relay relies on that key only for the saga's `retention`. Suppose that an attempt is
    interrupted, and the relay next runs more than half that time later. If the cluster does not
    have the saga then, it may have run and been forgotten, so the relay reports the row as
    `rejected`. If you find that the saga ran, delete its row from the outbox. Otherwise set the
    row's column `began` to null, and the relay begins the saga.

    One interruption can leave several rows in that doubt, because the relay begins the runs of a
    `Saga` in groups of 25. It affects at most 100 rows, of which at most 25 have not begun. In a
    backlog of new runs without an `order`, it affects at most 25 rows in all.

    A saga can begin twice in one case: a relay freezes for the whole `retention` just as
    it sends the request.

    For a `Saga` with `db=`, the call also adds the run's row for `signal`, `cancel` and `status`,
    so the connection must be to that database. It needs a `key`. Until 35 days after the run's end,
    a repeat with that key adds nothing, and one with other `meta` raises `TransactionExists`.

    Example:
        db.execute("insert into orders values (42)")
        sql.saga(db, {"stock": stock_url, "payment": payment_url}, meta={"order": 42})
        sql.saga(db, refund, meta={"order": 41}, key="41")  # a Saga, which a worker runs

    Args:
        connection, order, prefix: as for `send`, which also has the same errors.
        urls: as for `Client.saga`, or a `Saga`. That has its own prefix, timeout, retention and
            options, and its steps run in its workers. Its timeout starts when a worker first takes
            the run.
        meta: as for `Client.saga`. For a `Saga`, it is the `data` of `Saga.run`.
        key: only with a `Saga`: as for `Saga.run`. The returned key is the whole one, such as
            "steps/refund/41". If the key already names a run, nothing begins: the row is a
            `duplicate`, or with other data `rejected` until you delete it.
        timeout: as for `Client.saga`. It counts from the time at which the saga begins.
        retention: as for `Client.saga`, but at least 600 seconds.
        **options: see `StepOptions`.
    """
    given = {"timeout": timeout, "retention": retention, **options}
    row = _saga(urls, meta=meta, key=key, order=order, prefix=prefix, options=given)
    digest = _digest(urls, meta)
    return complete(_insert(databases.blocking(connection, twin="async_saga"), row, digest))


async def async_saga(
    connection: Any,
    urls: Mapping[str, str | None] | Saga,
    *,
    meta: Mapping[str, Any] | None = None,
    key: str | None = None,
    order: str | None = None,
    prefix: str = "",
    timeout: Duration = SAGA_TIMEOUT,
    retention: Duration = _RETENTION,
    **options: Unpack[StepOptions],
) -> str:
    """Add a saga like `saga`, on a connection as for `async_send`."""
    given = {"timeout": timeout, "retention": retention, **options}
    row = _saga(urls, meta=meta, key=key, order=order, prefix=prefix, options=given)
    digest = _digest(urls, meta)
    return await _insert(await databases.asynchronous(connection, twin="saga"), row, digest)


async def _insert(db: Driver, row: Outgoing, digest: str | None = None) -> str:
    """Add a row to the outbox. With a `digest`, do so only if its run has no row of its own yet."""
    async with db.reporting_loss(owns_transaction=False):
        if digest is None or await _add_run(db, row, digest):
            await db.add(row)
    return str(row.request.get("key", row.key))


async def _add_run(db: Driver, row: Outgoing, digest: str) -> bool:
    """Add a run to the table of runs, and return whether it is new there."""
    with db.explaining_runs():
        await db.join_for_runs(creates=True)
        run = await table.insert(db, row.request["key"], origin=row.key, digest=digest)
    rules.check_repeat(run, digest)
    return run.origin == row.key


def _digest(urls: Any, meta: Mapping[str, Any] | None) -> str | None:
    """Return the hash of a run's `meta` if its saga has `db=`, and otherwise None."""
    if not isinstance(urls, Saga) or row_database_of(urls) is None:
        return None
    text = rules.canonical(as_stored(dict(meta or {}), sorts_sets=True))
    return hashlib.sha256(text.encode()).hexdigest()


def _message(key: str, urls: Any, meta: Any, order: Any, options: Mapping[str, Any]) -> Outgoing:
    check_known(options, DeliveryOptions)
    request = _validate(urls, meta, needs_urls=True)
    request |= _validate_options(options, None, urls)
    return Outgoing(key, "message", request, _order_name(order))


def _saga(
    urls: Any, *, meta: Any, key: str | None, order: Any, prefix: str, options: dict[str, Any]
) -> Outgoing:
    if isinstance(urls, Saga):
        defaults = {"prefix": "", "timeout": SAGA_TIMEOUT, "retention": _RETENTION}
        for name, value in {"prefix": prefix, **options}.items():
            if value != defaults.get(name):
                text = f"a Saga has its own options: pass {name}= to Saga(), if it has that one"
                raise Malformed(text, field=name, allowed="meta, key and order")
        row_key = new_key("")
        return Outgoing(row_key, "run", _run_request(urls, meta, key, row_key), _order_name(order))
    if key is not None:
        text = "key applies only to a Saga; with URLs, the call returns a new key"
        raise Malformed(text, field="key", allowed="only with a Saga")
    return Outgoing(new_key(prefix), "saga", _saga_request(urls, meta, options), _order_name(order))


def _run_request(saga: Saga, meta: Any, key: str | None, row_key: str) -> dict[str, Any]:
    if row_database_of(saga) is not None:
        _check_key(saga, key)
    new = new_run(saga, None, run_keys.generated_key(row_key) if key is None else key)
    retention = run_keys.REMEMBER if key is not None and new.remember else _RETENTION
    options: dict[str, Any] = {"timeout": new.timeout, "retention": retention}
    options |= {name: value for name, value in new.options.items() if value is not None}
    full_key = fields.name("key", options.pop("key"))
    request = _saga_request(new.urls, meta, options) | {"key": full_key}
    return request if row_database_of(saga) is None else request | {run_keys.HAS_ROW: True}


def _check_key(saga: Saga, key: str | None) -> None:
    """Raise Malformed unless `signal`, `cancel` and `status` can find a run by this key."""
    allowed = "a name, such as the order's id"
    if key is None:
        text = "a saga with db= needs key=, by which repeats, signals and cancels find the run"
        raise Malformed(text, field="key", allowed=allowed)
    if arguments.name("key", key).startswith(prefix_of(saga)):
        text = (
            f"the key {arguments.shown(key)} begins with {prefix_of(saga)}, so a signal or a cancel"
            " would take it for the whole key of another run: pass it without that prefix"
        )
        raise Malformed(text, field="key", allowed=allowed)


def _saga_request(urls: Any, meta: Any, options: dict[str, Any]) -> dict[str, Any]:
    """Check a saga by the server's rules, and return the arguments of `Client.saga`."""
    limits = {
        "timeout": (1, TransactionBounds.ASK_TIMEOUT),
        "retention": (MIN_RETENTION, TransactionBounds.RETENTION_MAX),
    }
    others = {name: value for name, value in options.items() if name not in limits}
    check_known(others, StepOptions)
    request = _validate(urls, meta, needs_urls=False) | _validate_options(others, "in_order", urls)
    for field, (low, high) in limits.items():
        seconds = arguments.seconds(field, options[field])
        request[field] = fields.milliseconds(field, seconds, low, high) / 1000
    return request


def _order_name(order: Any) -> str | None:
    """Return the name of an order in ASCII, which fits the encoding of every database."""
    if order is None:
        return None
    name = fields.name("order", arguments.name("order", order))
    return name.encode("ascii", "backslashreplace").decode()


def new_key(prefix: str) -> str:
    """Return the key for a new row of the outbox."""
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
        Malformed: it is not JSON, JSON would change it, it is nested too deep, or it has more than
            `limit` bytes as MessagePack.
    """
    reject_changes(field, value)
    try:
        stored = as_stored(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise Malformed(f"{field} is not JSON: {error}", field=field, allowed="JSON") from None
    return fields.any_value(field, stored, limit)


def as_stored(value: Any, *, sorts_sets: bool = False) -> Any:
    """Return a value as it is read back from a row."""
    plain = msgspec.to_builtins(value, str_keys=True, order="deterministic" if sorts_sets else None)
    return json.loads(json.dumps(plain, allow_nan=False))
