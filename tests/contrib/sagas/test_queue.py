"""Ordered messages and sagas from the outbox, in a real database."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any
from unittest.mock import Mock

import pytest
from psycopg import Connection

from raftcoord.client import Client, Malformed, Message, OutcomeUnknown, Unavailable
from raftcoord.contrib import postgres
from raftcoord.contrib.postgres import relay
from raftcoord.contrib.postgres.records import PostgresRecords
from raftcoord.errors import LimitReached, UpgradeUnfinished
from raftcoord.machine.budget import Budget
from raftcoord.testing import MemoryCluster
from tests.client.harness import listed_transactions
from tests.cluster.harness import wait_for
from tests.contrib.sagas.helpers import outcomes
from tests.contrib.sagas.participants import serving
from tests.contrib.servers import Server


class Receiver:
    """A web service that records `meta["n"]` of each request, unless that is in `failing`."""

    def __init__(self) -> None:
        self.urls: dict[str, str] = {}
        self.seen: list[Any] = []
        self.failing: set[Any] = set()

    def handle(self, message: Message) -> postgres.StepResponse:
        if message.meta["n"] in self.failing:
            return postgres.StepResponse(503, b"null")
        self.seen.append(message.meta["n"])
        return postgres.StepResponse(200, b"null")

    def add(self, db: Connection, *numbers: Any, order: str | None = "a") -> list[str]:
        with db.transaction():
            return [postgres.send(db, self.urls, meta={"n": n}, order=order) for n in numbers]

    def add_saga(self, db: Connection, number: Any, **options: Any) -> str:
        with db.transaction():
            return postgres.saga(db, self.urls, meta={"n": number}, **options)


@pytest.fixture
def receiver(raftcoord_cluster: MemoryCluster) -> Iterator[Receiver]:
    made = Receiver()
    with serving(raftcoord_cluster.enable_callbacks(), made.handle) as made.urls["view"]:
        yield made


def drain(client: Client, db: Connection, server: Server) -> None:
    def is_empty() -> bool:
        postgres.recover(client, db)
        return not server.do("table raftcoord.queue")

    wait_for(is_empty, "an empty queue")


def test_one_recovery_delivers_an_order_in_sequence(
    db: Connection, raftcoord_client: Client, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(relay, "BATCH", 2)
    keys = receiver.add(db, *range(7))
    assert [part.gid for part in postgres.recover(raftcoord_client, db, wait=600)] == keys
    wait_for(lambda: receiver.seen == list(range(7)), "delivery")


def test_a_failing_message_holds_back_only_its_own_order(
    server: Server, db: Connection, raftcoord_client: Client, receiver: Receiver
) -> None:
    receiver.failing.add("a1")
    receiver.add(db, "a1", "a2")
    receiver.add(db, "b1", "b2", order="b")
    first = postgres.recover(raftcoord_client, db, wait=0)[0:2]

    def others_have_arrived() -> bool:
        outcomes(raftcoord_client, db)
        return len(receiver.seen) >= 2

    wait_for(others_have_arrived, "delivery")
    assert (outcomes(raftcoord_client, db), receiver.seen) == ([], ["b1", "b2"])
    receiver.failing.clear()
    for part in first:
        raftcoord_client.attach(part.transaction).wait(30, until="finished")
    drain(raftcoord_client, db, server)
    assert receiver.seen == ["b1", "b2", "a1", "a2"]


def test_a_sender_waits_for_the_commit_of_an_earlier_one(
    server: Server, db: Connection, raftcoord_client: Client, receiver: Receiver
) -> None:
    def send(number: int, order: str) -> None:
        with server.connect() as other:
            receiver.add(other, number, order=order)

    server.do(postgres.SETUP)
    with ThreadPoolExecutor() as pool, db.transaction():
        receiver.add(db, 1)
        send(0, "b")
        pool.submit(send, 3, "a")
        query = "select count(*) from pg_locks where not granted"
        wait_for(lambda: server.do(query) == [(1,)], "the second sender waits")
        drain(raftcoord_client, server.connect(), server)
        receiver.add(db, 2)
    drain(raftcoord_client, db, server)
    assert receiver.seen == [0, 1, 2, 3]


def test_concurrent_recoveries_keep_the_order(
    server: Server, db: Connection, raftcoord_client: Client, receiver: Receiver
) -> None:
    def recover(_: int) -> None:
        with server.connect() as own:
            drain(raftcoord_client, own, server)

    for order in "abc":
        receiver.add(db, *(f"{order}{number}" for number in range(8)), order=order)
    with ThreadPoolExecutor() as pool:
        list(pool.map(recover, range(3)))
    assert sorted(receiver.seen, key=lambda name: name[0]) == sorted(set(receiver.seen))
    assert len(receiver.seen) == 24


def test_a_rejected_message_holds_back_its_order_until_it_is_deleted(
    server: Server, db: Connection, raftcoord_client: Client, receiver: Receiver
) -> None:
    with db.transaction():
        key = postgres.send(db, {"view": "https://forbidden.example/"}, order="a")
    receiver.add(db, 1)
    assert outcomes(raftcoord_client, db) == outcomes(raftcoord_client, db) == ["rejected"]
    assert "does not allow the URL" in relay.rejections(db)[key]
    server.do("delete from raftcoord.queue where key = %s", key)
    assert outcomes(raftcoord_client, db) == ["sent"]


def test_a_saga_begins_only_after_the_commit(
    server: Server, db: Connection, raftcoord_client: Client, receiver: Receiver
) -> None:
    postgres.saga(db, receiver.urls, meta={"n": "rolled back"})
    db.rollback()
    urls = {"z": receiver.urls["view"], "approval": None, "a": receiver.urls["view"]}
    key = postgres.saga(db, urls, meta={"n": 1}, timeout="90")
    db.commit()
    (part,) = postgres.recover(raftcoord_client, db)
    state = raftcoord_client.transaction_state(part.transaction)
    assert (state["key"], state["ask"], list(state["participants"])) == (key, "in_order", [*urls])
    assert server.do("table raftcoord.queue") == []
    wait_for(lambda: receiver.seen == [1], "the first step")


def test_a_message_follows_the_end_of_a_saga(
    server: Server, db: Connection, raftcoord_client: Client, receiver: Receiver
) -> None:
    with db.transaction():
        postgres.saga(db, {"approval": None}, order="a")
    receiver.add(db, 1)
    (part,) = postgres.recover(raftcoord_client, db, wait=0)
    saga = raftcoord_client.attach(part.transaction)
    saga.rollback()
    assert outcomes(raftcoord_client, db) == []
    saga.acknowledge("approval")
    assert outcomes(raftcoord_client, db) == ["sent"]


def test_a_forgotten_transaction_is_finished(
    db: Connection, raftcoord_cluster: MemoryCluster, raftcoord_client: Client, receiver: Receiver
) -> None:
    receiver.add(db, 1)
    (part,) = postgres.recover(raftcoord_client, db)
    raftcoord_client.attach(part.transaction).wait(30, until="finished")
    raftcoord_cluster.advance(7_200)
    receiver.add(db, 2)
    assert outcomes(raftcoord_client, db) == ["sent"]
    wait_for(lambda: receiver.seen == [1, 2], "delivery")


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
    server: Server,
    db: Connection,
    raftcoord_cluster: MemoryCluster,
    raftcoord_client: Client,
    receiver: Receiver,
    fault: str,
    pause: int,
    outcome: str,
) -> None:
    client, begin = raftcoord_client, raftcoord_client.saga

    def fail(**options: Any) -> None:
        if fault == "unavailable":
            raise Unavailable("no node")
        begin(**options).wait(30, until="finished")
        raise OutcomeUnknown("no response") if fault == "unknown" else SystemExit

    receiver.add_saga(db, 1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(client, "saga", fail)
        patch.setattr(PostgresRecords, "settle", lambda *_: None)
        with pytest.raises((SystemExit, OutcomeUnknown, Unavailable)):
            postgres.recover(client, db)
    raftcoord_cluster.advance(pause)
    server.do("update raftcoord.queue set began = began - %s * interval '1 second'", pause)
    assert outcomes(client, db) == [outcome]
    wait_for(lambda: receiver.seen == [1], "one run")
    listed = listed_transactions(client)
    assert [one["id"] for one in listed if one["id"] != 1] == []


@pytest.mark.parametrize(("kind", "pause"), [("message", 0), ("saga", 0), ("saga", 3_000)])
def test_a_shrunk_transaction_is_not_begun_again(
    server: Server,
    db: Connection,
    raftcoord_client: Client,
    receiver: Receiver,
    kind: str,
    pause: int,
) -> None:
    client = raftcoord_client
    if kind == "message":
        receiver.add(db, 1)
    else:
        receiver.add_saga(db, 1, order="a")
    (part,) = postgres.recover(client, db, wait=0)
    client.attach(part.transaction).wait(30, until="finished")
    client._core.request("POST", f"/v1/transactions/{part.transaction}/forget")
    crashed = "transaction = null, began = began - %s * interval '1 second'"
    server.do(f"update raftcoord.queue set {crashed}", pause)
    receiver.add(db, 2)
    assert outcomes(client, db) == ["sent", "sent"]
    wait_for(lambda: 2 in receiver.seen, "the next message")
    assert receiver.seen == [1, 2]


def test_options_and_large_meta_reach_the_cluster(
    server: Server, db: Connection, raftcoord_client: Client, receiver: Receiver
) -> None:
    large = "ä" * 30_000
    with db.transaction():
        message = postgres.send(
            db, receiver.urls, meta={"n": large}, retry_interval=timedelta(minutes=1)
        )
    saga = receiver.add_saga(db, 2, undo="in_order", abort_on=402, headers={"X-Tenant": "7"})
    parts = postgres.recover(raftcoord_client, db)
    states = {one.gid: raftcoord_client.transaction_state(one.transaction) for one in parts}
    assert states[message]["options"] == {"retry_interval": 60}
    assert states[saga]["options"] == {"undo": "in_order", "abort_on": [402]}
    assert server.do("table raftcoord.queue") == []
    wait_for(lambda: {*receiver.seen} == {large, 2}, "delivery")
    with pytest.raises(TypeError, match="unknown option undo="):
        postgres.send(db, receiver.urls, undo="in_order")


def test_a_row_that_needs_an_upgrade_holds_back_no_other(
    db: Connection, raftcoord_client: Client, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    receiver.add_saga(db, 1, undo="in_order")
    receiver.add(db, 2)
    with monkeypatch.context() as patch:
        patch.setattr(raftcoord_client, "saga", Mock(side_effect=UpgradeUnfinished("", level=3)))
        assert outcomes(raftcoord_client, db) == ["sent", "rejected"]
    assert outcomes(raftcoord_client, db) == ["sent"]


def test_rows_stay_while_the_cluster_is_full(
    server: Server,
    db: Connection,
    raftcoord_cluster: MemoryCluster,
    raftcoord_client: Client,
    receiver: Receiver,
) -> None:
    receiver.add_saga(db, 1, order="a")
    receiver.add(db, 2)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Budget, "limit", lambda _, name: 1 if name == "transactions" else None)
        with pytest.raises(LimitReached):
            postgres.recover(raftcoord_client, db)
    # With `began` set, a long outage would make the saga look as if it might have run.
    assert server.do("select transaction, began, error from raftcoord.queue") == [(None,) * 3] * 2
    drain(raftcoord_client, db, server)
    wait_for(lambda: receiver.seen == [1, 2], "delivery")


def test_a_row_of_a_newer_version_is_kept(
    server: Server, db: Connection, raftcoord_client: Client, receiver: Receiver
) -> None:
    (key,) = receiver.add(db, 1)
    server.do("update raftcoord.queue set kind = 'tcc'")
    assert outcomes(raftcoord_client, db) == ["rejected"]
    assert "upgrade" in relay.rejections(db)[key]


def test_invalid_options_are_rejected_at_once(db: Connection, receiver: Receiver) -> None:
    for options, text in [
        ({"order": ""}, "order is empty"),
        ({"order": 42}, "order must be a str"),
        ({"order": "a" * 257}, "order"),
        ({"timeout": 0}, "timeout"),
        ({"retention": 60}, "retention"),
        ({"abort_on": [200]}, "abort_on contains 200"),
        ({"headers": {"Host": "a"}}, "cannot set 'Host'"),
        ({"retry_interval": 9, "max_retry_interval": 8}, "at least retry_interval"),
        ({"retention": 31 * 86_400}, "retention"),
    ]:
        with pytest.raises(Malformed, match=text):
            receiver.add_saga(db, 1, **options)
