"""The relay connects as the application does, and can do all its work on that connection."""

import asyncio
import subprocess
import sys
from contextlib import asynccontextmanager, closing, contextmanager, nullcontext
from functools import partial

import asyncpg
import psycopg
import pytest
from sqlalchemy import create_engine, event
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from raftcoord.client import Misused, Saga
from raftcoord.contrib import sql
from raftcoord.contrib.sql import recovery
from tests.contrib.harness import packages
from tests.contrib.harness.helpers import absent_standby
from tests.contrib.sql.databases import is_async, on, through
from tests.contrib.sql.receivers import outbox

__all__ = ["outbox"]
ON_POSTGRES = "postgres psycopg2", "postgres asyncpg", "postgres psycopg_async"
ON_SERVERS = *ON_POSTGRES, "mariadb aiomysql", "mysql asyncmy"
ORDER = Saga("order")
ORDER.step(print, name="first")


def engine_with_hook(database, variant, hook):
    """Return an engine whose URL names a missing database, which a hook corrects."""
    driver = database.driver(variant)
    create = create_async_engine if is_async(variant) else create_engine
    url = database.url(driver).replace(database.name, "absent")
    right = {"database" if driver == "asyncpg" else "dbname": database.name}
    if hook == "connect_args":
        return create(url, connect_args=right)
    if hook == "creator":
        connect = partial(database._connect, driver, autocommit=False)
        return create(url, **{"async_creator" if is_async(variant) else "creator": connect})
    engine = create(url)

    @event.listens_for(getattr(engine, "sync_engine", engine), "do_connect")
    def correct(dialect, record, arguments, options):
        options.update(right)

    return engine


def assert_relays(database, source, client):
    with closing(database.connect()) as application:
        sql.saga(application, ORDER, key="1")
        application.commit()
    with sql.Database(source).connect_relay() as connection:
        assert [part.outcome for part in sql.recover(client, connection)] == ["sent"]


@through("postgres psycopg", *ON_POSTGRES)
@pytest.mark.parametrize("hook", ["connect_args", "creator", "do_connect"])
def test_relay_uses_the_hooks_of_an_engine(database, variant, hook, raftcoord_client):
    engine, connected = engine_with_hook(database, variant, hook), []
    event.listen(getattr(engine, "sync_engine", engine), "connect", lambda *_: connected.append(1))
    assert_relays(database, engine, raftcoord_client)
    assert (connected, engine.pool.checkedin()) == ([1], 0)


@through("postgres psycopg", *ON_POSTGRES)
def test_relay_commits_the_statements_of_a_hook(database, variant, raftcoord_client):
    def set_name(connection, record):
        connection.cursor().execute("set application_name = 'hooked'")

    engine = engine_with_hook(database, variant, "connect_args")
    event.listen(getattr(engine, "sync_engine", engine), "connect", set_name)
    assert_relays(database, engine, raftcoord_client)
    with sql.Database(engine).connect_relay():
        assert database.do("select 1 from pg_stat_activity where application_name = 'hooked'")


@through("postgres psycopg", "postgres psycopg2")
@pytest.mark.parametrize("kind", ["connection", "session", "routed"])
def test_relay_connects_beside_the_engine_of_a_function(database, variant, kind, raftcoord_client):
    class Routed(Session):
        def get_bind(self, *arguments, **options):
            return engine

    def lend():
        return {
            "connection": engine.connect,
            "session": partial(Session, engine),
            "routed": Routed,
        }[kind]()

    engine = engine_with_hook(database, variant, "connect_args")
    assert_relays(database, lend, raftcoord_client)
    with sql.Database(lend).connect_relay():
        assert engine.pool.checkedout() == 0
    engine.dispose()


@on("postgres")
def test_relay_connects_beside_the_pool_of_a_function(database, raftcoord_client):
    with packages.load("psycopg_pool").ConnectionPool(database.url(), min_size=1) as pool:
        with sql.Database(partial(pool.connection)).connect_relay() as connection:
            with pool.connection() as lent:
                assert lent is not connection
            assert sql.recover(raftcoord_client, connection) == []


@on("postgres")
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_relay_keeps_a_lent_connection_unless_it_is_of_psycopg2(database, driver, raftcoord_client):
    connect = partial(database._connect, driver, autocommit=False)
    assert_relays(database, connect, raftcoord_client)
    with sql.Database(lambda: closing(connect())).connect_relay() as connection:
        assert sql.recover(raftcoord_client, connection) == []
    with closing(connect()) as shared:
        with pytest.raises(Misused, match="lends") if driver == "psycopg2" else nullcontext():
            with sql.Database(lambda: nullcontext(shared)).connect_relay() as connection:
                assert connection is shared


@on("postgres")
def test_relay_runs_the_setup_of_a_pool_of_asyncpg(database):
    async def setup(connection):
        prepared.append(await connection.fetchval("select pg_backend_pid()"))

    async def main():
        async def lend():
            return pool.acquire()

        def connect(loop):
            with sql.Database(lend).connect_relay(loop):
                pass

        async with asyncpg.create_pool(database.url(), min_size=0, setup=setup) as pool:
            await asyncio.to_thread(connect, asyncio.get_running_loop())

    prepared = []
    asyncio.run(main())
    assert len(set(prepared)) == 2


EXITING = """
import atexit
class Pool:
    closed = True
    def close(self, timeout): print("closed")
atexit.register(print, "flushed")
{wrap}
from raftcoord.contrib.sql.connecting import opened_pools
opened_pools.adopt(pool := Pool())
"""
WRAP = "atexit.register = lambda *given, register=atexit.register: register(*given)"


@pytest.mark.parametrize(("wrap", "order"), [("", "flushed closed"), (WRAP, "closed flushed")])
def test_an_opened_pool_is_closed_after_the_exit_functions_if_possible(wrap, order):
    output = subprocess.check_output([sys.executable, "-c", EXITING.format(wrap=wrap)], text=True)
    assert output.split() == order.split()


@through("postgres psycopg", "postgres psycopg_async")
def test_relay_uses_the_class_and_the_hooks_of_a_pool(database, variant, raftcoord_client):
    class WithToken(psycopg.AsyncConnection if is_async(variant) else psycopg.Connection):
        @classmethod
        def connect(cls, conninfo, **options):
            return super().connect(conninfo, **options, dbname=database.name)

    def configure(connection):
        names.append(connection.info.parameter_status("application_name"))

    async def configure_in_loop(connection):
        configure(connection)

    async def options():
        return {"application_name": "shop"}

    names, module = [], packages.load("psycopg_pool")
    url = database.url().replace(database.name, "absent")
    if is_async(variant):
        create = partial(module.AsyncConnectionPool, kwargs=options, configure=configure_in_loop)
    else:
        kwargs = {"application_name": "shop"}
        create = partial(module.ConnectionPool, kwargs=kwargs, configure=configure)
    pool = create(url, connection_class=WithToken, open=False)
    assert_relays(database, pool, raftcoord_client)
    assert (names, pool.closed) == (["shop"], True)


@on("postgres")
def test_relay_uses_the_class_of_djangos_pool(database, raftcoord_client):
    class Counted(psycopg.Connection):
        @classmethod
        def connect(cls, conninfo, **options):
            opened.append(super().connect(conninfo, **options))
            return opened[-1]

    packages.load("psycopg_pool")
    opened = []
    wrapper = database.connect("django", pool={"connection_class": Counted})
    assert_relays(database, wrapper.alias, raftcoord_client)
    assert ({each.closed for each in opened}, wrapper.pool.closed) == ({True}, True)
    wrapper.close_pool()


@on("sqlite")
def test_relay_does_not_keep_a_connection_that_the_steps_share(database):
    async def main():
        @asynccontextmanager
        async def lend():
            yield shared

        def connect(loop):
            with sql.Database(lend).connect_relay(loop):
                pass

        async with database.async_open() as shared:
            with pytest.raises(Misused, match="stays open"):
                await asyncio.to_thread(connect, asyncio.get_running_loop())
            with pytest.raises(Misused, match="would block"):
                connect(asyncio.get_running_loop())

    asyncio.run(main())


@contextmanager
def relay_connection(database, variant):
    with sql.Database(database.engine(variant)).connect_relay() as connection:
        yield connection


@through(*ON_SERVERS)
def test_parts_are_finished_through_each_driver(bank, database, variant):
    number, part = bank.decided()
    part.abandon()
    with relay_connection(database, variant) as connection:
        bank.recover = lambda: [each.outcome for each in sql.recover(bank.client, connection)]
        assert bank.recover_released() == ["committed"]
        begun = bank.leave_undecided(bank.east)
        begun.vote("other", vote="abort")
        assert bank.recover_released() == ["rolled back"]
    assert (bank.amount(), bank.state(number)) == (70, "finished")


@through(*ON_SERVERS, "sqlite aiosqlite")
def test_each_kind_of_row_is_relayed_through_each_driver(outbox, database, variant):
    outbox.add("plain", order=None)
    outbox.add("first", "second")
    for meta in {"n": 1}, {"n": 2}:  # the second row is rejected, because it reuses the key
        sql.saga(outbox.db, ORDER, key="1", meta=meta)
        outbox.db.commit()
    with relay_connection(database, variant) as connection:
        assert sql.backlog(connection)[:3] == (4, 1, 0)
        outcomes = [part.outcome for part in sql.recover(outbox.client, connection, wait=600)]
        assert sorted(outcomes) == ["rejected", *["sent"] * 4]
        assert len(recovery.rejections(connection)) == 1


@through(*ON_POSTGRES)
def test_no_row_is_relayed_without_the_standby(database, variant, raftcoord_client):
    with closing(database.connect()) as application:
        sql.saga(application, ORDER, key="1")
        application.commit()
    with relay_connection(database, variant) as connection:
        with absent_standby(database.server), pytest.raises(Exception, match="canceling wait"):
            sql.recover(raftcoord_client, connection)
    assert ORDER.get(raftcoord_client, "1") is None
