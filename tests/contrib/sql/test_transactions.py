"""`transaction` and `branch` on every database that can prepare, together with PostgreSQL."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import psycopg
import pymysql
import pytest

from raftcoord.client import Client, Misused
from raftcoord.contrib.sql import branch, fence, transaction
from raftcoord.errors import (
    GuardFailed,
    OutcomeUnknown,
    TransactionDecided,
    UnknownParticipant,
    VoteConflict,
)
from raftcoord.testing import MemoryCluster
from tests.contrib.sql.banks import WITHDRAWAL, Bank, PreparedPart, each_preparing, each_xa
from tests.contrib.sql.databases import Database, execute, on

DRIVER_ERRORS = psycopg.Error, pymysql.Error


@each_preparing
def test_both_commit(bank: Bank) -> None:
    with transaction(bank.client, bank.both) as done:
        bank.move(30)
    assert (bank.amounts(), done.left) == ([70, 130], [])
    state = bank.client.transaction_state(done.id)
    assert (state["state"], state["decision"]) == ("finished", "commit")
    names = [place.partition("/")[0] for place in state["meta"]["databases"]]
    assert names == [bank.database.name, bank.other.name]
    with transaction(bank.client, bank.both):  # the same connections again
        bank.move(1)
    assert bank.amounts() == [69, 131]


@each_preparing
def test_a_failed_block_or_guard_rolls_back_everywhere(bank: Bank) -> None:
    for error in ZeroDivisionError, KeyboardInterrupt:
        with pytest.raises(error), transaction(bank.client, bank.both):
            bank.move(30)
            raise error
    with pytest.raises(DRIVER_ERRORS, match=r"(?i)constraint"), transaction(bank.client, bank.both):
        bank.move(101)
    grant = bank.client.lock("accounts/1").acquire()
    with pytest.raises(TransactionDecided, match="guard"):
        with transaction(bank.client, bank.both, guards=[grant]):
            bank.move(30)
            grant.release()
    with pytest.raises(GuardFailed), transaction(bank.client, bank.both, guards=[grant]):
        pass
    assert bank.amounts() == [100, 100]


@each_preparing
def test_the_block_cannot_commit_half(bank: Bank) -> None:
    with pytest.raises(DRIVER_ERRORS, match=r"two-phase|XAER_RMFAIL"):
        with transaction(bank.client, bank.both):
            bank.move(30)
            bank.east.commit()
    assert bank.amounts() == [100, 100]
    fence(bank.east, name="lock", token=2)
    bank.east.commit()
    with pytest.raises((Misused, *DRIVER_ERRORS)), transaction(bank.client, bank.both):
        bank.move(30)
        with pytest.raises(GuardFailed):
            fence(bank.east, name="lock", token=1)
        with suppress(*DRIVER_ERRORS):
            bank.move(1)
    assert bank.amounts() == [100, 100]


@each_preparing
def test_an_open_transaction_is_rejected_and_kept(bank: Bank) -> None:
    execute(bank.east, WITHDRAWAL)
    with pytest.raises(Misused, match="commit it, or roll it back"):
        with transaction(bank.client, {"east": bank.east}):
            pass
    assert bank.database.do("select amount from accounts") == [(100,)]
    bank.east.commit()
    assert bank.amount() == 70


@each_xa
def test_a_deadlock_across_databases_ends_at_the_timeout(bank: Bank) -> None:
    have_locked = threading.Barrier(2, timeout=60)

    def update(first: Any, second: Any, timeout: float) -> None:
        with transaction(bank.client, {"first": first, "second": second}, timeout=timeout):
            execute(first, WITHDRAWAL)
            have_locked.wait()
            execute(second, WITHDRAWAL)

    with transaction(bank.client, bank.both):  # it creates the tables
        pass
    with ThreadPoolExecutor() as pool:
        patient = pool.submit(update, bank.database.connect(), bank.other.connect(), 60)
        with pytest.raises(TransactionDecided, match="same order") as caught:
            update(bank.west, bank.east, 1)
        patient.result()
    assert caught.value.fields["reason"] == "timeout"
    assert bank.amounts() == [70, 70]


@each_preparing
def test_branch_joins_an_existing_transaction(bank: Bank) -> None:
    with bank.client.transaction(["east", "west"], decide="auto") as begun:
        begun.vote("west")
        with branch(bank.client, begun.id, "east", bank.east):
            execute(bank.east, "update accounts set amount = 7")
        begun.acknowledge("west")
    assert bank.amount() == 7
    with pytest.raises(TransactionDecided), bank.client.transaction(["east"]) as given_up:
        with branch(bank.client, given_up.id, "east", bank.east):
            execute(bank.east, "update accounts set amount = 8")
            given_up.rollback()
    assert bank.amount() == 7


@each_preparing
def test_branch_rejects_repeats_and_unknown_participants(bank: Bank) -> None:
    def take(participant: str = "east") -> None:
        connection = bank.database.connect()
        with branch(bank.client, begun.id, participant, connection, wait=0):
            execute(connection, WITHDRAWAL)

    with pytest.raises(TransactionDecided), bank.client.transaction(["east", "west"]) as begun:
        with pytest.raises(UnknownParticipant, match="eats is not a participant"):
            take("eats")
        with pytest.raises(OutcomeUnknown, match="is not decided after"):
            take()
        with pytest.raises(VoteConflict, match="has voted commit already"):
            take()
        PreparedPart(bank.database, bank.gid(begun.id, "west")).abandon()
        with pytest.raises(Misused, match="is prepared already"):
            take("west")
        bank.client._core.request("POST", f"/v1/transactions/{begun.id}/rollback")
        with pytest.raises(TransactionDecided):
            take()
    assert (bank.recover_released(), bank.amount()) == (["rolled back"] * 2, 100)


@each_preparing
def test_branches_acknowledge_the_abort_of_a_tcc_transaction(bank: Bank) -> None:
    begun = bank.client.tcc(dict.fromkeys(["prepared", "failing", "late"]))
    first = bank.database.connect()
    with pytest.raises(OutcomeUnknown), branch(bank.client, begun.id, "prepared", first, wait=0):
        pass
    for name, error in (("failing", KeyError), ("late", TransactionDecided)):
        with pytest.raises(error), branch(bank.client, begun.id, name, bank.east):
            raise KeyError
    assert (bank.recover_released(), bank.state(begun.id)) == (["rolled back"], "finished")


@each_preparing
def test_the_marker_of_a_long_transaction_ages_from_its_timeout(bank: Bank) -> None:
    begun = bank.client.tcc({"east": None}, timeout=30 * 86_400)
    with branch(bank.client, begun.id, "east", bank.east):
        pass
    is_postgres = bank.database.kind == "postgres"
    later = "now() + interval '29 days'" if is_postgres else "unix_timestamp() + 29 * 86400"
    assert bank.database.do(f"select at > {later} from {bank.database.table('branches')}") == [(1,)]


@on("postgres")
def test_a_saga_step_with_a_url_cannot_prepare(
    bank: Bank, raftcoord_cluster: MemoryCluster
) -> None:
    raftcoord_cluster.enable_callbacks()
    begun = bank.client.saga({"first": None, "east": f"http://{raftcoord_cluster.address}/"})
    with pytest.raises(Misused, match="saga step"):
        with branch(bank.client, begun.id, "east", bank.east):
            pass


@on("sqlite")
def test_sqlite_says_that_it_cannot_prepare(database: Database, raftcoord_client: Client) -> None:
    connection, begun = database.connect(), raftcoord_client.tcc({"east": None})
    for attempt in (
        transaction(raftcoord_client, {"east": connection}),
        branch(raftcoord_client, begun.id, "east", connection),
    ):
        with pytest.raises(Misused, match=r"SQLite.*saga") as caught, attempt:
            pytest.fail("the block has run")
        assert caught.value.fields["reason"] == "cannot-prepare"
    assert database.do("select name from sqlite_master") == []
