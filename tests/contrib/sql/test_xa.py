"""The ways in which XA differs from PostgreSQL's two-phase commit."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from datetime import timedelta
from unittest.mock import AsyncMock

import pymysql
import pytest

from raftcoord.client import Client, Misused
from raftcoord.contrib.mysql import handover, xa
from raftcoord.contrib.sql import branch, recover, recovery, setup, transaction
from raftcoord.errors import TransactionDecided
from tests.contrib.harness.mysql_server import KINDS, Kind, Server
from tests.contrib.sql.banks import (
    WITHDRAWAL,
    Bank,
    PreparedPart,
    await_disconnect,
    each_xa,
)
from tests.contrib.sql.databases import Database, execute, on

COM_RESET_CONNECTION = 0x1F
IDLE_TIMEOUTS = "wait_timeout", "idle_transaction_timeout", "idle_write_transaction_timeout"


@pytest.fixture
def new_server() -> Iterator[Callable[..., Server]]:
    """Provide a function that starts a server. Request it before `new_database`."""
    with ExitStack() as started:
        yield lambda *arguments, **options: started.enter_context(
            closing(Server(*arguments, **options))
        )


def status(database: Database, name: str) -> int:
    """Return one of the server's counters."""
    return int(database.do(f"show global status like '{name}'")[0][1])


@each_xa
def test_a_block_may_change_the_default_database(bank: Bank, new_database: Callable) -> None:
    other = new_database(bank.database.kind)
    setup(other.connect())
    with transaction(bank.client, {"east": bank.east}) as begun:
        execute(bank.east, WITHDRAWAL)
        execute(bank.east, f"use {other.name}")
    assert (bank.amount(), bank.state(begun.id)) == (70, "finished")
    assert execute(bank.east, "select database()") == [(bank.database.name,)]


@each_xa
@pytest.mark.parametrize("is_listed", [True, False])
def test_another_sessions_commit_is_flushed_before_it_is_acknowledged(
    bank: Bank, monkeypatch: pytest.MonkeyPatch, is_listed: bool
) -> None:
    """InnoDB shows a commit before it is on disk, and the cluster forgets acknowledged ones."""
    _, part = bank.decided()
    part.branch.finish("commit")
    query = "select flushes from raftcoord_database"
    ((before,),), seen = bank.database.do(query), []
    if is_listed:
        listed = AsyncMock(side_effect=lambda prefix, *age: [part.gid][len(age) :])
        monkeypatch.setattr(xa.XaParts, "prepared", listed)
    acknowledge = AsyncMock(side_effect=lambda *_: seen.extend(bank.database.do(query)))
    monkeypatch.setattr(recovery, "acknowledge", acknowledge)
    bank.recover()
    assert seen[0] == (before + 1,)


@on("mariadb")
def test_a_frozen_clients_part_is_busy_and_not_acknowledged(bank: Bank) -> None:
    number, to_commit = bank.decided()
    begun = bank.client.tcc({"east": None})
    to_abort = PreparedPart(bank.database, bank.gid(begun.id))
    begun.vote("east", vote="abort")
    states = [bank.state(number), bank.state(begun.id)]
    assert "finished" not in states
    found = [(part.outcome, part.needs_help) for part in recover(bank.client, bank.east)]
    assert found == [("busy", False)] * 2
    assert [bank.state(number), bank.state(begun.id)] == states
    to_commit.abandon()
    to_abort.abandon()
    assert (bank.recover(), bank.amount()) == (["committed", "rolled back"], 70)
    assert [bank.state(number), bank.state(begun.id)] == ["finished"] * 2


@on("mariadb")
@pytest.mark.parametrize("timeout", IDLE_TIMEOUTS)
def test_the_server_disconnects_a_frozen_client(
    bank: Bank, monkeypatch: pytest.MonkeyPatch, timeout: str
) -> None:
    monkeypatch.setattr(xa, "GRACE", 1.0)
    bank.database.do(f"set global {timeout} = 3600")
    try:
        _, part = bank.decided(wait=0)
    finally:
        bank.database.do(f"set global {timeout} = default")
    await_disconnect(bank.database, part.connection.thread_id())
    assert (bank.recover(), bank.amount()) == (["committed"], 70)


@on("mysql")
def test_mysql_hands_a_part_over_at_once_even_if_detaching_is_off(bank: Bank) -> None:
    bank.database.do("set global xa_detach_on_prepare = off")
    try:
        number, part = bank.decided()
    finally:
        bank.database.do("set global xa_detach_on_prepare = on")
    assert (bank.recover(), bank.state(number)) == (["committed"], "finished")
    part.branch.finish("commit")  # the client resumes
    assert bank.amount() == 70
    assert execute(part.connection, "select @@xa_detach_on_prepare") == [(0,)]


@on("mariadb")
def test_recovery_keeps_away_from_a_session_that_may_be_ending(bank: Bank) -> None:
    """The race of `handover` needs hundreds of attempts, so this checks the two precautions."""
    parts = [bank.decided("select 1")[1] for _ in range(3)]
    before = status(bank.database, "Com_xa_commit")
    assert bank.recover() == ["busy"] * 3
    assert status(bank.database, "Com_xa_commit") == before
    for part in parts:
        part.abandon()
    start, sleeps = time.monotonic(), status(bank.database, "Com_do")
    assert bank.recover() == ["committed"] * 3
    assert time.monotonic() - start >= handover.DELAY > 0
    assert status(bank.database, "Com_do") == sleeps + 1, "one delay serves all parts"


@on("mariadb")
def test_a_stranded_part_is_reported_until_a_restart(bank: Bank) -> None:
    number, part = bank.decided()
    part.connection._execute_command(COM_RESET_CONNECTION, b"")  # as a pool does
    part.connection._read_ok_packet()
    try:
        for _ in range(2):  # the server lists the part only for the first
            found = [(each.outcome, each.needs_help) for each in recover(bank.client, bank.east)]
            assert (found, bank.state(number)) == ([("stranded", True)], "committed")
    finally:
        bank.database.server.kill()
        bank.database.server.start()
    assert (bank.recover(), bank.amount(), bank.state(number)) == (["committed"], 70, "finished")


@each_xa
def test_a_part_that_only_reads_survives_its_client(bank: Bank) -> None:
    number, part = bank.decided("select * from accounts")
    part.abandon()
    assert (bank.recover(), bank.state(number)) == (["committed"], "finished")


@each_xa
def test_a_copy_on_the_same_server_leaves_its_sources_parts_alone(
    bank: Bank, new_database: Callable[..., Database]
) -> None:
    number, part = bank.decided()
    part.abandon()
    copy, source = new_database(bank.database.kind), bank.database.name
    setup(copy.connect())
    for table in "raftcoord_database", "raftcoord_branches":  # a dump has the committed rows
        copy.do(
            "set transaction isolation level read committed",
            f"insert into {table} select * from {source}.{table}",
        )
    assert (bank.recover(copy), bank.state(number)) == ([], "committed")
    assert (bank.recover(), bank.amount()) == (["committed"], 70)


@each_xa
def test_only_mysqls_recovery_needs_a_privilege(bank: Bank) -> None:
    database, user = bank.database, f"app_{bank.database.name}"
    bank.decided()[1].abandon()
    database.do(
        f"create user {user}@localhost",
        f"grant select, insert, update, delete on {database.name}.* to {user}@localhost",
    )
    connection = database.connect(user=user)
    with transaction(bank.client, {"east": connection}):
        pass
    if database.kind == "mysql":
        with pytest.raises(Misused, match="GRANT XA_RECOVER_ADMIN"):
            recover(bank.client, connection)
        database.do(f"grant xa_recover_admin on *.* to {user}@localhost")
    (found,) = recover(bank.client, database.connect(user=user))
    assert (found.outcome, bank.amount()) == ("committed", 70)


@pytest.mark.parametrize("kind", KINDS)
def test_a_replica_finishes_parts_only_after_its_promotion(
    new_server: Callable[..., Server],
    new_database: Callable[..., Database],
    raftcoord_client: Client,
    kind: Kind,
) -> None:
    primary = new_server(kind, tcp=True)
    replica = new_server(kind, replica_of=primary)
    bank = Bank(new_database(kind, primary), new_database, raftcoord_client)
    number, part = bank.decided()
    replica.catch_up()
    for read_only, advice in ("on", "read-only"), ("off", "is a replica"):
        replica.do(f"set global read_only = {read_only}")
        with replica.connect(bank.database.name) as connection:
            with pytest.raises(Misused, match=advice):
                recover(bank.client, connection)
            with pytest.raises(Misused, match=advice), transaction(bank.client, {"a": connection}):
                pass
    assert replica.prepared() == [xa.xid_of(part.gid)]
    primary.kill()
    replica.promote()
    bank.database.server = replica
    assert (bank.recover(), bank.amount(), bank.state(number)) == (["committed"], 70, "finished")


@each_xa
def test_a_server_that_can_lose_a_prepare_is_refused(bank: Bank) -> None:
    bank.database.do("set global innodb_flush_log_at_trx_commit = 0")
    try:
        with pytest.raises(Misused, match="innodb_flush_log_at_trx_commit = 0"):
            with transaction(bank.client, {"east": bank.east}):
                pytest.fail("the block has run")
    finally:
        bank.database.do("set global innodb_flush_log_at_trx_commit = 1")


@each_xa
def test_a_caught_deadlock_aborts_everywhere(bank: Bank) -> None:
    # InnoDB rolls back the transaction that has changed fewer rows.
    rows = ", ".join(f"({number}, 0)" for number in range(2, 50))
    bank.database.do(f"insert into accounts values {rows}")
    rival = bank.database.connect()
    with ThreadPoolExecutor() as pool, pytest.raises(Misused, match="ended inside the block"):
        with transaction(bank.client, bank.both):
            execute(bank.west, WITHDRAWAL)
            execute(bank.east, f"{WITHDRAWAL} where id = 1")
            execute(rival, "update accounts set amount = 1 where id > 1")
            waiting = pool.submit(execute, rival, "select * from accounts where id = 1 for update")
            with pytest.raises(pymysql.OperationalError, match="Deadlock"):
                execute(bank.east, "update accounts set amount = 2 where id = 2")
            waiting.result()
            rival.rollback()
            with suppress(pymysql.Error):
                execute(bank.east, f"{WITHDRAWAL} where id = 1")
    assert bank.amounts() == [100, 100]
    with transaction(bank.client, {"east": bank.east}):
        pass


@each_xa
def test_no_statement_in_the_block_commits(bank: Bank) -> None:
    statements = "commit", "rollback", "begin", "create table more (id int)", "set autocommit = 1"
    with pytest.raises(KeyError), transaction(bank.client, {"east": bank.east}):
        execute(bank.east, WITHDRAWAL)
        for statement in statements:
            with pytest.raises(pymysql.Error, match="XAER_RMFAIL"):
                execute(bank.east, statement)
        raise KeyError
    assert bank.amount() == 100


@on("mariadb")  # MySQL's enforce_gtid_consistency rejects the insert
def test_a_rollback_that_myisam_ignores_is_logged(
    bank: Bank, caplog: pytest.LogCaptureFixture
) -> None:
    bank.database.do("create table notes (id int) engine = MyISAM")
    with pytest.raises(KeyError), transaction(bank.client, {"east": bank.east}):
        execute(bank.east, "insert into notes values (1)")
        raise KeyError
    (record,) = [each for each in caplog.records if each.name == "raftcoord.mysql"]
    assert record.levelno == logging.WARNING
    assert "MyISAM" in record.getMessage()


@each_xa
def test_the_timeout_names_an_abandoned_part(bank: Bank, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(xa, "MIN_AGE", timedelta(0))
    gid = bank.decided()[1].abandon()
    with pytest.raises(TransactionDecided, match="tx recover") as caught:
        with transaction(bank.client, {"east": bank.east}, timeout=1):
            execute(bank.east, WITHDRAWAL)
    assert gid in str(caught.value)


@each_xa
@pytest.mark.parametrize("autocommit", [0, 1])
def test_the_sessions_settings_are_restored(bank: Bank, autocommit: int) -> None:
    def check_restored() -> None:
        assert execute(connection, f"select @@{', @@'.join(settings)}") == [(*settings.values(),)]
        assert execute(connection, "select release_all_locks()") == [(0,)]
        execute(connection, "set transaction read write")  # it fails in a transaction

    connection = bank.east
    settings = {
        "autocommit": autocommit,
        "innodb_lock_wait_timeout": 77,
        "lock_wait_timeout": 78,
        "wait_timeout": 79,
    }
    if bank.database.kind == "mariadb":
        settings |= {"idle_transaction_timeout": 80, "idle_write_transaction_timeout": 81}
    execute(connection, "set " + ", ".join(f"{name} = {value}" for name, value in settings.items()))
    with transaction(bank.client, {"east": connection}):
        execute(connection, WITHDRAWAL)
    check_restored()
    with pytest.raises(KeyError), transaction(bank.client, {"east": connection}):
        execute(connection, WITHDRAWAL)
        raise KeyError
    check_restored()
    with pytest.raises(TransactionDecided), bank.client.transaction(["east"]) as begun:
        with branch(bank.client, begun.id, "east", connection):
            begun.rollback()
    check_restored()
    PreparedPart(bank.database, bank.gid(begun.id)).abandon()
    assert [part.outcome for part in recover(bank.client, connection)] == ["rolled back"]
    check_restored()
    assert bank.amount() == 70
