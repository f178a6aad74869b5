"""A SQLAlchemy hook that sets a tenant takes effect in every transaction of its session."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace
from sqlalchemy import NullPool, create_engine, event, text
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker

from raftcoord.contrib import postgres, sql
from tests.cluster.harness import wait_for
from tests.contrib.postgres.helpers import DO, STOCK, url
from tests.contrib.postgres.participants import apply, effects
from tests.contrib.postgres.services import Service

TENANT = text("select current_setting('app.tenant', true)")
DRIVERS = ["psycopg", "psycopg2", "psycopg_async", "asyncpg"]
HOOKS = ["after_begin", "begin"]


def set_tenant(connection):
    connection.exec_driver_sql("set local app.tenant = 'shop'")


def add_hook(hook, session, engine, function=set_tenant, **options):
    def after_begin(session, transaction, connection):
        if not transaction.nested:  # or the savepoint around the block would set the tenant too
            function(connection)

    if hook == "begin":
        event.listen(engine, hook, function, **options)
    else:
        event.listen(session, hook, after_begin, **options)


@asynccontextmanager
async def service(server, driver, hook, function=set_tenant, *, scoped=False, **options):
    """Yield a `Service` with an unused session that has the hook, and commit it afterwards."""
    driver, _, autocommit = driver.partition(" ")
    settings = {"poolclass": NullPool, "isolation_level": "AUTOCOMMIT" if autocommit else None}
    if is_async := "async" in driver:
        engine = create_async_engine(url(server, driver), **settings)
        sessions = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)
        add_hook(hook, sessions().sync_session, engine.sync_engine, function, **options)
    else:
        engine = create_engine(url(server, driver), **settings)
        sessions = scoped_session(sessionmaker(engine))
        add_hook(hook, sessions(), engine, function, **options)
    session = sessions if scoped else sessions()
    db = Service(session, lambda query: session.execute(text(query)), is_async=is_async)
    try:
        yield db
        await db.finish(session.commit())
    finally:
        await db.finish(session.close())


async def tenant(db):
    return await db.finish(db.connection.scalar(TENANT))


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("hook", HOOKS)
@pytest.mark.parametrize("scoped", [False, True])
def test_the_tenant_is_set_in_each_step_and_afterwards(server, driver, hook, scoped):
    async def main():
        seen = []
        async with service(server, driver, hook, scoped=scoped) as db:
            for message in (replace(DO, uid="refused"), DO, DO):
                async with db.step(message) as step:
                    seen.append(await tenant(db))
                    await db.work("do")
                    if message is not DO:
                        step.refuse()
            assert effects(server) == {STOCK: "do"}
            return [*seen, await tenant(db)]

    assert asyncio.run(main()) == ["shop"] * 4


@pytest.mark.parametrize("driver", [*DRIVERS, *(f"{name} autocommit" for name in DRIVERS)])
def test_a_hook_that_runs_once_is_not_lost(server, driver):
    async def main():
        async with service(server, driver, "after_begin", once=True) as db, db.step(DO):
            return await tenant(db)

    assert asyncio.run(main()) == "shop"


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("hook", HOOKS)
def test_the_hook_runs_again_after_a_serialization_failure(server, db, driver, hook):
    calls = []

    def serializable(connection):
        calls.append(connection)
        connection.exec_driver_sql("set transaction isolation level serializable")
        set_tenant(connection)

    async def duplicate():
        async with service(server, driver, hook, serializable) as other, other.step(DO) as step:
            return step.do, await tenant(other)

    async def main():
        def start_duplicate():
            started.append(
                asyncio.get_running_loop().run_in_executor(None, asyncio.run, duplicate())
            )
            query = "select count(*) from pg_locks where not granted"
            wait_for(lambda: server.do(query) == [(1,)], "the duplicate waits")
            calls.clear()

        started = []
        apply(db, DO, start_duplicate)
        return await started[0]

    server.do(postgres.SETUP)
    assert (asyncio.run(main()), len(calls)) == ((False, "shop"), 1)


@pytest.mark.parametrize("hook", HOOKS)
def test_two_phase_commit_and_recovery(preparing, raftcoord_client, hook):
    client = raftcoord_client
    preparing.do("drop table if exists tenants; create table tenants (name text)")
    insert = text("insert into tenants select current_setting('app.tenant', true)")
    engine = create_engine(url(preparing, "psycopg"), poolclass=NullPool)
    sessions = sessionmaker(engine)
    add_hook(hook, sessions, engine)
    with sessions.begin() as session:
        with sql.transaction(client, {"db": session}):
            session.execute(insert)
        session.execute(insert)
    with client.transaction(["db"], decide="auto") as begun, sessions.begin() as session:
        with sql.branch(client, begun.id, "db", session):
            session.execute(insert)
    with sessions.begin() as session:
        assert sql.recover(client, session) == []
        session.execute(insert)
    assert preparing.do("table tenants") == [("shop",)] * 4
