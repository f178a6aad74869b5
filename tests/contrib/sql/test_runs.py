"""A `Saga` in the outbox, and Django's connections in its workers."""

import asyncio
from contextlib import suppress
from datetime import timedelta
from importlib import import_module

import pytest

from raftcoord.client import AsyncClient, LockTimeout, Malformed, Saga
from raftcoord.contrib import sql
from raftcoord.contrib.sql import delivery, run_groups
from raftcoord.errors import OutcomeUnknown
from tests.client.sagas.helpers import Order
from tests.cluster.harness import wait_for
from tests.contrib.sql.databases import execute, on
from tests.contrib.sql.programs import MAIL, run

pytestmark = pytest.mark.usefixtures("tables")


def test_a_run_begins_only_if_its_row_commits_and_only_once(database, raftcoord_client):
    client, db = raftcoord_client, database.connect()
    order = Order(options={"prefix": "shop/", "vote_attempts": 3, "retention": 7_200})
    sql.saga(db, order, meta={"n": 0}, key="41")
    db.rollback()
    keys = {sql.saga(db, order, meta={"n": 1}, key="42") for _ in range(2)}
    db.commit()
    assert keys == {"shop/steps/an ä+order/42"}
    (number,) = {part.transaction for part in sql.recover(client, db)}
    state = client.transaction_state(number)
    assert (state["options"], order.calls) == ({"vote_attempts": 3, "undo": "in_order"}, "")
    order.work(client, once=True)
    assert (order.run(client, {"n": 1}, key="42").id, order.calls) == (number, "xbc")


@on("sqlite")
def test_a_key_finds_the_run_of_other_steps_but_not_of_other_data(
    database, raftcoord_client, raftcoord_cluster
):
    db = database.connect()
    first = Order("xb").start(raftcoord_client, {"n": 1}, key="42")
    for meta in {"n": 1}, {"n": 2}:
        run(database, "async session", lambda session, meta=meta: add(session, meta))
    found = [(part.outcome, part.transaction) for part in sql.recover(raftcoord_client, db)]
    assert found == [("duplicate", first.id), ("rejected", 0)]
    Order("xb").work(raftcoord_client, once=True)
    raftcoord_cluster.advance(36 * 86_400)  # the key is free again
    database.do("update raftcoord_outbox set due = at")
    assert [part.outcome for part in sql.recover(raftcoord_client, db)] == ["rejected"]


@on("postgres", "sqlite")
def test_only_a_callers_key_without_a_retention_outlasts_the_hour(
    database, raftcoord_client, raftcoord_cluster
):
    client, db = raftcoord_client, database.connect()
    order, brief = Order(), Order(options={"retention": 3_600})

    def relay():
        sql.saga(db, order, meta={"price": 1.5, "items": [{"b": 1, "a": 2}]}, key="named")
        sql.saga(db, brief, key="brief")
        generated = sql.saga(db, order)
        db.commit()
        return generated, sql.recover(client, db)

    generated, _ = relay()
    order.work(client, once=True)
    raftcoord_cluster.advance(7_200)
    assert order.get(client, generated) is None
    named = order.get(client, "named").id
    # SQLite delivers the rows of one millisecond in any sequence.
    outcomes = sorted((part.outcome, part.transaction == named) for part in relay()[1])
    assert outcomes == [("duplicate", True), ("sent", False), ("sent", False)]
    assert order.run(client, {"items": [{"a": 2, "b": 1}], "price": 1.5}, key="named").shrunk


@on("sqlite")
def test_an_old_attempt_is_found_by_the_key_of_its_run(database, raftcoord_client):
    db = database.connect()
    sql.saga(db, Order(), key="42")
    db.commit()
    begun = Order().start(raftcoord_client, key="42")
    database.do("update raftcoord_outbox set began = at - 3000")
    assert [part.transaction for part in sql.recover(raftcoord_client, db)] == [begun.id]


def test_only_the_second_row_with_a_key_is_a_duplicate(database, raftcoord_client):
    db = database.connect()
    for _ in range(2):
        sql.saga(db, Order(), key="42")
    db.commit()
    first, second = sql.recover(raftcoord_client, db)
    assert (first.outcome, second.outcome) == ("sent", "duplicate")
    assert (second.transaction, second.needs_help) == (first.transaction, False)
    assert sql.backlog(db)[:3] == (0, 0, 0)


@on("postgres", "sqlite")
def test_a_rows_own_repeat_is_no_duplicate(database, raftcoord_client, monkeypatch):
    db = database.connect()
    sql.saga(db, Order(), key="42")
    db.commit()
    begin_run = run_groups.begin_run

    async def lose_response(*arguments):
        await begin_run(*arguments)
        raise OutcomeUnknown("the response was lost")

    with monkeypatch.context() as patch, pytest.raises(OutcomeUnknown):
        patch.setattr(run_groups, "begin_run", lose_response)
        sql.recover(raftcoord_client, db)
    assert [part.outcome for part in sql.recover(raftcoord_client, db)] == ["sent"]


@on("sqlite")
def test_a_run_that_another_relay_may_have_begun_for_the_row_is_no_duplicate(
    database, raftcoord_client, monkeypatch
):
    db = database.connect()
    sql.saga(db, Order(), key="42")
    db.commit()
    Order().start(raftcoord_client, key="42")
    monkeypatch.setattr(delivery, "CLAIM", timedelta())  # as if this relay had been frozen
    assert [part.outcome for part in sql.recover(raftcoord_client, db)] == ["sent"]


async def add(session, meta):
    async with session.transaction():
        await session.call("saga", Order("xbc"), meta=meta, key="42")


@on("sqlite")
def test_options_that_cannot_apply_are_rejected(database):
    db = database.connect()
    for option in {"timeout": 5}, {"prefix": "shop/"}, {"vote_attempts": 2}:
        with pytest.raises(Malformed, match="a Saga has its own options"):
            sql.saga(db, Order(), **option)
    with pytest.raises(Malformed, match="retention"):
        sql.saga(db, Order(options={"retention": 5}))
    with pytest.raises(Malformed, match="key applies only to a Saga"):
        sql.saga(db, MAIL, key="42")


@on("postgres")
@pytest.mark.parametrize("is_async", [False, True])
def test_a_worker_closes_djangos_connection_after_each_run(
    database, raftcoord_client, raftcoord_cluster, is_async
):
    callers = database.connect("django")
    connections = import_module("django.db").connections
    saga = Saga("order")
    used = []

    def query(message):
        execute(connections[callers.alias], "select 1")
        used.append(connections[callers.alias].connection)

    async def work():
        async with AsyncClient(raftcoord_cluster.address) as client:
            await saga.work(client, once=True)

    saga.step(import_module("asgiref.sync").sync_to_async(query) if is_async else query, name="q")
    for _ in range(3):
        saga.start(raftcoord_client)
    if is_async:
        asyncio.run(work())
    else:
        saga.work(raftcoord_client, once=True)
    assert [each.closed for each in set(used)] == [True] * 3
    if not is_async:
        saga.run(raftcoord_client)
        assert (used[-1], used[-1].closed) == (callers.connection, False)


@on("postgres")
def test_an_asynchronous_worker_under_async_to_sync_leaves_the_callers_working_connection(
    database, raftcoord_client, raftcoord_cluster
):
    """Django runs an `async def` test that way, inside the test's transaction."""
    django = database.connect("django")
    asgiref = import_module("asgiref.sync")
    saga = Saga("order")
    saga.step(asgiref.sync_to_async(lambda _: execute(django, "select 1")), name="query")

    async def work():
        async with AsyncClient(raftcoord_cluster.address) as client:
            await saga.work(client, once=True)

    started = saga.start(raftcoord_client)
    asgiref.async_to_sync(work)()
    assert (started.wait(0), django.connection is not None) == ("commit", True)
    django.connection.close()  # as by a restart of the database
    started = saga.start(raftcoord_client)
    for _ in range(2):
        asgiref.async_to_sync(work)()
    assert started.wait(0) == "commit"


@on("sqlite")
def test_a_run_stays_locked_while_djangos_thread_outlasts_the_attempt_timeout(
    database, raftcoord_client, raftcoord_cluster, caplog
):
    database.connect("django")
    saga = Saga("order", attempt_timeout=0.05)
    seen = []

    def hang(message):
        wait_for(lambda: "exceeded its attempt_timeout" in caplog.text, "the timeout")
        with suppress(LockTimeout):
            with raftcoord_client.lock(f"steps/order/{message.transaction}", wait=0.5):
                seen.append("unlocked")
        seen.append("ended")

    async def work():
        async with AsyncClient(raftcoord_cluster.address) as client:
            await saga.work(client, once=True)

    saga.step(import_module("asgiref.sync").sync_to_async(hang), name="hang")
    saga.start(raftcoord_client)
    asyncio.run(work())
    assert seen == ["ended"]
