"""What ends each wait of transactions, sagas and the outbox if the other side is alive but silent.

Tests are in this module unless a name is given, which `pytest -k` finds.

| waiter           | waits for         | ended by            | test                               |
|------------------|-------------------|---------------------|------------------------------------|
| transaction      | a row or a query  | its timeout         |                                    |
| PREPARE          | a deferred check  | its timeout         |                                    |
| branch           | a row             | its timeout         |                                    |
| branch           | the decision      | `wait`              |                                    |
| step             | a row, a repeat   | the saga's timeout  |                                    |
| undo, `send`     | a row, an order   | user's lock_timeout |                                    |
| recovery, set-up | a table           | LOCK_TIMEOUT        |                                    |
| recovery         | a claimed message | skips it            |                                    |
| recovery         | a receiver        | `wait`              | holds_back_only_its_own_order      |
| `--follow`       | a new connection  | connect_timeout     |                                    |
| any commit       | a standby         | an operator         | an_unreplicated_prepare_aborts     |
| any statement    | a frozen database | an operator         |                                    |
| leader           | a participant     | `request_timeout`   | a_silent_receiver_times_out        |
| leader           | a name server     | `request_timeout`   | hanging_names_delay_no_other       |
| Saga             | a coroutine       | the saga's timeout  | coroutines_are_cancelled_with_the  |
| Saga             | a plain function  | only its return     | a_step_that_outlives_the_timeout   |
| Saga             | another worker    | that worker's `ttl` | a_killed_worker_is_replaced        |
"""

import asyncio
import os
import signal
import socket
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from random import Random
from typing import Any

import psycopg
import pytest
from click.testing import CliRunner
from msgspec.structs import replace
from psycopg import errors
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.orm import Session

from raftcoord.cli import main as cli
from raftcoord.cli.databases import postgres as cli_postgres
from raftcoord.cli.databases import recover as command
from raftcoord.client import Client, Message
from raftcoord.contrib import postgres, sql
from raftcoord.contrib.postgres import preparing
from raftcoord.errors import OutcomeUnknown, TransactionDecided
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.contrib.harness.servers import Server
from tests.contrib.postgres.participants import apply, effects
from tests.contrib.postgres.services import DRIVERS, MAIL, service

SHORT = 0.2
ACCOUNTS = 4
DO = Message("test", 1, "stock", ask="in_order", uid="1-a", expires_in=SHORT)
UNDO = replace(DO, decision="abort", expires_in=None)
SETTINGS = "select current_setting('statement_timeout'), current_setting('lock_timeout')"
HOLD_LIMIT = "-c idle_in_transaction_session_timeout=20s"
"""Ends a lock holder's session, so that a test fails instead of hanging."""

Banks = dict[str, psycopg.Connection]


@pytest.fixture(scope="module")
def host(preparing: Server) -> Server:
    """Provide a server with two databases of accounts, whose balances add up to 0."""
    for name in ("east", "west"):
        with preparing.connect(autocommit=True) as admin:
            admin.execute(f"create database {name}")
        with preparing.connect(dbname=name) as db:
            db.execute(postgres.SETUP)
            db.execute("create table accounts (id int unique initially deferred, balance int)")
            db.execute(f"insert into accounts select generate_series(1, {ACCOUNTS}), 0")
    return preparing


@contextmanager
def connect(host: Server) -> Iterator[Banks]:
    options = {"autocommit": True, "options": HOLD_LIMIT}
    with host.connect(dbname="east", **options) as east:
        with host.connect(dbname="west", **options) as west:
            yield {"east": east, "west": west}


@pytest.fixture
def banks(host: Server) -> Iterator[Banks]:
    with connect(host) as connections:
        yield connections


@contextmanager
def holding(server: Server, statement: str, **options: Any) -> Iterator[psycopg.Connection]:
    """Keep the locks of a statement during the block."""
    with closing(server.connect(options=HOLD_LIMIT, **options)) as holder:
        holder.execute(statement)
        yield holder
        holder.rollback()


def add(db: psycopg.Connection, amount: int, account: int = 1) -> None:
    db.execute("update accounts set balance = balance + %s where id = %s", [amount, account])


def unlocked_balance(db: psycopg.Connection) -> int:
    """Return the sum of all accounts. Raises LockNotAvailable if one is locked."""
    return sum(row[0] for row in db.execute("select balance from accounts for update nowait"))


@pytest.mark.slow
def test_random_opposite_transfers_all_end(
    host: Server, banks: Banks, raftcoord_client: Client
) -> None:
    def transfer(seed: int) -> Counter[str]:
        random, outcomes = Random(seed), Counter[str]()
        with connect(host) as own:
            while time.monotonic() < end:
                source, target = random.sample(list(own), 2)
                try:
                    with sql.transaction(raftcoord_client, own, timeout=1):
                        add(own[source], -1, random.randint(1, ACCOUNTS))
                        add(own[target], 1, random.randint(1, ACCOUNTS))
                    outcomes[target] += 1
                except TransactionDecided as error:
                    outcomes[error.fields["reason"]] += 1
        return outcomes

    before, end = unlocked_balance(banks["east"]), time.monotonic() + 20
    with ThreadPoolExecutor(8) as threads:
        outcomes = sum(threads.map(transfer, range(8)), Counter())
    assert set(outcomes) == {"east", "west", "timeout"}
    east = before + outcomes["east"] - outcomes["west"]
    assert [unlocked_balance(db) for db in banks.values()] == [east, -east]
    assert host.prepared() == []


@pytest.mark.parametrize(
    "statement",
    ["update accounts set balance = 9", "insert into accounts values (9, 0)", "select pg_sleep(9)"],
    ids=["row", "prepare", "query"],
)
def test_a_transaction_ends_at_its_timeout(
    host: Server, banks: Banks, raftcoord_client: Client, statement: str
) -> None:
    locks = "update accounts set balance = 0; insert into accounts values (9, 0)"
    with holding(host, locks, dbname="west"), pytest.raises(TransactionDecided) as caught:
        with sql.transaction(raftcoord_client, banks, timeout=SHORT) as begun:
            add(banks["east"], 1)
            banks["west"].execute(statement)
    assert (caught.value.fields["id"], caught.value.fields["reason"]) == (begun.id, "timeout")
    assert sum(map(unlocked_balance, banks.values())) == 0
    assert [db.execute(SETTINGS).fetchone() for db in banks.values()] == [("0", "0")] * 2


def test_a_lower_timeout_of_the_user_is_kept(banks: Banks, raftcoord_client: Client) -> None:
    banks["east"].execute("set statement_timeout = '1min'; set lock_timeout = '1001ms'")
    banks["west"].execute("set statement_timeout = '300ms'")
    with pytest.raises(errors.QueryCanceled):
        with sql.transaction(raftcoord_client, banks, timeout=100):
            assert banks["east"].execute(SETTINGS).fetchone() == ("1min", "1001ms")
            banks["west"].execute("select pg_sleep(9)")


def test_a_branch_in_an_orm_ends_at_the_timeout(host: Server, raftcoord_client: Client) -> None:
    engine = create_engine(
        "postgresql+psycopg://", creator=lambda: host.connect(dbname="east"), poolclass=NullPool
    )
    with holding(host, "lock accounts", dbname="east"), Session(engine) as session:
        begun = raftcoord_client.tcc({"east": None}, timeout=SHORT)
        with pytest.raises(TransactionDecided) as caught:
            with sql.branch(raftcoord_client, begun.id, "east", session):
                session.execute(text("select from accounts"))
    assert (caught.value.fields["reason"], begun.wait(0)) == ("timeout", "abort")


def test_a_branch_stops_waiting_for_a_silent_participant(
    banks: Banks, raftcoord_client: Client
) -> None:
    begun = raftcoord_client.tcc({"east": None, "silent": None})
    with pytest.raises(OutcomeUnknown):
        with sql.branch(raftcoord_client, begun.id, "east", banks["east"], wait=0.01):
            add(banks["east"], 1)
    begun.rollback()
    (part,) = sql.recover(raftcoord_client, banks["east"])
    assert part.outcome == "rolled back"


def test_recovery_frees_the_prepared_rows_of_a_client_whose_other_database_is_frozen(
    host: Server, banks: Banks, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    def transfer() -> None:
        with sql.transaction(raftcoord_client, banks, timeout=10, ttl=60):
            add(banks["east"], 1)
            os.kill(backend, signal.SIGSTOP)

    backend = banks["west"].info.backend_pid
    with ThreadPoolExecutor(1) as thread, connect(host) as other:
        call = thread.submit(transfer)
        try:
            wait_for(host.prepared, "the first part is prepared")
            raftcoord_cluster.advance(11)
            sql.recover(raftcoord_client, other["east"])
            assert sum(map(unlocked_balance, other.values())) == 0
        finally:
            os.kill(backend, signal.SIGCONT)
    assert isinstance(call.exception(), TransactionDecided)
    assert host.prepared() == []


@pytest.mark.parametrize("driver", ["psycopg", "async-psycopg", *DRIVERS])
def test_a_step_ends_at_the_timeout_and_can_be_retried(server: Server, driver: str) -> None:
    async def main() -> None:
        async with service(server, driver) as db:
            with (
                holding(server, "lock effects"),
                pytest.raises(Exception, match=r"due to .* timeout"),
            ):
                async with db.step(DO):
                    await db.work("blocked")
            async with db.step(replace(DO, expires_in=30 * 86_400)):
                await db.work("do")

    asyncio.run(main())
    assert effects(server) == {(0, "stock"): "do"}


def test_requests_stop_waiting_for_a_hanging_step(server: Server, db: psycopg.Connection) -> None:
    server.do(postgres.SETUP)
    with (
        server.connect(options=HOLD_LIMIT) as first,
        sql.step(first, replace(DO, expires_in=60)),
    ):
        with pytest.raises((errors.QueryCanceled, errors.LockNotAvailable)):
            apply(db, DO)
        db.execute("set lock_timeout = 10")
        db.commit()
        with pytest.raises(errors.LockNotAvailable):
            apply(db, UNDO)


def test_a_sender_waits_for_its_order_until_the_lock_timeout(server: Server) -> None:
    server.do(postgres.SETUP)
    with holding(server, "select") as first:
        sql.send(first, MAIL, order="42")
        with pytest.raises(errors.LockNotAvailable):
            with server.connect(options="-c lock_timeout=10") as second:
                sql.send(second, MAIL, order="42")


@pytest.mark.parametrize("table", ["database", "outbox"])
def test_recovery_stops_waiting_for_a_table(
    host: Server,
    banks: Banks,
    raftcoord_client: Client,
    monkeypatch: pytest.MonkeyPatch,
    table: str,
) -> None:
    monkeypatch.setattr(preparing, "LOCK_TIMEOUT", SHORT)
    with holding(host, f"lock raftcoord.{table}", dbname="east"):
        with pytest.raises(errors.LockNotAvailable):
            sql.recover(raftcoord_client, banks["east"])
    assert sql.recover(raftcoord_client, banks["east"]) == []


def test_recovery_skips_locked_messages(
    server: Server, db: psycopg.Connection, raftcoord_client: Client
) -> None:
    sql.send(db, MAIL)
    sql.send(db, MAIL, order="42")
    db.commit()
    with holding(server, "select from raftcoord.outbox, raftcoord.queue for update"):
        assert sql.recover(raftcoord_client, db) == []


def test_the_recovery_service_gives_up_a_silent_connection(
    raftcoord_cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(cli_postgres.TIMEOUTS, "connect_timeout", 2)  # psycopg's minimum
    monkeypatch.setattr(command, "warn", sys.exit)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        dsn = f"host=127.0.0.1 port={silent.getsockname()[1]}"
        words = ["tx", "recover", "--follow", "--dsn", dsn, "--nodes", raftcoord_cluster.address]
        assert "timeout expired" in CliRunner().invoke(cli, words).output
