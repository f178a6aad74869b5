"""Delivery of the outbox: orders, sagas and rejections."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any
from unittest.mock import Mock

import pytest

from raftcoord.client import OutcomeUnknown, Unavailable
from raftcoord.contrib import sql
from raftcoord.contrib.postgres import relay
from raftcoord.contrib.postgres.records import PostgresRecords
from raftcoord.contrib.sql import recovery
from raftcoord.contrib.sql.operations import records
from raftcoord.contrib.sql.operations.portable_records import PortableRecords
from raftcoord.errors import LimitReached, UpgradeUnfinished
from raftcoord.machine.budget import Budget
from raftcoord.testing import MemoryCluster
from tests.client.harness import listed_transactions
from tests.cluster.harness import wait_for
from tests.contrib.sql.databases import on
from tests.contrib.sql.receivers import Outbox, outbox

__all__ = ["outbox"]
LOCK_WAITS = {
    "postgres": "select count(*) from pg_locks where not granted",
    "mysql": "select count(*) from performance_schema.data_lock_waits",
    "mariadb": (
        "select variable_value + 0 from information_schema.global_status"
        " where variable_name = 'innodb_row_lock_current_waits'"
    ),
}


def test_one_recovery_delivers_an_order_in_sequence(
    outbox: Outbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in relay, records:
        monkeypatch.setattr(module, "BATCH", 2)
    keys = outbox.add(*range(7))
    assert [part.gid for part in outbox.recover(wait=600)] == keys
    wait_for(lambda: outbox.seen == list(range(7)), "delivery")


def test_a_failing_message_holds_back_only_its_own_order(outbox: Outbox) -> None:
    outbox.failing.add("a1")
    outbox.add("a1", "a2")
    outbox.add("b1", "b2", order="b")
    first = outbox.recover(wait=0)[0:2]

    def others_have_arrived() -> bool:
        outbox.outcomes()
        return len(outbox.seen) >= 2

    wait_for(others_have_arrived, "delivery")
    assert (outbox.outcomes(), outbox.seen) == ([], ["b1", "b2"])
    outbox.failing.clear()
    for part in first:
        outbox.client.attach(part.transaction).wait(30, until="finished")
    outbox.drain()
    assert outbox.seen == ["b1", "b2", "a1", "a2"]


@on(*LOCK_WAITS)
def test_a_sender_waits_for_the_commit_of_an_earlier_one(outbox: Outbox) -> None:
    database = outbox.database

    def send(number: int, order: str) -> None:
        other = database.connect()
        outbox.send(other, number, order)
        other.commit()

    with ThreadPoolExecutor() as pool:
        try:
            outbox.send(outbox.db, 1)
            send(0, "b")
            second = pool.submit(send, 3, "a")
            query = LOCK_WAITS[database.kind]
            wait_for(lambda: database.do(query) == [(1,)], "the second sender waits")
            outbox.drain(database.connect())
            outbox.send(outbox.db, 2)
        finally:
            outbox.db.commit()
        second.result()
    outbox.drain()
    assert outbox.seen == [0, 1, 2, 3]


def test_concurrent_recoveries_keep_the_order(outbox: Outbox) -> None:
    def recover(_: int) -> None:
        outbox.drain(outbox.database.connect())

    for order in "abc":
        outbox.add(*(f"{order}{number}" for number in range(8)), order=order)
    with ThreadPoolExecutor() as pool:
        list(pool.map(recover, range(3)))
    assert sorted(outbox.seen, key=lambda name: name[0]) == sorted(set(outbox.seen))
    assert len(outbox.seen) == 24


def test_a_rejected_message_holds_back_its_order_until_it_is_deleted(outbox: Outbox) -> None:
    key = sql.send(outbox.db, {"view": "https://forbidden.example/"}, order="a")
    outbox.db.commit()
    outbox.add(1)
    assert outbox.outcomes() == outbox.outcomes() == ["rejected"]
    assert "does not allow the URL" in recovery.rejections(outbox.db)[key]
    outbox.database.do(f"delete from {outbox.table} where {outbox.key} = '{key}'")
    assert outbox.outcomes() == ["sent"]


def test_a_saga_begins_only_after_the_commit(outbox: Outbox) -> None:
    sql.saga(outbox.db, outbox.urls, meta={"n": "rolled back"})
    outbox.db.rollback()
    urls = {"z": outbox.urls["view"], "approval": None, "a": outbox.urls["view"]}
    key = sql.saga(outbox.db, urls, meta={"n": 1}, timeout="90")
    outbox.db.commit()
    (part,) = outbox.recover()
    state = outbox.client.transaction_state(part.transaction)
    assert (state["key"], state["ask"], list(state["participants"])) == (key, "in_order", [*urls])
    assert outbox.rows() == []
    wait_for(lambda: outbox.seen == [1], "the first step")


def test_a_message_follows_the_end_of_a_saga(outbox: Outbox) -> None:
    sql.saga(outbox.db, {"approval": None}, order="a")
    outbox.db.commit()
    outbox.add(1)
    (part,) = outbox.recover(wait=0)
    saga = outbox.client.attach(part.transaction)
    saga.rollback()
    assert outbox.outcomes() == []
    saga.acknowledge("approval")
    assert outbox.outcomes() == ["sent"]


def test_a_forgotten_transaction_is_finished(
    raftcoord_cluster: MemoryCluster, outbox: Outbox
) -> None:
    outbox.add(1)
    (part,) = outbox.recover()
    outbox.client.attach(part.transaction).wait(30, until="finished")
    raftcoord_cluster.advance(7_200)
    outbox.add(2)
    assert outbox.outcomes() == ["sent"]
    wait_for(lambda: outbox.seen == [1, 2], "delivery")


@pytest.mark.parametrize(
    ("fault", "pause", "outcome"),
    [
        ("crash", 0, "sent"),
        ("crash", 3_000, "sent"),
        ("crash", 7_200, "rejected"),
        ("unknown", 7_200, "rejected"),
        ("unavailable", 7_200, "sent"),
    ],
)
def test_a_saga_never_runs_twice(
    raftcoord_cluster: MemoryCluster,
    outbox: Outbox,
    fault: str,
    pause: int,
    outcome: str,
) -> None:
    client, begin = outbox.client, outbox.client.saga

    def fail(**options: Any) -> None:
        if fault == "unavailable":
            raise Unavailable("no node")
        begin(**options).wait(30, until="finished")
        raise OutcomeUnknown("no response") if fault == "unknown" else SystemExit

    outbox.add_saga(1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(client, "saga", fail)
        for kind in PostgresRecords, PortableRecords:
            patch.setattr(kind, "settle", lambda *_: None)
        with pytest.raises((SystemExit, OutcomeUnknown, Unavailable)):
            outbox.recover()
    raftcoord_cluster.advance(pause)
    outbox.age_first_attempts(pause)
    assert outbox.outcomes() == [outcome]
    wait_for(lambda: outbox.seen == [1], "one run")
    listed = listed_transactions(client)
    assert [one["id"] for one in listed if one["id"] != 1] == []


@pytest.mark.parametrize(("kind", "pause"), [("message", 0), ("saga", 0), ("saga", 3_000)])
def test_a_shrunk_transaction_is_not_begun_again(
    outbox: Outbox,
    kind: str,
    pause: int,
) -> None:
    client = outbox.client
    if kind == "message":
        outbox.add(1)
    else:
        outbox.add_saga(1, order="a")
    (part,) = outbox.recover(wait=0)
    client.attach(part.transaction).wait(30, until="finished")
    client._core.request("POST", f"/v1/transactions/{part.transaction}/forget")
    outbox.update(f"{outbox.transaction} = null")  # as after a crash
    outbox.age_first_attempts(pause)
    outbox.add(2)
    assert outbox.outcomes() == ["sent", "sent"]
    wait_for(lambda: 2 in outbox.seen, "the next message")
    assert outbox.seen == [1, 2]


def test_options_and_large_meta_reach_the_cluster(outbox: Outbox) -> None:
    large = "ä" * 30_000
    message = sql.send(
        outbox.db, outbox.urls, meta={"n": large}, retry_interval=timedelta(minutes=1)
    )
    saga = outbox.add_saga(2, undo="in_order", abort_on=402, headers={"X-Tenant": "7"})
    parts = outbox.recover()
    states = {one.gid: outbox.client.transaction_state(one.transaction) for one in parts}
    assert states[message]["options"] == {"retry_interval": 60}
    assert states[saga]["options"] == {"undo": "in_order", "abort_on": [402]}
    assert outbox.rows() == []
    wait_for(lambda: {*outbox.seen} == {large, 2}, "delivery")
    with pytest.raises(TypeError, match="unknown option undo="):
        sql.send(outbox.db, outbox.urls, undo="in_order")


def test_a_row_that_needs_an_upgrade_holds_back_no_other(
    outbox: Outbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    outbox.add_saga(1, undo="in_order")
    outbox.add(2)
    with monkeypatch.context() as patch:
        patch.setattr(outbox.client, "saga", Mock(side_effect=UpgradeUnfinished("", level=3)))
        assert outbox.outcomes() == ["sent", "rejected"]
    assert outbox.outcomes() == ["sent"]


def test_rows_stay_while_the_cluster_is_full(
    raftcoord_cluster: MemoryCluster,
    outbox: Outbox,
) -> None:
    outbox.add_saga(1, order="a")
    outbox.add(2)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Budget, "limit", lambda _, name: 1 if name == "transactions" else None)
        with pytest.raises(LimitReached):
            outbox.recover()
    # With `began` set, a long outage would make the saga look as if it might have run.
    assert outbox.rows(f"{outbox.transaction}, began, error") == [(None,) * 3] * 2
    outbox.drain()
    wait_for(lambda: outbox.seen == [1, 2], "delivery")


def test_a_row_of_a_newer_version_is_kept(outbox: Outbox) -> None:
    (key,) = outbox.add(1)
    outbox.update("kind = 'tcc'")
    assert outbox.outcomes() == ["rejected"]
    assert "upgrade" in recovery.rejections(outbox.db)[key]


def test_another_recovery_takes_over_a_claim_only_after_its_time(outbox: Outbox) -> None:
    def recover_meanwhile(*_: Any, **__: Any) -> None:
        assert sql.recover(outbox.client, outbox.database.connect()) == []
        raise SystemExit

    outbox.add(1)
    with pytest.MonkeyPatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(outbox.client, "send", recover_meanwhile)
        for kind in PostgresRecords, PortableRecords:
            patch.setattr(kind, "settle", lambda *_: None)
        outbox.recover()
    assert (outbox.recover(), outbox.outcomes()) == ([], ["sent"])


def test_orders_that_differ_in_case_or_accents_are_independent(outbox: Outbox) -> None:
    outbox.failing.add("first")
    outbox.add("first", order="resume")
    others = ["Resume", "résumé", "resume ", "é" * 128]
    for order in others:
        outbox.add(order, order=order)
    assert outbox.outcomes() == ["sent"] * 5
    wait_for(lambda: sorted(outbox.seen) == sorted(others), "delivery")
