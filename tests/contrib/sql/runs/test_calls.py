"""The calls on each driver and ORM, with the values and the mistakes of real programs."""

import asyncio
import sqlite3
import uuid
from contextlib import closing, nullcontext, suppress
from decimal import Decimal
from unittest.mock import patch

import pytest
from sqlalchemy import event, text
from sqlalchemy.orm import Session, sessionmaker

from raftcoord.client import Malformed, Misused, Saga
from raftcoord.contrib import sql
from raftcoord.contrib.sql import run_calls
from raftcoord.contrib.sql.runs import table
from raftcoord.errors import TransactionExists, UnknownTransaction, VoteConflict
from raftcoord.shared.coroutines import complete
from tests.contrib.sql.databases import KINDS, execute, is_async, on, through
from tests.contrib.sql.programs import (
    AUTOCOMMIT,
    MYSQL,
    VARIANTS,
    Effect,
    atomic,
    count_rows,
    effects,
    run,
)
from tests.contrib.sql.runs.parties import KEY, RUN, Party, checkout

SAGA = checkout()


@pytest.fixture
def party(database):
    """Provide the library's tables with the queued run `KEY`, and an empty outbox."""
    database.do("create table effects (action varchar(100))")
    made = Party(database.connect())
    sql.setup(made.connection)
    made.do("begin")
    made.take_outbox()
    return made


@pytest.fixture
def memory():
    with closing(sqlite3.connect(":memory:")) as made:
        yield made


@through(*VARIANTS)
def test_the_calls_use_only_the_callers_transaction(database, variant, party):
    party.do("enter paid")

    async def change(db):
        assert await db.call("saga", SAGA, key="43") == "steps/checkout/43"
        await db.call("signal", SAGA, "42", "paid", "payment 1")
        await db.call("cancel", SAGA, KEY)
        with pytest.raises(UnknownTransaction):
            await db.call("cancel", SAGA, "44")
        assert (await db.call("status", SAGA, "42")).state == "undoing"
        with pytest.raises(Misused, match="cannot wait in a transaction"):
            await db.call("status", SAGA, "42", wait=1)

    async def work(db):
        with suppress(ZeroDivisionError):
            async with db.transaction():
                await change(db)
                raise ZeroDivisionError
        assert await db.call("status", SAGA, "43") is None
        assert (await db.call("status", SAGA, "42", wait=0.001)).state == "waiting"
        assert party.take_outbox() == []

    async def commit(db):
        async with db.transaction():
            await change(db)

    run(database, variant, work)
    run(database, variant, commit)
    assert party.status() == ("undoing", "paid", "cancelled", {"paid": "payment 1"}, False)
    assert sorted(party.take_outbox(), key=len) == [
        {},
        {"wait": "paid", "value": "payment 1"},
        "run",
    ]


@through(*VARIANTS, *AUTOCOMMIT)
def test_a_worker_and_a_waiting_status_on_each_connection(database, variant, party):
    pauses = []

    def pause(seconds):
        pauses.append(party.do("abort" if pauses else "signal"))

    async def async_pause(seconds):
        pause(seconds)

    async def work(db):
        source = sql.Database(lambda: nullcontext(db.connection))._source
        source.is_async = is_async(variant)
        source.async_connection = lambda: nullcontext(db.connection)
        with patch.object(SAGA._db, "_source", source):
            rows = SAGA._db._run_rows(in_loop=is_async(variant))
        await rows.enter(RUN._replace(results={"reserve": 0.1}), "charge", place=0)
        assert party.status()[:2] == ("running", "charge")
        with (
            patch.object(run_calls, "time", wraps=run_calls.time, sleep=pause),
            patch.object(run_calls, "asyncio", sleep=async_pause),
        ):
            found = await db.call("status", SAGA, "42", wait=600)
        assert (found.state, found.results) == ("undoing", {"reserve": 0.1, "paid": "payment 1"})
        await rows.record_end(RUN)  # the connection is still idle

    run(database, variant, work)
    assert (len(pauses), party.status()[0]) == (2, "aborted")


@through(*AUTOCOMMIT, "postgres asyncpg", *(f"{kind} django" for kind in KINDS))
def test_autocommit_is_rejected(database, variant, party):
    async def work(db):
        for name, arguments, options in ("saga", (), {"key": "43"}), ("cancel", ["42"], {}):
            with pytest.raises(Misused) as caught:
                await db.call(name, SAGA, *arguments, **options)
            assert caught.value.fields["reason"] == "autocommit"

    run(database, variant, work)
    assert (count_rows(database, "runs"), party.status()[0]) == (1, "queued")


def test_status_does_not_wait_in_an_unused_atomic(database, party):
    db = database.connect("django")
    with atomic(db):
        with pytest.raises(Misused, match="non_atomic_requests"):
            sql.status(db, SAGA, "42", wait=1)
        assert sql.status(db, SAGA, "42").state == "queued"


def test_status_leaves_a_sessions_objects_alone(database, party):
    session = database.connect("session")
    session.add(Effect(action="pending"))
    assert sql.status(session, SAGA, "42", wait=0.001).state == "queued"
    assert effects(database) == []
    session.commit()
    assert effects(database) == ["pending"]


@on("mariadb")
def test_the_calls_follow_a_hook_that_chooses_the_tenant(database, new_database, party):
    maker = sessionmaker(new_database("mariadb").engine())

    @event.listens_for(maker, "after_begin")
    def choose(session, transaction, connection):
        connection.execute(text(f"use {database.name}"))

    with maker() as session:
        assert sql.status(session, SAGA, "42").state == "queued"
        sql.cancel(session, SAGA, "42")
        session.commit()
    assert party.status()[0] == "undoing"


@on("sqlite")
def test_the_calls_work_with_the_hook_that_sends_begin(database, party):
    engine = database.engine(isolation_level=None)
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("begin"))
    with Session(engine) as session:
        assert sql.status(session, SAGA, "42", wait=0.001).state == "queued"
        sql.cancel(session, SAGA, "42")
        session.rollback()
    complete(sql.Database(sessionmaker(engine))._run_rows(in_loop=False).enter(RUN, "a", place=0))
    assert party.status()[:2] == ("running", "a")


@through("postgres asyncpg", "mariadb", "sqlite", "sqlite async")
def test_an_asynchronous_worker_finishes_an_order(database, variant, party, raftcoord_cluster):
    party.execute(f"delete from {database.table('runs')}")
    engine = database.engine(variant)
    saga = checkout(sql.Database(engine))
    sql.saga(party.connection, saga, key="42")
    party.do("signal")
    with raftcoord_cluster.client() as client:
        sql.recover(client, party.connection, wait=0)

    async def work():
        async with raftcoord_cluster.async_client() as client:
            await saga.work(client, once=True)
        if is_async(variant):
            await engine.dispose()

    asyncio.run(work())
    assert party.status() == ("committed", "paid", None, {"paid": "payment 1"}, True)


def test_keys_are_compared_as_bytes(database, party):
    room = 256 - len("steps/checkout/")
    keys = ["a", "A", "a ", "é", "e", "e\u0301", "\\xe9", "1", "01", "%s", "'", str(uuid.uuid4())]
    keys += ["ж" * (room // 2), "ж" * (room // 2 - 1) + "з", "😀" * (room // 4), "\\" * room]
    db = party.connection
    for key in keys:
        sql.saga(db, SAGA, key=key)
        sql.signal(db, SAGA, key, "paid", {key: key})
    db.commit()
    assert [sql.status(db, SAGA, key).results["paid"] for key in keys] == [{k: k} for k in keys]
    stored = database.do(f"select id from {database.table('runs')}")
    found = {table.key_of(key if isinstance(key, str) else key.decode()) for (key,) in stored}
    assert found == {KEY, *(f"steps/checkout/{key}" for key in keys)}


def test_the_largest_values_are_kept(party):
    value, reason = "é" * 8_000, "\0" * 16_000
    results = {str(step): value for step in range(60)}
    sql.signal(party.connection, SAGA, "42", "paid", value)
    sql.cancel(party.connection, SAGA, "42", reason)
    party.connection.commit()
    complete(party.rows.record_end(RUN._replace(results=results)))
    found = sql.status(party.connection, SAGA, "42")
    assert (found.reason, found.results) == (reason, results | {"paid": value})


def test_repeats_are_compared_as_json(memory):
    order = uuid.uuid4()
    with pytest.warns(UserWarning, match="arrives as str"):
        sql.saga(memory, SAGA, key="1", meta={"price": Decimal("9.90"), "id": order})
    sql.saga(memory, SAGA, key="1", meta={"id": str(order), "price": "9.90"})
    with pytest.raises(TransactionExists):
        sql.saga(memory, SAGA, key="1", meta={"id": str(order), "price": "9.9"})
    with pytest.warns(UserWarning, match="arrives as str"):
        sql.signal(memory, SAGA, "1", "paid", {"ok": 1, "sum": Decimal("9.90")})
    sql.signal(memory, SAGA, "1", "paid", {"sum": "9.90", "ok": 1})
    with pytest.raises(VoteConflict):
        sql.signal(memory, SAGA, "1", "paid", {"sum": "9.90", "ok": True})
    assert execute(memory, "select kind from raftcoord_outbox") == [("run",)]


def test_none_is_a_signal(memory):
    party = Party(memory)
    party.do("begin")
    sql.signal(memory, SAGA, "42", "paid", None)
    memory.commit()
    assert party.do("enter paid") == ({"paid": None}, None, False)


@pytest.mark.parametrize(
    ("field", "call"),
    [
        ("key", lambda db: sql.saga(db, SAGA)),
        ("key", lambda db: sql.saga(db, SAGA, key=KEY)),
        ("key", lambda db: sql.saga(db, SAGA, key=uuid.uuid4())),
        ("key", lambda db: sql.cancel(db, SAGA, 42)),
        ("saga", lambda db: sql.status(db, "checkout", "42")),
        ("name", lambda db: sql.signal(db, SAGA, "42", "payed", 1)),
        ("value", lambda db: sql.signal(db, SAGA, "42", "paid", b"1")),
        ("value", lambda db: sql.signal(db, SAGA, "42", "paid", "x" * 17_000)),
        ("reason", lambda db: sql.cancel(db, SAGA, "42", None)),
        ("reason", lambda db: sql.cancel(db, SAGA, "42", "x" * 17_000)),
        ("wait", lambda db: sql.status(db, SAGA, "42", wait=-1)),
    ],
)
def test_an_invalid_argument_does_not_reach_the_database(memory, field, call):
    with pytest.raises(Malformed) as caught:
        call(memory)
    assert (caught.value.fields["field"], memory.in_transaction) == (field, False)


def test_a_saga_without_db_has_no_rows(memory):
    with pytest.raises(Misused, match="pass db="):
        sql.cancel(memory, Saga("checkout"), "42")


def test_a_plain_function_that_opens_an_asynchronous_connection_is_explained(raftcoord_client):
    db = sql.Database(lambda: asyncio.sleep(0))
    for use in (
        lambda: complete(db._run_rows(in_loop=False).record_end(RUN)),
        lambda: db.connect_relay().__enter__(),
        lambda: db._recover(raftcoord_client),
    ):
        with pytest.raises(Malformed, match=r"function of sql\.Database with `async def`"):
            use()


def test_a_missing_table_is_explained(database, party):
    database.do(f"drop table {database.table('runs')}")
    for call in (party.status, lambda: party.do("cancel"), lambda: party.do("enter charge")):
        with pytest.raises(Misused, match=r"lacks the table raftcoord.runs: call .*setup\("):
            call()
    if database.kind in MYSQL:
        with pytest.raises(Misused, match="lacks the table raftcoord_runs"):
            party.do("begin")
        execute(party.connection, "insert into effects values ('earlier')")
        sql.setup(party.connection)  # it succeeded in a transaction before there was such a table
        party.connection.rollback()
        assert effects(database) == []
        sql.setup(party.connection)
    assert (party.do("begin"), party.status()[0]) == ("ok", "queued")


@on("postgres", *MYSQL)
@pytest.mark.parametrize("has_table", [False, True])
def test_a_role_with_the_grants_of_the_other_tables_keeps_working(database, party, has_table):
    user, runs = f"app_{database.name}", database.table("runs")
    if database.kind == "postgres":
        database.do(f"create role {user} login")
        account, names = user, ("steps", "fences", "outbox", "queue")
    else:
        account = f"{user}@localhost"
        database.do(f"create user {account}")
        names = "steps", "fences", "outbox", "order_names", "branches", "database"
    grant = f"grant select, insert, update, delete on {{}} to {account}"
    database.do(*(grant.format(database.table(name)) for name in names))
    if not has_table:
        database.do(f"drop table {runs}")
    app = Party(database.connect(user=user))
    sql.setup(app.connection)
    plain = Saga("plain")
    plain.step(print)
    sql.saga(app.connection, plain, key="1")
    app.connection.commit()
    with pytest.raises(Misused, match=r"(?i)setup.*grant"):
        app.do("begin")
    sql.setup(party.connection)
    database.do(grant.format(runs))
    assert (app.do("begin"), app.do("cancel"), app.do("end")) == ("ok", "ok", "ok")


@through("postgres", "postgres psycopg2")
def test_a_workers_commit_is_durable_and_limited(database, variant, party):
    database.do(
        "create function note() returns trigger language plpgsql as $$ begin insert into effects"
        " values (current_setting('synchronous_commit') || ' ' ||"
        " current_setting('idle_in_transaction_session_timeout')); return null; end $$",
        "create constraint trigger note after update on raftcoord.runs initially deferred"
        " for each row execute function note()",
    )
    worker = Party(database.connect(variant, options="-c synchronous_commit=off"))
    worker.do("enter charge")
    worker.do("enter charge")
    assert effects(database) == ["on 30s"] * 2
