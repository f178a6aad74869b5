"""The rules for a function with `db=`, and the programs that are rejected."""

import asyncio
from functools import partial

import pytest

from raftcoord.client import Malformed, Message, Misused, Saga, StepRefused
from raftcoord.contrib import sql
from tests.contrib.sql.databases import execute, on, through
from tests.contrib.sql.pools import serve
from tests.contrib.sql.programs import effects, insert


@pytest.fixture
def shop(database, tables):
    return sql.Database(database.connect)


def record(message, db):
    execute(db, insert(f"{message.participant} {message.decision}"))


def nothing(message, db):
    pass


async def async_nothing(message, db):
    pass


def refuse(message):
    raise StepRefused


@on("sqlite")
def test_idempotency_key_raises_in_a_step_and_its_undo_but_not_in_a_hook(shop, raftcoord_client):
    def ask(message, db):
        try:
            seen.append(len(message.idempotency_key))
        except Misused as error:
            seen.append("without db=" in str(error))

    saga, seen = Saga("order"), []
    saga.step(ask, db=shop).undo(partial(ask))
    saga.step(refuse)
    saga.on_abort(ask, db=shop)
    saga.run(raftcoord_client, wait=0)
    assert seen == [True, True, 36]


@on("sqlite")
def test_undo_gets_a_result_that_is_too_large_for_the_cluster(shop, raftcoord_client):
    saga, seen = Saga("order"), []
    reserve = saga.step(lambda message, db: "x" * 20_000, name="reserve", db=shop)
    reserve.undo(lambda message, db: seen.append(message) or object())  # the result is ignored
    saga.step(refuse)
    run = saga.run(raftcoord_client, wait=0)
    assert (run.finished, run.dropped_results) == (True, ["reserve"])
    (message,) = seen
    assert (len(message.results["reserve"]), message.dropped_results) == (20_000, [])
    assert (message.step_outcome, message.refused_by) == ("done", "refuse")


@on("sqlite")
@pytest.mark.parametrize("cause", ["no address", LookupError("no address")], ids=["json", "other"])
def test_refusing_hook_is_rolled_back_and_retried(database, shop, raftcoord_client, cause):
    saga = Saga("order")
    saga.step(record, db=shop).undo(nothing)

    @saga.on_commit(db=shop)
    def ship(message, db):
        record(message, db)
        if not saga.get(raftcoord_client, message.key).attempts[message.participant]:
            raise StepRefused(cause)

    run = saga.run(raftcoord_client, wait=0)
    assert (run.wait(0, until="finished"), effects(database)) == (None, ["record None"])
    (attempt,) = run.attempts["(on_commit) ship"]
    assert str(cause) in attempt["text"]
    saga.work(raftcoord_client, once=True)
    assert sorted(effects(database)) == ["(on_commit) ship commit", "record None"]


@on("sqlite")
def test_hook_whose_refusal_an_older_worker_has_stored_is_over(database, shop, raftcoord_client):
    def ship(message, db):
        raise OSError

    saga = Saga("order")
    saga.step(lambda message: None, name="pay")
    saga.on_commit(ship, db=shop)
    run = saga.start(raftcoord_client)
    uid = raftcoord_client.transaction_state(run.id)["uid"]
    stored = Message("test", run.id, "(on_commit) ship", ask="in_order", uid=uid)
    with sql.step(database.connect(), stored) as step:
        step.refuse("no address")
    saga.work(raftcoord_client, once=True)
    assert run.wait(0, until="finished") == "commit"


@on("sqlite")
def test_refusing_undo_is_retried(database, shop, raftcoord_client):
    def release(message, db):
        record(message, db)
        if refusals:
            raise refusals.pop()

    saga, refusals = Saga("order"), [StepRefused()]
    saga.step(record, db=shop).undo(release)
    saga.step(refuse)
    assert not saga.run(raftcoord_client, wait=0).finished
    saga.work(raftcoord_client, once=True)
    assert effects(database) == ["record None", "record abort"]


@on("sqlite")
def test_undo_fails_if_its_step_has_gained_db_during_the_run(database, shop, raftcoord_client):
    former = Saga("order")
    former.step(lambda message: None, name="reserve")
    former.step(lambda message: 1 / 0, name="charge")
    run = former.run(raftcoord_client, wait=0)
    run.rollback()
    saga = Saga("order")
    saga.step(record, name="reserve", db=shop).undo(nothing)
    saga.step(refuse, name="charge")
    for _ in range(2):
        saga.work(raftcoord_client, once=True)
    assert run.wait(0, until="finished") is None
    assert ["no record" in each["text"] for each in run.attempts["reserve"]] == [True, True]
    assert "retired=True" in run.attempts["reserve"][-1]["text"], "the remedy is cut off"


@through("sqlite", "sqlite session", "sqlite connection", "sqlite django", "postgres psycopg2")
def test_one_connection_is_rejected(database, variant):
    connection = database.connect(variant)
    with pytest.raises(Malformed, match="cannot share") as raised:
        sql.Database(connection)
    assert variant != "django" or f'"{connection.alias}"' in str(raised.value)


@through("postgres asyncpg", "postgres psycopg_async", "sqlite async", "sqlite async session")
def test_one_asynchronous_connection_is_rejected(database, variant):
    async def main():
        async with database.async_open(variant) as connection:
            with pytest.raises(Malformed, match="cannot share"):
                sql.Database(connection)

    asyncio.run(main())


@pytest.mark.parametrize(
    "source", ["postgresql://shop:hunter2@db/shop", "host=db password=hunter2", "", None, {}]
)
def test_url_and_other_values_are_rejected_without_showing_them(source):
    with pytest.raises(Malformed, match="Django alias") as raised:
        sql.Database(source)
    assert "hunter2" not in f"{raised.value} {raised.value.fields}"


def test_db_must_be_a_database():
    with pytest.raises(Malformed, match=r"sql\.Database"):
        Saga("order").step(nothing, db="default")


@on("sqlite")
def test_step_needs_another_function_as_its_undo(database, shop, raftcoord_client):
    saga = Saga("order")
    step = saga.step(nothing, db=shop)
    for begin in saga.run, saga.start, saga.work, lambda _: sql.saga(database.connect(), saga):
        with pytest.raises(Malformed, match="nothing has db= and no undo"):
            begin(raftcoord_client)
    for itself in step, nothing:
        with pytest.raises(Malformed, match="its own undo"):
            step.undo(itself)


@on("sqlite")
def test_function_must_suit_its_source(database, raftcoord_client):
    def generator(message, db):
        yield

    blocking, asynchronous = (sql.Database(database.engine(each)) for each in ("", "async"))
    for db, function, words in (
        (blocking, async_nothing, "async_nothing with `def`"),
        (sql.Database("default"), async_nothing, "async_nothing with `def`"),
        (asynchronous, nothing, "nothing with `async def`"),
        (blocking, refuse, "the message and the connection"),
        (sql.Database("default"), lambda: None, "must take the message"),
        (blocking, generator, "generator"),
    ):
        suitable = async_nothing if db is asynchronous else record
        saga = Saga("order")
        step = saga.step(suitable, name="first", db=db)
        for add in saga.step(db=db), saga.on_commit(db=db), saga.on_abort(db=db):
            with pytest.raises(Malformed, match=words):
                add(function)
        with pytest.raises(Malformed, match=words):
            step.undo(function)


@through("sqlite", "sqlite async")
def test_lambda_of_the_other_kind_fails_its_attempt(database, tables, variant, raftcoord_cluster):
    async def async_undo(message, db):
        pass

    async def main(client):
        attempt = (await saga.run(client, wait=0)).attempts["step"][-1]
        assert ("`async def`" if variant else "`def`") in attempt["text"]

    db = sql.Database(lambda: database._connect(database.driver(variant), autocommit=False))
    do, undo = (nothing, record) if variant else (async_nothing, async_undo)
    saga = Saga("order")
    saga.step(do, name="step", db=db).undo(undo)
    serve(raftcoord_cluster, "async", main)
