"""The relay passes signals and cancels on, and no old release begins a run with a row."""

from unittest.mock import Mock

import pytest

from raftcoord.client import Client, Saga, Unavailable
from raftcoord.client.sagas.attempts import Attempts
from raftcoord.contrib import sql
from raftcoord.contrib.sql import delivery, recovery, wakes
from raftcoord.contrib.sql.operations import records
from raftcoord.errors import Forbidden
from raftcoord.testing import MemoryCluster
from tests.contrib.sql.backlogs import limit_windows
from tests.contrib.sql.databases import on
from tests.contrib.sql.runs.relayed import shop
from tests.released import V0_8_0, output_of, released_build, released_node

__all__ = ["shop"]
OLD_RELAY = """
import json, sys
from raftcoord.cli.databases.dsn import database_of
from raftcoord.client import Client
from raftcoord.contrib import sql
with Client(sys.argv[1]) as client, database_of(sys.argv[2]).connect() as db:
    print(json.dumps([part.outcome for part in sql.recover(client, db, wait=0)]))
"""


def add_plain_runs(shop, count):
    other = Saga("other")
    other.step(lambda message: None, name="only")
    for _ in range(count):
        sql.saga(shop.db, other)
    shop.db.commit()


def test_signal_continues_a_waiting_run_and_cancel_aborts_it(shop):
    shop.waiting("1", "ä 2/&")
    shop.pay("1")
    shop.cancel("ä 2/&")
    assert sorted(part.participant for part in shop.recover()) == ["cancel", "paid"]
    shop.work()
    assert shop.states("1", "ä 2/&") == ["committed", "aborted"]
    assert (shop.seen, shop.rows()) == (["payment 1"], [])


@on("sqlite")
@pytest.mark.parametrize("sequence", ["0 1 0 1", "1 0", "0 work 1 0", "1 work 0 1"])
def test_wakes_may_come_in_any_sequence_and_again(shop, sequence):
    shop.waiting("1")
    shop.pay("1")
    shop.cancel("1")
    shop.database.do(
        "create table copies as select * from raftcoord_outbox", "delete from raftcoord_outbox"
    )
    for word in sequence.split():
        if word == "work":
            shop.work()
            continue
        shop.database.do(f"insert into raftcoord_outbox select * from copies limit 1 offset {word}")
        shop.recover()
        assert shop.rows() == []
    shop.work()
    assert (shop.states("1"), shop.seen) == (["aborted"], [])


@on("sqlite")
def test_wake_that_overtakes_the_workers_pause_is_not_lost(shop, monkeypatch):
    pause = Attempts._pause

    async def late(*arguments):
        shop.pay("1")
        assert len(shop.recover()) == 1
        await pause(*arguments)

    monkeypatch.setattr(Attempts, "_pause", late)
    shop.place("1")
    shop.advance()
    shop.work()
    assert shop.states("1") == ["committed"]


@on("sqlite")
def test_wake_spares_a_later_run_with_the_same_key_and_id(shop):
    shop.waiting("1")
    first = shop.run("1")["id"]
    shop.cancel("1")
    shop.database.do(
        "create table copies as select * from raftcoord_outbox",
        "delete from raftcoord_outbox",
        "delete from raftcoord_runs",
    )
    with MemoryCluster() as cluster, cluster.client() as shop.client:
        shop.waiting("1")
        shop.database.do("insert into raftcoord_outbox select * from copies")
        assert (shop.recover(), shop.rows()) == ([], [])
        assert (shop.run("1")["id"], shop.run("1")["decision"]) == (first, None)


def test_wake_waits_for_no_backlog_even_after_a_failed_attempt(shop, monkeypatch):
    shop.waiting("1")
    add_plain_runs(shop, 6)
    shop.pay("1")
    monkeypatch.setattr(records, "BATCH", 2)
    with monkeypatch.context() as outage, pytest.raises(Unavailable):
        outage.setattr(wakes, "run_named", Mock(side_effect=Unavailable("down")))
        shop.recover()
    one_turn = recovery.Recovery(shop.client, shop.db, limit=0)
    assert [part.participant for part in one_turn.deliver(0)] == ["paid", "only", "only"]


def test_wake_of_a_dead_relay_waits_for_no_backlog(shop):
    shop.waiting("1")
    shop.pay("1")
    claim = recovery.Recovery(shop.client, shop.db)._records.claim
    assert len(claim(records.WAKES_AHEAD, 2 * records.WAKES_AHEAD, 1).rows) == 1
    assert shop.recover() == []
    assert len(claim(records.WAKES_AHEAD, 2 * records.WAKES_AHEAD, 1).rows) == 1


@on("sqlite")
def test_wake_passes_the_held_rows_of_its_saga(shop, monkeypatch):
    shop.waiting("1")
    limit_windows(monkeypatch, 1)
    shop.place("2", "3", "4")
    shop.recover()
    shop.pay("1")
    assert [part.participant for part in shop.recover()] == ["paid"]
    assert len(shop.rows()) == 2


@on("sqlite")
def test_wakes_share_log_entries(shop, raftcoord_cluster):
    keys = [str(number) for number in range(30)]
    shop.waiting(*keys)
    shop.pay(*keys)
    before = raftcoord_cluster.do(lambda server: server.machine.applied)
    assert len(shop.recover()) == len(keys)
    assert raftcoord_cluster.do(lambda server: server.machine.applied) - before < len(keys) / 2


@on("sqlite")
def test_forbidden_wake_is_reported_and_retried(shop, monkeypatch):
    shop.waiting("1")
    shop.pay("1")
    monkeypatch.setattr(delivery, "RETRY", 0)
    with monkeypatch.context() as rules:
        rules.setattr(wakes, "run_named", Mock(side_effect=Forbidden("no rule")))
        assert [part.outcome for part in shop.recover()] == ["rejected"]
    assert [part.outcome for part in shop.recover()] == ["sent"]


@pytest.mark.slow
@on("postgres", "mariadb", "sqlite")
def test_relay_of_0_8_0_leaves_wakes_and_runs_with_rows_to_a_newer_one(shop, raftcoord_cluster):
    shop.waiting("1")
    shop.pay("1")
    shop.place("2")
    arguments = OLD_RELAY, raftcoord_cluster.address, shop.database.url()
    assert output_of(released_build(V0_8_0), "-c", *arguments) == ["rejected"]
    shop.pass_time(7_200)
    shop.advance()
    assert shop.states("1", "2")[0] == "committed"
    assert "lost" not in shop.states("2")
    shop.outcomes()
    shop.work()
    assert shop.states("2") == ["waiting"]


@pytest.mark.slow
@on("sqlite")
def test_run_with_a_row_waits_for_the_upgrade_of_a_node_of_0_8_0(shop):
    upgraded = shop.client
    shop.place("1")
    with released_node(V0_8_0) as (address, _), Client(address) as shop.client:
        shop.audit()
        assert shop.client._core.request("GET", "/v1/transactions").value["transactions"] == []
    ((error, began),) = shop.rows("error, began")
    assert ("upgrade all nodes" in error, began, shop.states("1")) == (True, None, ["queued"])
    shop.client = upgraded
    assert shop.outcomes() == ["sent"]
