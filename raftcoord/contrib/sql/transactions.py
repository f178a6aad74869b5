"""Transactions across databases, by two-phase commit. The package `two_phase` has their course."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from typing import Any
from uuid import UUID

from raftcoord.client import AsyncClient, Client
from raftcoord.client.guards import Guard
from raftcoord.client.options import TTL, Duration
from raftcoord.contrib.sql.blocking import entered
from raftcoord.contrib.sql.databases import asynchronous, blocking
from raftcoord.contrib.sql.two_phase import joined, whole
from raftcoord.contrib.sql.two_phase.failures import Failures
from raftcoord.contrib.sql.two_phase.keys import Key
from raftcoord.contrib.sql.two_phase.stages import TIMEOUT, Begun
from raftcoord.shared import arguments


def _reject_client(client: object, kind: type, remedy: str) -> None:
    if isinstance(client, kind):
        text = f"this function cannot use {kind.__name__}: {remedy}"
        raise arguments.WrongType(text, field="client", allowed="the other kind of client")


@contextmanager
def transaction(
    client: Client,
    databases: Mapping[str, Any],
    *,
    timeout: Duration = TIMEOUT,
    guards: Iterable[Guard] = (),
    ttl: Duration = TTL,
    prefix: str = "",
    key: str | int | UUID | None = None,
    request: Any = None,
) -> Iterator[Begun]:
    """Commit the block's changes in all databases, or in none.

    Do not end the transactions inside the block, neither with `commit()` nor in SQL. Each
    connection is left idle and with its former settings, so it can return to its pool.

    - Django: pass `connections["orders"]`, outside `atomic()`.
    - An autocommit connection is switched to a transaction for the block.
    - Choose an isolation level on the connection or its engine, before the block.
    - MySQL and MariaDB: a connection whose part is left to `recover` is closed.

    In PostgreSQL:

    - Connect directly, or through a PgBouncer database with `pool_mode=session`. In transaction
      mode, a prepared part keeps its row locks but gives up its server connection. Sessions that
      wait for those rows can then take the whole pool, and the commit queues behind them, whatever
      the `timeout`; after 5 seconds, `raftcoord.postgres` logs that. Transaction mode is safe only
      if the pool size exceeds the number of clients. It needs `prepare_threshold=None`, unless
      PgBouncer supports prepared statements.
    - `SET ROLE` and `SET SESSION AUTHORIZATION` end with the block, also without `LOCAL`.
    - If `statement_timeout` interrupts `COMMIT PREPARED`, the part is left to `recover`.
    - The names of the cluster and a participant may have 158 bytes together.

    If the wait for a standby is cancelled, the call raises your driver's error. Before the
    decision, all databases roll back. After it, the part is acknowledged only once the standby has
    it.

    Args:
        client: client of the cluster that decides.
        databases: for each participant name, an idle connection as for `fence`, but not of
            psycopg2 or SQLite.
        timeout: seconds after which an undecided transaction is aborted. It also limits each
            wait for a lock, and in PostgreSQL each statement, unless your setting is lower.
        guards: conditions that must hold at commit; see `Client.transaction`.
        ttl: seconds after which the transaction is aborted if this process dies.
        prefix: gives the cluster's transaction a random key that starts with this text, such as
            "shop/", for an identity whose rules have a prefix.
        key: id that the caller sends with each repeat of one request. For 35 days, at most one
            call with this key commits.
        request: JSON value that says who asks for what. It is required with `key`.

    Raises:
        AlreadyCommitted: the key has committed earlier, so the block has not run.
        KeyReused: the key has committed with another `request`, so the block has not run.
        TryAgain: with a key, this replaces those errors below that a repeat can cure.
        Misused: a database or connection cannot participate; the message says what to change.
        TransactionDecided: a guard failed or the timeout expired. Everything was rolled back.
        OutcomeUnknown: the cluster could not be reached for the decision. Prepared parts keep their
            row locks until `recover` finishes them.
        The driver's error: a database failed. Everything was rolled back.
        Damaged: a part that should have been committed is gone.
    """
    _reject_client(client, AsyncClient, "use async_transaction()")
    checked = None if key is None and request is None else Key(key, request)
    options = whole.Options(timeout=timeout, guards=guards, ttl=ttl, prefix=prefix, key=checked)
    with Failures(checked) as failures:
        drivers = {
            name: blocking(each, twin="async_transaction", begins=True)
            for name, each in databases.items()
        }
        failures.watch(drivers.values())
        with entered(whole.transaction(client, drivers, options)) as done, failures.block(done):
            yield done


@asynccontextmanager
async def async_transaction(
    client: AsyncClient,
    databases: Mapping[str, Any],
    *,
    timeout: Duration = TIMEOUT,
    guards: Iterable[Guard] = (),
    ttl: Duration = TTL,
    prefix: str = "",
    key: str | int | UUID | None = None,
    request: Any = None,
) -> AsyncIterator[Begun]:
    """Commit in all databases or in none like `transaction`, on asynchronous connections.

    If the task is cancelled before the databases have voted, everything is rolled back. If it is
    cancelled later, the transaction may commit, and `Begun.decision` has the outcome. Either way,
    the call first commits or rolls back in each database, and then raises the cancellation. If that
    takes more than 5 seconds, or the event loop shuts down, it closes the connections that it is
    waiting for, and leaves their parts to `recover`; the other databases get a further second.
    A statement that the cancellation interrupts first waits as long as its driver does, which is up
    to 10 seconds with psycopg.

    Example:
        async with sql.async_transaction(client, {"orders-db": orders, "stock-db": stock}):
            await orders.execute(text("insert into orders values (42)"))
            await stock.execute(text("update stock set pieces = pieces - 1"))

    Args:
        client: client of the cluster that decides.
        databases: for each participant name, an idle connection as for `async_fence`, but not of
            SQLite.
        timeout, guards, ttl, prefix, key, request: as for `transaction`, which has the same errors.
    """
    _reject_client(client, Client, "pass an AsyncClient")
    checked = None if key is None and request is None else Key(key, request)
    options = whole.Options(timeout=timeout, guards=guards, ttl=ttl, prefix=prefix, key=checked)
    with Failures(checked) as failures:
        drivers = {
            name: await asynchronous(each, twin="transaction", begins=True)
            for name, each in databases.items()
        }
        failures.watch(drivers.values())
        async with whole.transaction(client, drivers, options) as done:
            with failures.block(done):
                yield done


@contextmanager
def branch(
    client: Client, number: int, participant: str, connection: Any, *, wait: Duration = TIMEOUT
) -> Iterator[None]:
    """Run the block as one participant's part of a transaction that another process began.

    When the block ends, this prepares the part, votes, waits for the decision and applies it. A
    second call for the same part is rejected, so the work is never done twice. A saga's participant
    that has a URL must use `step` instead.

    Example:
        with branch(client, transaction_id, "orders-db", connection):
            connection.cursor().execute("insert into orders values (42)")

    Args:
        client: client of the cluster that decides.
        number: id of the transaction.
        participant: name of this participant.
        connection: as for `transaction`.
        wait: seconds to wait for the decision; after that, the part is left to `recover`.

    Raises:
        TransactionDecided: the transaction was aborted, or already decided.
        UnknownParticipant: the transaction has no such participant.
        VoteConflict: the participant has already voted.
        OutcomeUnknown: as for `transaction`, or there was no decision in time.
        The driver's error: the database failed, and the transaction aborts.
    """
    wait = arguments.seconds("wait", wait)
    _reject_client(client, AsyncClient, "run the block in a thread, with a Client")
    db = blocking(connection, begins=True)
    with entered(joined.branch(client, number, participant, db, wait)):
        yield
