"""`sql.Database` takes its connections from each kind of source, and returns them."""

import asyncio
import socket
import threading
from contextlib import AsyncExitStack, closing
from functools import partial
from importlib import import_module

import pytest
from sqlalchemy.ext.asyncio import (
    create_async_engine,
)
from sqlalchemy.orm import scoped_session, sessionmaker

from raftcoord.client import Malformed, Misused, Saga, StepRefused
from raftcoord.contrib import sql
from raftcoord.shared.coroutines import complete
from tests.cluster.harness import wait_for
from tests.contrib.sql.databases import is_async, on
from tests.contrib.sql.pools import serve
from tests.contrib.sql.programs import Program, effects, finish
from tests.contrib.sql.sources import (
    connect,
    count_connections,
    count_sessions,
    django,
    each_source,
    sessions,
)

pytestmark = pytest.mark.usefixtures("tables")


def order_saga(db, variant, connections):
    """Return a saga whose functions record their names, and fail or refuse as its data says."""

    def function(name):
        async def work(message, connection):
            connections.append(connection)  # the garbage collector must not hide a leak
            program = Program(connection, variant)
            await program.work(f"{message.key[-1]} {name}")
            if name == message.meta.get("fails") and (message.key, name) not in failed:
                failed.add((message.key, name))
                await program.execute("select no_such_column from effects")
            if name == message.meta.get("refuses"):
                raise StepRefused(name)

        return work if is_async(variant) else lambda *given: complete(work(*given))

    failed = set()
    saga = Saga("order")
    for name in "reserve", "bill":
        saga.step(function(name), name=name, db=db).undo(function(f"undo {name}"))
    saga.on_commit(function("ship"), name="ship", db=db)
    saga.on_abort(function("cancel"), name="cancel", db=db)
    return saga


@each_source
def test_source_serves_each_function_and_the_relay(
    database, make, variant, relays, raftcoord_cluster, raftcoord_client
):
    def relay(db, saga, loop=None):
        with closing(database.connect()) as application:
            key = sql.saga(application, saga, meta={}, key="3")
            application.commit()
        assert saga.get(raftcoord_client, key) is None
        db.check_relay()
        with db.connect_relay(loop) as connection:
            connections.append(connection)
            assert [each.outcome for each in sql.recover(raftcoord_client, connection)] == ["sent"]
        assert saga.get(raftcoord_client, key).decision is None

    async def main(client):
        async with AsyncExitStack() as exits:
            source = await make(database, variant, exits)
            db = sql.Database(source.value)
            saga = order_saga(db, variant, connections)
            await finish(saga.start(client, {"fails": "reserve"}, key="1"))
            await finish(saga.start(client, {"refuses": "bill", "fails": "cancel"}, key="2"))
            for _ in range(2):
                await finish(saga.work(client, once=True, concurrency=1))
            assert count_sessions(source.value) == 0
            if not relays:
                for call in db.check_relay, db.connect_relay:
                    with pytest.raises(Misused, match="cannot be relayed"):
                        call()
                return
            if source.occupy is not None and is_async(variant):
                await exits.enter_async_context(source.occupy())
            elif source.occupy is not None:
                exits.enter_context(source.occupy())
            if is_async(variant):
                await asyncio.to_thread(relay, db, saga, asyncio.get_running_loop())
            else:
                relay(db, saga)

    connections = []
    serve(raftcoord_cluster, variant, main)
    shipped = ["1 bill", "1 reserve", "1 ship"]
    assert effects(database) == [*shipped, "2 cancel", "2 reserve", "2 undo reserve"]
    wait_for(lambda: not count_connections(database), "the connections to close", 20)


@pytest.mark.parametrize("make", [django, sessions, connect])
def test_plain_function_runs_in_a_thread_under_an_async_client(database, make, raftcoord_cluster):
    def is_in_loop(message, db):
        return asyncio._get_running_loop() is not None

    async def main(client):
        saga.step(is_in_loop, db=db).undo(lambda message, db: None)
        run = await saga.start(client, {}, key="1")
        await saga.work(client, once=True)
        assert (await run.wait(0), run.results) == ("commit", {"is_in_loop": False})

    exits = AsyncExitStack()
    db = sql.Database(complete(make(database, "", exits)).value)
    saga = order_saga(db, "", connections := [])
    serve(raftcoord_cluster, "async", main)
    complete(exits.aclose())
    assert effects(database) == ["1 bill", "1 reserve", "1 ship"]
    wait_for(lambda: connections and not count_connections(database), "them to close", 20)


def test_function_may_omit_djangos_connection(database, raftcoord_client):
    alias = database.connect("django").alias
    db, saga = sql.Database(alias), Saga("order")

    def work(message):
        connection = import_module("django.db").connections[alias]
        complete(Program(connection, "").work(f"{message.participant} {message.decision}"))
        if message.participant == "bill":
            raise StepRefused

    for name in "reserve", "bill":
        saga.step(partial(work), name=name, db=db).undo(work)
    saga.on_abort(work, db=db)
    assert saga.run(raftcoord_client, wait=0).finished
    assert effects(database) == ["(on_abort) work abort", "reserve None", "reserve abort"]


@on("postgres")
def test_relay_names_what_django_lacks(database):
    wrapper = database.connect("django")
    with pytest.raises(Misused, match=f"'missing'.*{wrapper.alias}"):
        sql.Database("missing").check_relay()


@on("sqlite")
def test_relay_names_what_sqlalchemy_lacks(database):
    unbound = sessionmaker()
    db = sql.Database(unbound)
    with pytest.raises(Misused, match="not bound"):
        db.check_relay()
    unbound.configure(bind=database.engine())
    db.check_relay()
    with pytest.raises(Misused, match="no database"):
        sql.Database(create_async_engine("sqlite+aiosqlite://")).check_relay()
    for password in "hunter2", "a@b/hunter2":
        postgres = sql.Database(create_async_engine(f"postgresql+asyncpg://a:{password}@db/shop"))
        assert "hunter2" not in f"{postgres} {postgres!r}"


@on("sqlite")
def test_work_on_a_scoped_session_itself_belongs_to_the_step(database, raftcoord_client):
    database.do("create table notes (text)")
    session = scoped_session(sessionmaker(database.engine()))
    saga = Saga("order")

    @saga.step(db=sql.Database(session))
    def note(message, db):
        session.execute(import_module("sqlalchemy").text("insert into notes values ('a')"))

    note.undo(lambda message, db: None)
    saga.run(raftcoord_client, wait=0)
    assert database.do("select text from notes") == [("a",)]


@on("sqlite")
@pytest.mark.parametrize("result", [object(), b"bolt", {7: 1}], ids=["object", "bytes", "int key"])
def test_result_that_is_not_json_fails_its_step(database, raftcoord_client, result):
    saga = Saga("order")
    db = sql.Database(partial(database._connect, database.drivers[0], autocommit=False))
    saga.step(lambda message, db: result, name="a", db=db).undo(lambda message, db: None)
    run = saga.run(raftcoord_client, wait=0)
    assert (run.decision, "Return a row's id" in run.attempts["a"][-1]["text"]) == (None, True)


@on("sqlite")
def test_hook_that_forgets_an_await_fails(database, raftcoord_cluster):
    async def ship(message, db):
        return asyncio.sleep(0)

    async def main(client):
        run = await saga.run(client, wait=0)
        assert "returned a coroutine" in run.attempts["(on_commit) ship"][-1]["text"]

    saga = Saga("order")
    saga.step(lambda message: None, name="a")
    saga.on_commit(ship, db=sql.Database(database.async_open))
    serve(raftcoord_cluster, "async", main)


@on("sqlite")
def test_djangos_connection_fills_no_optional_parameter(database, raftcoord_client):
    saga, db = Saga("order"), sql.Database(database.connect("django").alias)
    saga.step(lambda message, pieces=1: pieces, name="a", db=db).undo(lambda message: None)
    assert saga.run(raftcoord_client, wait=0).results == {"a": 1}


@on("sqlite")
def test_step_with_a_database_is_reused_only_with_one(database, raftcoord_client):
    wrapper = database.connect("django")
    first, second, db = Saga("first"), Saga("second"), sql.Database(wrapper.alias)
    step = first.step(lambda message: wrapper.in_atomic_block, name="a", db=db)
    with pytest.raises(Malformed, match="outside its transaction"):
        second.step(step, name="a")
    with pytest.raises(Malformed, match="outside its transaction"):
        first.step(print).undo(step)
    second.step(step, name="a", db=db).undo(lambda message: None)
    assert second.run(raftcoord_client, wait=0).results == {"a": True}


@on("sqlite")
def test_generator_is_no_source(database):
    def get_db():
        yield database.connect()

    with pytest.raises(Malformed, match="get_db yields"):
        sql.Database(get_db)


@on("sqlite")
def test_hanging_calls_under_an_async_client_take_no_shared_threads(database, raftcoord_cluster):
    runs = 40  # the default executor has at most 32 threads
    together = threading.Barrier(runs, timeout=60)

    def connect():
        together.wait()
        raise ConnectionError

    async def main(client):
        for _ in range(runs):
            await saga.start(client)
        await saga.work(client, once=True, concurrency=runs)

    saga = Saga("order")
    saga.step(lambda *_: None, name="a", db=sql.Database(connect)).undo(lambda *_: None)
    serve(raftcoord_cluster, "async", main)
    assert not together.broken


@on("sqlite")
def test_relay_notices_a_dead_host(database):
    with socket.create_server(("127.0.0.1", 0)) as server:
        db = sql.Database(partial(socket.create_connection, server.getsockname()))
        with db.connect_relay() as connection:
            assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 30_000


@on("postgres")
def test_blocking_connection_for_a_coroutine_is_closed(database, raftcoord_cluster):
    async def step(message, db): ...

    async def main(client):
        await saga.run(client, wait=0)

    saga, opened = Saga("order"), database.connect()
    saga.step(step, db=sql.Database(lambda: opened)).undo(partial(step))
    serve(raftcoord_cluster, "async", main)
    assert opened.closed
