"""Signals, cancels and the status of a run. None of them contacts the cluster."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from raftcoord.client import Misused
from raftcoord.client.json_values import check_value
from raftcoord.client.options import Duration
from raftcoord.client.sagas.steps import Saga, prefix_of, row_database_of, waits_of
from raftcoord.commands import TransactionBounds
from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.operations.driver import Driver, Outgoing, unusable
from raftcoord.contrib.sql.orms import alchemy_private, begin_hooks
from raftcoord.contrib.sql.orms.sessions import wrappers_of
from raftcoord.contrib.sql.orms.state import is_in_atomic
from raftcoord.contrib.sql.outbox import as_stored, new_key, to_json_value
from raftcoord.contrib.sql.runs import rules, table
from raftcoord.contrib.sql.runs.rules import Row
from raftcoord.contrib.sql.runs.status import Status, status_of
from raftcoord.errors import Malformed
from raftcoord.shared import arguments

FIRST_PAUSE: Final = 0.02
MAX_PAUSE: Final = 0.25
"""Seconds between two reads of `status`. The pause grows by half each time."""


class _Event(NamedTuple):
    """A signal or a cancel.

    Attributes:
        wake: the further arguments of the outbox row that tells the cluster of it.
    """

    key: str
    rule: Callable[[Row], Row]
    wake: dict[str, Any]


def signal(connection: Any, saga: Saga, key: str, name: str, value: Any) -> None:
    """End a run's wait if the connection's transaction commits: now, or when the run gets there.

    Later steps find the value in `message.results`. If the run aborts, so do its undos and
    `on_abort`. A repeat with an equal value does nothing. The run's row stays locked until the
    transaction ends, which delays the run's next function.

    The errors below leave the transaction usable. After the database's own, such as a deadlock or a
    serialization failure, roll back and retry.

    Example:
        sql.signal(db, checkout, payment["order"], "paid", payment["id"])

    Args:
        connection: as for `fence`, to the saga's database.
        saga: a `Saga` with `db=`.
        key: the one that you passed to `saga`, or that it has returned.
        name: the name of one of the saga's waits.
        value: a JSON value of up to 16 KiB that is equal in each repeat, such as a payment's id.

    Raises:
        TransactionDecided: the run has aborted without this signal. Give back what it reports.
        VoteConflict: the wait has a signal with another value, or is optional and has timed out.
        UnknownTransaction: the database has no run with this key.
        OutcomeLost: the run is `lost`.
        Malformed: an argument is invalid.
        Misused: the saga has no `db`, or the connection has no transaction, table or rights.
    """
    event = _signal(saga, key, name, value)
    complete(_apply(databases.blocking(connection, twin="async_signal"), event))


async def async_signal(connection: Any, saga: Saga, key: str, name: str, value: Any) -> None:
    """End a wait like `signal`, on a connection as for `async_fence`."""
    event = _signal(saga, key, name, value)
    await _apply(await databases.asynchronous(connection, twin="signal"), event)


def cancel(connection: Any, saga: Saga, key: str, reason: str = "cancelled") -> None:
    """Abort a run if the connection's transaction commits. The run can then never commit.

    A step that is executing goes on, and is then undone. No later step begins. For a run that has
    already aborted, the call does nothing.

    Args:
        connection, saga, key: as for `signal`, which also locks and fails in the same way.
        reason: becomes the `reason` of the run's status; up to 16 KiB.

    Raises:
        TransactionDecided: it is too late, because all steps have succeeded.
        UnknownTransaction, OutcomeLost, Malformed, Misused: as for `signal`.
    """
    event = _cancel(saga, key, reason)
    complete(_apply(databases.blocking(connection, twin="async_cancel"), event))


async def async_cancel(connection: Any, saga: Saga, key: str, reason: str = "cancelled") -> None:
    """Abort a run like `cancel`, on a connection as for `async_fence`."""
    event = _cancel(saga, key, reason)
    await _apply(await databases.asynchronous(connection, twin="cancel"), event)


def status(connection: Any, saga: Saga, key: str, *, wait: Duration = 0) -> Status | None:
    """Return the status of a run, or None if the database has no run with this key.

    A run is kept for 35 days after its end. The call takes no lock. In a transaction, it sees what
    your own query would, and an idle connection stays idle.

    Args:
        connection, saga, key: as for `signal`, but the connection may be idle.
        wait: most seconds to wait while the run is `queued`, `running` or `waiting`.

    Raises:
        Misused: `wait` is given in a transaction, as under Django's `ATOMIC_REQUESTS`; the saga has
            no `db`; or the connection has no table or rights.
    """
    key, seconds = _whole_key(saga, key), arguments.seconds("wait", wait, high=math.inf)
    db = databases.blocking(connection, twin="async_status", begins=True)
    return complete(poll(db, key, seconds))


async def async_status(
    connection: Any, saga: Saga, key: str, *, wait: Duration = 0
) -> Status | None:
    """Return a status like `status`, on a connection as for `async_fence`."""
    key, seconds = _whole_key(saga, key), arguments.seconds("wait", wait, high=math.inf)
    db = await databases.asynchronous(connection, twin="status", begins=True)
    return await poll(db, key, seconds)


def _whole_key(saga: Saga, key: str) -> str:
    """Return a key with its saga's prefix. `sql.saga` rejects the keys that would be ambiguous."""
    if not isinstance(saga, Saga):
        text = f"saga must be a Saga, not {type(saga).__name__}"  # type: ignore[unreachable]
        raise arguments.WrongType(text, field="saga", allowed="a Saga with db=")
    prefix = prefix_of(saga)
    if row_database_of(saga) is None:
        text = f"the runs of {prefix} have no rows: pass db=sql.Database(...) to Saga()"
        raise Misused(text, reason="setup")
    return prefix + arguments.name("key", key).removeprefix(prefix)


def _signal(saga: Saga, key: str, name: str, value: Any) -> _Event:
    key, name = _whole_key(saga, key), arguments.name("name", name)
    if name not in waits_of(saga):
        allowed = ", ".join(waits_of(saga)) or "none until you call wait_for"
        text = f"the saga has no wait {arguments.shown(name)}; allowed: {allowed}"
        raise Malformed(text, field="name", allowed=allowed)
    to_json_value("value", value, TransactionBounds.STEP_RESULT_BYTES)
    check_value("value", value, as_stored)
    stored = as_stored(value, sorts_sets=True)  # a repeat in another process must be equal
    rule = partial(rules.signal, name=name, value=stored)
    return _Event(key, rule, {"wait": name, "value": stored})


def _cancel(saga: Saga, key: str, reason: str) -> _Event:
    reason = arguments.name("reason", reason)
    to_json_value("reason", reason, TransactionBounds.STEP_RESULT_BYTES)
    return _Event(_whole_key(saga, key), partial(rules.cancel, reason=reason), {})


async def _apply(db: Driver, event: _Event) -> None:
    async with db.reporting_loss(owns_transaction=False):
        with db.explaining_runs():
            await db.join_for_runs(creates=False)
            before, _ = await table.lock(db, event.key)
            after = event.rule(before)
            if after != before:
                await table.update(db, before, after)
        # The row comes first. In MySQL and SQLite, a transaction can commit after a failed
        # statement. A missing message then only delays the run, but one without the row would lie.
        if rules.must_wake(before, after):
            request = {"key": event.key, "uid": after.uid, **event.wake}
            await db.add(Outgoing(new_key(""), "wake", request, None))


async def poll(db: Driver, key: str, seconds: float) -> Status | None:
    """Return the status of the run with this whole key; see `status`."""
    deadline = time.monotonic() + seconds
    pause = FIRST_PAUSE
    async with db.reporting_loss(owns_transaction=False):
        if db.is_lost:
            raise unusable("closed")
        is_idle = not is_in_atomic(db) and await db.is_idle()
        if seconds and not is_idle:
            text = (
                "status cannot wait in a transaction, which may hide the run's progress or block"
                f" it. Leave out wait=, or end the transaction: {db.orm.remedy_for_transaction}"
            )
            raise Misused(text, reason="in-transaction")
        while (row := await (_read_alone if is_idle else _read)(db, key)) is not None:
            found = status_of(row)
            left = deadline - time.monotonic()
            if left <= 0 or found.state not in ("queued", "running", "waiting"):
                return found
            if db.is_async:
                await asyncio.sleep(min(pause, left))
            else:
                time.sleep(min(pause, left))  # noqa: ASYNC251  # see `blocking`
            pause = min(pause * 1.5, MAX_PAUSE)
    return None


async def _read(db: Driver, key: str) -> Row | None:
    await db.orm.run_due_hooks()  # one may choose the role, or MySQL's database
    with db.explaining_runs():
        return await table.read(db, key)


async def _read_alone(db: Driver, key: str) -> Row | None:
    """Read in a new transaction beneath the ORM, which neither flushes nor expires its objects."""
    try:
        async with db.reading():
            return await _read(db, key)
    finally:
        for wrapper in wrappers_of([db]):
            begin_hooks.mark_due(wrapper, alchemy_private.connected_sessions())
