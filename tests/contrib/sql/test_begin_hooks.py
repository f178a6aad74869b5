"""SQLAlchemy's begin hooks run once in each transaction, and the library undoes no other SQL."""

import pytest
from msgspec.structs import replace
from sqlalchemy import event
from sqlalchemy.orm import Session, sessionmaker

from raftcoord.client import GuardFailed, Misused
from raftcoord.contrib import sql
from tests.contrib.sql.databases import execute, on
from tests.contrib.sql.programs import DO, MYSQL, UNDO, apply, count_rows, effects, insert, run

pytestmark = pytest.mark.usefixtures("tables")
each_hook = pytest.mark.parametrize("hook", ["after_begin", "begin"])


def hooked_session(database, hook, statement):
    def after_begin(session, transaction, connection):
        if not transaction.nested:
            connection.exec_driver_sql(statement)

    session = database.connect("session")
    if hook == "begin":
        event.listen(session.bind, hook, lambda connection: connection.exec_driver_sql(statement))
    else:
        event.listen(session, hook, after_begin)
    return session


@each_hook
def test_a_hook_runs_once_in_each_step(database, hook):
    session = hooked_session(database, hook, insert("hook"))
    for uid in "ab":
        apply(session, replace(DO, uid=uid))
    assert effects(database) == ["do", "do", "hook", "hook"]


@each_hook
def test_setup_commits_on_an_unused_session_with_a_hook(database, hook):
    database.do(f"drop table if exists {database.table('fences')}")
    with hooked_session(database, hook, insert("hook")) as session:
        sql.setup(session)
    assert (count_rows(database, "fences"), effects(database)) == (0, [])


@each_hook
@pytest.mark.parametrize("savepoint", [False, True])
def test_a_session_with_earlier_work_is_rejected_and_keeps_it(database, savepoint, hook):
    session = hooked_session(database, hook, "select * from effects")
    execute(session, insert("earlier"))
    if savepoint:
        session.begin_nested()
    with pytest.raises(Misused, match="has a transaction already"):
        apply(session)
    session.commit()
    assert effects(database) == ["earlier"]


@pytest.mark.parametrize("source", ["checkout hook", "bound connection"])
def test_other_sql_is_not_undone_with_the_hook_of_an_engine(database, source):
    def work(connection, *_):
        connection.cursor().execute(insert("earlier"))

    engine = hooked_session(database, "begin", "select * from effects").bind
    with engine.connect() as connection:
        if source == "checkout hook":
            event.listen(engine, "checkout", work)
        else:
            work(connection.connection)
        with Session(engine if source == "checkout hook" else connection) as session:
            with pytest.raises(Misused, match="has a transaction"):
                apply(session)
            session.commit()
    assert effects(database) == ["earlier"]


@on("sqlite")
@pytest.mark.parametrize("variant", ["session", "connection", "async session"])
@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
def test_sqlalchemys_recipe_for_sqlite_transactions(database, variant, begin):
    """The recipe turns off Python's own BEGIN, and sends one in a hook."""

    async def work(db):
        engine = getattr(db.connection, "bind", None) or db.connection.engine
        engine = getattr(engine, "sync_engine", engine)
        event.listen(engine, "begin", lambda connection: connection.exec_driver_sql(begin))
        await db.call("setup")
        for message in (replace(DO, uid="refused"), DO, DO):
            async with db.step(message) as step:
                await db.work("do")
                if message is not DO:
                    step.refuse()
        async with db.transaction():
            await db.call("fence", name="stock", token=2)
            await db.work("fenced")
            assert effects(database) == ["do"]
        with pytest.raises(GuardFailed):
            async with db.transaction():
                await db.work("stale")
                await db.call("fence", name="stock", token=1)

    run(database, variant, work, isolation_level=None)
    assert effects(database) == ["do", "fenced"]


@pytest.fixture
def tenants(database, new_database):
    """Provide two databases, and a function that opens a session in one. All share a connection."""
    other = new_database(database.kind)
    other.do("create table effects (action varchar(100))")
    sessions = sessionmaker(database.engine())

    @event.listens_for(sessions, "after_begin")
    def use(session, transaction, connection):
        if not transaction.nested:
            connection.exec_driver_sql(f"use {session.info['tenant']}")

    return (other, database), lambda tenant: sessions(info={"tenant": tenant.name})


@on(*MYSQL)
def test_a_step_is_recorded_in_the_database_that_a_hook_selects(tenants):
    databases, session_in = tenants
    for message, expected in ((DO, ["do"]), (DO, ["do"]), (UNDO, ["do", "undo"])):
        for tenant in databases:
            with session_in(tenant) as session:
                apply(session, message)
            assert effects(tenant) == expected


@on(*MYSQL)
def test_a_part_works_in_the_database_that_a_hook_selects(tenants, raftcoord_client):
    databases, session_in = tenants
    for tenant in databases:
        with session_in(tenant) as session:
            with sql.transaction(raftcoord_client, {"east": session}) as begun:
                execute(session, insert("part"))
            execute(session, insert("later"))
            session.commit()
        assert effects(tenant) == ["later", "part"]
        assert raftcoord_client.transaction_state(begun.id)["state"] == "finished"
