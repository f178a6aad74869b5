"""The round trips of a step, and what must hold although its statements share them."""

import copy
from contextlib import closing, suppress

import pytest
from msgspec.structs import replace
from sqlalchemy import event

from raftcoord.contrib import sql
from raftcoord.errors import GuardFailed
from tests.contrib.harness.servers import Bouncer
from tests.contrib.sql.cutting import Cutter
from tests.contrib.sql.databases import execute, on, through
from tests.contrib.sql.programs import DO, UNDO, apply, effects, insert, run

pytestmark = pytest.mark.usefixtures("tables")
DRIVERS = "psycopg", "psycopg_async", "psycopg2", "asyncpg"
TIMED = replace(DO, expires_in=60)


async def request(db, message):
    async with db.step(message) as step:
        if step.undo:
            await db.work("undo")
        if step.do:
            await db.work("do")
            step.result = message.participant
    return step


@on("postgres")
@pytest.mark.parametrize("variant", [*DRIVERS, *(f"{each} session" for each in DRIVERS[:3])])
def test_round_trips_of_a_step(database, variant):
    is_psycopg = variant.split()[0] in ("psycopg", "psycopg_async")

    async def trips(db, uid, result):
        before = proxy.writes
        async with db.step(replace(TIMED, uid=uid)) as step:
            await db.work("do")
            step.result = result
        return proxy.writes - before

    async def main(db):
        await trips(db, "creates the table", None)
        assert await trips(db, "a", None) == 5  # with BEGIN, the work and COMMIT
        assert await trips(db, "b", "a result") == (6 if is_psycopg else 7)

    with closing(Cutter(database)) as proxy:
        run(proxy.database, variant, main)


@on("postgres")
@pytest.mark.parametrize("variant", ["psycopg", "asyncpg", "psycopg session", "django"])
def test_result_of_a_failed_record_stays_out_of_the_servers_log(database, variant):
    secret = f"voucher of {database.name}"
    with database.connect() as db:
        sql.setup(db)
    database.do(
        "create function reject() returns trigger language plpgsql"
        " as $$begin raise 'rejected'; end$$",
        "create trigger rejects before update on raftcoord.steps"
        " for each row execute function reject()",
    )

    async def main(db):
        async with db.step(DO) as step:
            step.result = secret

    with pytest.raises(Exception, match="rejected"):
        run(database, variant, main)
    log = (database.server.folder / "log").read_text()
    assert "insert into raftcoord.steps" in log
    assert secret not in log


@on("postgres")
@pytest.mark.parametrize("driver", DRIVERS)
def test_violated_deferred_constraint_does_not_log_the_result(database, driver):
    secret = f"voucher of {database.name}"
    database.do("create table seats (number int unique deferrable initially deferred)")

    async def main(db):
        async with db.step(DO) as step:
            await db.execute("insert into seats values (1), (1)")
            step.result = secret

    with pytest.raises(Exception, match="duplicate key"):
        run(database, driver, main)
    assert secret not in (database.server.folder / "log").read_text()


@on("postgres")
@pytest.mark.parametrize(("refuses", "end"), [(False, "release"), (True, "rollback")])
def test_listeners_see_the_savepoint_of_a_step(database, refuses, end):
    session = database.connect("session")
    seen = []
    for name in "savepoint", "rollback_savepoint", "release_savepoint":
        event.listen(session.bind, name, lambda *_, name=name: seen.append(name))
    with sql.step(session, DO) as step:
        execute(session, insert("do"))
        if refuses:
            step.refuse("sold out")
    assert seen == ["savepoint", f"{end}_savepoint"]


@through("postgres session", "postgres psycopg2 session", "sqlite session")
def test_step_fails_although_its_session_has_caught_a_stale_fence(database, variant):
    session = database.connect(variant)
    sql.fence(session, name="stock", token=2)
    session.commit()
    with pytest.raises(Exception, match=r"aborted|was ended"), sql.step(session, DO):
        execute(session, insert("stale"))
        with suppress(GuardFailed):
            sql.fence(session, name="stock", token=1)
    session.commit()
    assert (apply(session).status, effects(database)) == (200, ["do"])


@on("postgres")
def test_session_sends_only_the_savepoints_of_its_user(database):
    session = database.connect("session")
    statements = []
    event.listen(session.bind, "before_cursor_execute", lambda *given: statements.append(given[2]))
    with sql.step(session, DO):
        execute(session, insert("kept"))
        with suppress(KeyError), session.begin_nested():
            execute(session, insert("undone"))
            raise KeyError
    assert [each.split()[0] for each in statements] == ["insert", "SAVEPOINT", "insert", "ROLLBACK"]
    assert effects(database) == ["kept"]


@on("sqlite")
def test_connection_without_begin_hooks_gets_no_listener(database):
    session = database.connect("session")
    apply(session)
    assert not session.connection().dispatch.before_cursor_execute


@through(*(f"postgres {each}" for each in DRIVERS), "postgres django")
def test_refusal_fails_if_the_work_cannot_be_rolled_back(database, variant):
    async def main(db):
        async with db.step() as step:
            await db.work("committed")
            await db.execute("commit")
            step.refuse()

    with pytest.raises(Exception, match=r"(?i)transaction|savepoint"):
        run(database, variant, main)
    assert database.do("select state, unfinished from raftcoord.steps") == [("new", 1)]


@on("postgres")
@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("conforming", ["on", "off"])
def test_names_and_results_are_stored_as_in_bound_values(database, driver, conforming):
    names = ["it's \\' %s %d $1 {} ;", "it's \\' ü 🙂\n"]

    async def main(db):
        for name in names:
            message = replace(TIMED, uid=name, participant=name, cluster=name)
            await request(db, message)
            assert (await request(db, replace(message, decision="abort"))).result == name

    database.do(f"alter database {database.name} set standard_conforming_strings = {conforming}")
    run(database, driver, main)
    stored = database.do("select id, participant, cluster from raftcoord.steps order by at")
    assert stored == [(name, name, name) for name in names]


@on("postgres")
@pytest.mark.parametrize(
    ("server", "client", "name"),
    [
        ("SQL_ASCII", "SQL_ASCII", "ä"),
        ("SQL_ASCII", "LATIN1", "ä"),
        ("LATIN1", "UTF8", "ä"),
        ("UTF8", "LATIN1", "ä"),
        ("UTF8", "SJIS", "表¥'"),
    ],
)
def test_step_finds_a_row_that_was_stored_with_bound_values(database, server, client, name):
    """Released versions store their rows that way, and a missed row would repeat the work."""
    other = f"{database.name}_encoded"
    database.do(f"create database {other} encoding '{server}' template template0 locale 'C'")
    with database.server.connect(dbname=other, client_encoding=client, autocommit=True) as db:
        sql.setup(db)
        db.execute(
            "insert into raftcoord.steps (id, participant, cluster, transaction, state, unfinished)"
            " values (%s, %s, 'test', 1, 'done', 0)",
            [name, name],
        )
        with sql.step(db, replace(DO, uid=name, participant=name)) as step:
            assert not step.do
    database.do(f"drop database {other} with (force)")


@on("postgres")
@pytest.mark.parametrize("driver", DRIVERS)
def test_steps_behind_pgbouncer(database, driver):
    async def main(db):
        for message in [TIMED, UNDO] * 8:
            await request(db, message)

    # Each transaction gets a server connection without the settings and statements of the last.
    resets = "server_reset_query_always = 1", "listen_port = 5432", "[databases]"
    target = f"{database.name} = host={database.server.folder}"
    with closing(Bouncer(database.server, *resets, target)) as bouncer:
        pooled = copy.copy(database)
        pooled.server = copy.copy(database.server)
        pooled.server.folder = bouncer.folder
        run(pooled, driver, main)
    assert effects(database) == ["do", "undo"]
