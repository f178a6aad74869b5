"""`sql.Database` takes its connections from each kind of source, and returns them."""

import asyncio
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, contextmanager
from functools import partial
from importlib import import_module
from typing import Any, NamedTuple

import pytest
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import (
    AsyncSession,
    async_scoped_session,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.orm import scoped_session, sessionmaker

from raftcoord.client import Malformed, Misused, Saga, StepRefused
from raftcoord.contrib import sql
from raftcoord.coroutines import complete
from tests.cluster.harness import wait_for
from tests.contrib import packages
from tests.contrib.sql.databases import KINDS, is_async, on
from tests.contrib.sql.pools import serve
from tests.contrib.sql.programs import Program, effects, finish

pytestmark = pytest.mark.usefixtures("tables")


class Source(NamedTuple):
    """An argument of `sql.Database`. A pool has one connection, so a leak stops the next call.

    Attributes:
        occupy: returns a context manager that takes that connection.
    """

    value: Any
    occupy: Callable[[], Any] | None = None


# Each of these functions takes a database, a variant, and a stack for its clean-up.


async def django(database, variant, exits):
    return Source(database.connect(f"django {variant}").alias)


async def django_pool(database, variant, exits):
    packages.load("psycopg_pool")
    wrapper = database.connect("django", pool={"min_size": 1, "max_size": 1, "timeout": 20})
    exits.callback(wrapper.close_pool)
    return Source(wrapper.alias, wrapper.pool.connection)


async def engine(database, variant, exits):
    create = create_async_engine if is_async(variant) else create_engine
    driver = database.driver(variant)
    options = {"ssl_disabled": True} if driver == "pymysql" else {}
    made = create(database.url(driver), pool_size=1, max_overflow=0, connect_args=options)
    exits.push_async_callback(lambda: finish(made.dispose()))
    return Source(made, made.connect)


async def sessions(database, variant, exits):
    bound = await engine(database, variant, exits)
    maker = async_sessionmaker if is_async(variant) else sessionmaker
    return bound._replace(value=maker(bound.value))


async def former_async_sessions(database, variant, exits):
    bound = await engine(database, variant, exits)
    return bound._replace(value=sessionmaker(bound.value, class_=AsyncSession))


async def scoped(database, variant, exits):
    maker = await sessions(database, variant, exits)
    if is_async(variant):
        return maker._replace(value=async_scoped_session(maker.value, asyncio.current_task))
    return maker._replace(value=scoped_session(maker.value))


async def unopened_pool(database, variant, exits):
    module = packages.load("psycopg_pool")
    kind = module.AsyncConnectionPool if is_async(variant) else module.ConnectionPool
    rows = {"row_factory": import_module("psycopg.rows").dict_row}
    pool = kind(database.url(), min_size=1, max_size=1, open=False, kwargs=rows)
    exits.push_async_callback(lambda: finish(pool.close()))
    return Source(pool, pool.connection)


async def pool(database, variant, exits):
    if variant == "asyncpg":
        made = import_module("asyncpg").create_pool(database.url(), min_size=1, max_size=1)
    elif database.kind == "postgres":
        source = await unopened_pool(database, variant, exits)
        await finish(source.value.open())
        return source
    else:
        arguments = database.server.arguments(database.name)
        if variant == "aiomysql":
            arguments["db"] = arguments.pop("database")
        made = packages.load(variant).create_pool(minsize=1, maxsize=1, **arguments)
    return Source(await exits.enter_async_context(made))


async def connect(database, variant, exits):
    """Return a plain function that calls the driver's `connect`."""
    driver = database.driver(variant)
    return Source(lambda: database._connect(driver, autocommit=False))


async def coroutine(database, variant, exits):
    call_driver = (await connect(database, variant, exits)).value

    async def open_connection():
        return await call_driver()

    return Source(open_connection)


async def engine_coroutine(database, variant, exits):
    made = (await engine(database, variant, exits)).value

    async def open_connection():
        return await made.connect()

    return Source(open_connection)


async def manager(database, variant, exits):
    @contextmanager
    def blocking():
        with closing(database.connect(variant)) as connection:
            yield connection

    @asynccontextmanager
    async def asynchronous():
        async with database.async_open(variant) as connection:
            yield connection

    return Source(asynchronous if is_async(variant) else blocking)


async def begin(database, variant, exits):
    """Return SQLAlchemy's context manager that commits at its end."""
    return Source((await sessions(database, variant, exits)).value.begin)


def cases(make, *variants, kinds=KINDS, relays=True):
    return [
        pytest.param(kind, make, variant, relays, id=f"{kind} {make.__name__} {variant}".strip())
        for kind in kinds
        for variant in variants
    ]


POSTGRES, MYSQL = ["postgres"], ["mysql", "mariadb"]
each_source = pytest.mark.parametrize(
    ("database", "make", "variant", "relays"),
    [
        *cases(django, ""),
        *cases(django_pool, "", kinds=POSTGRES),
        *(each for make in (engine, sessions, scoped) for each in cases(make, "", "async")),
        *cases(engine, "psycopg_async", kinds=POSTGRES),
        *cases(engine, "psycopg2", kinds=POSTGRES, relays=False),
        *cases(engine, "mysqldb", "mysqlconnector", "aiomysql", kinds=["mariadb"]),
        *cases(former_async_sessions, "async", kinds=POSTGRES),
        *cases(pool, "", "psycopg_async", kinds=POSTGRES),
        *cases(unopened_pool, "", "psycopg_async", kinds=POSTGRES),
        *cases(pool, "asyncpg", kinds=POSTGRES, relays=False),
        *cases(pool, "asyncmy", "aiomysql", kinds=MYSQL, relays=False),
        *(each for make in (connect, manager) for each in cases(make, "")),
        *cases(begin, "", kinds=POSTGRES),
        *(
            each
            for make in (connect, coroutine, manager)
            for each in cases(make, "async", relays=False)
        ),
        *cases(coroutine, "psycopg_async", kinds=POSTGRES, relays=False),
        *cases(coroutine, "aiomysql", kinds=["mariadb"], relays=False),
        *cases(engine_coroutine, "async", kinds=POSTGRES, relays=False),
        *cases(begin, "async", kinds=POSTGRES, relays=False),
    ],
    indirect=["database"],
)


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


def count_connections(database):
    """Return the number of other connections to the database."""
    if database.kind == "sqlite":
        return 0  # Python 3.13 warns of one that is not closed
    query = (
        "pg_stat_activity where backend_type = 'client backend' and datname"
        if database.kind == "postgres"
        else "information_schema.processlist where db"
    )
    return database.do(f"select count(*) from {query} = '{database.name}'")[0][0] - 1


@each_source
def test_source_serves_each_function_and_the_relay(
    database, make, variant, relays, raftcoord_cluster, raftcoord_client
):
    def relay(db, saga):
        with closing(database.connect()) as application:
            key = sql.saga(application, saga, meta={}, key="3")
            application.commit()
        assert saga.get(raftcoord_client, key) is None
        db.check_relay()
        with db.connect_relay() as connection:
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
            if not relays:
                for call in db.check_relay, db.connect_relay:
                    with pytest.raises(Misused, match="cannot be relayed"):
                        call()
                return
            if source.occupy is not None and is_async(variant):
                await exits.enter_async_context(source.occupy())
            elif source.occupy is not None:
                exits.enter_context(source.occupy())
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
def test_relay_names_what_django_lacks(database, monkeypatch):
    wrapper = database.connect("django")
    with pytest.raises(Misused, match=f"'missing'.*{wrapper.alias}"):
        sql.Database("missing").check_relay()
    monkeypatch.setattr(wrapper, "Database", import_module("psycopg2"))
    with pytest.raises(Misused, match="psycopg2"):
        sql.Database(wrapper.alias).check_relay()


@on("sqlite")
def test_relay_names_what_sqlalchemy_lacks(database, monkeypatch):
    unbound = sessionmaker()
    db = sql.Database(unbound)
    with pytest.raises(Misused, match="not bound"):
        db.check_relay()
    unbound.configure(bind=database.engine())
    db.check_relay()
    with pytest.raises(Misused, match="no database"):
        sql.Database(create_async_engine("sqlite+aiosqlite://")).check_relay()
    postgres = sql.Database(create_async_engine("postgresql+asyncpg://shop:hunter2@db/shop"))
    monkeypatch.setitem(sys.modules, "psycopg", None)
    with pytest.raises(Misused, match="package psycopg") as raised:
        postgres.check_relay()
    assert "hunter2" not in f"{raised.value} {postgres} {postgres!r}"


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
def test_result_that_is_not_json_fails_its_step(database, raftcoord_client):
    saga = Saga("order")
    db = sql.Database(partial(database._connect, database.drivers[0], autocommit=False))
    saga.step(lambda message, db: object(), name="a", db=db).undo(lambda message, db: None)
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
