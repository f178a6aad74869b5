"""Faults around the commit, the hooks of the ORMs, and misuse of the block's object."""

import asyncio
from contextlib import closing, suppress
from functools import partial
from importlib import import_module

import pytest
from sqlalchemy import event
from sqlalchemy.orm import sessionmaker

from raftcoord.client import AlreadyHeld, Malformed, Misused
from raftcoord.contrib import sql
from tests.contrib.sql import sources
from tests.contrib.sql.cutting import Cutter
from tests.contrib.sql.databases import execute, on
from tests.contrib.sql.locks.shop import visit
from tests.contrib.sql.programs import Effect, Program, atomic, effects, insert
from tests.contrib.sql.sources import cases


@pytest.mark.parametrize(
    ("database", "make", "variant", "relays"),
    [
        *cases(sources.django, "", kinds=["postgres", "mariadb"]),
        *cases(sources.connect, "", kinds=["postgres", "mariadb"]),
        *cases(sources.scoped, "", kinds=["postgres", "mariadb"]),
        *cases(sources.sessions, "async", kinds=["postgres"]),
        *cases(sources.pool, "asyncpg", kinds=["postgres"]),
    ],
    indirect=["database"],
)
def test_only_a_lost_response_to_the_commit_hides_it(
    database, make, variant, relays, raftcoord_cluster
):
    async def sell(shop, action):
        async with shop.lock("bolt") as db:
            await Program(db, variant).work(action)

    async def work(shop):
        await sell(shop, "first")
        for cut in cutter.cuts():
            try:
                with cutter.cutting(*cut):
                    await sell(shop, str(cut))
            except Exception as error:  # noqa: BLE001  # each driver has its own
                failures[str(cut)] = "may have committed" in str(vars(error).get("__notes__"))
            else:
                successes.add(str(cut))
            with suppress(Exception):  # a pool may still have the lost connection
                await sell(shop, "next")
            await sell(shop, "next")

    successes, failures = set(), {}
    with closing(Cutter(database)) as cutter:
        visit(raftcoord_cluster, cutter.database, make, variant, work)
    committed = set(effects(database))
    assert successes <= committed
    (hidden,) = committed & failures.keys()
    assert hidden.endswith("True)"), "the server has executed the statement"
    assert failures[hidden], "the error has its note"


@on("sqlite")
@pytest.mark.parametrize("variant", ["", "async"])
def test_commit_counts_if_the_client_is_closed_after_it(database, variant, raftcoord_cluster):
    async def work(shop):
        def close(session):
            closed = shop.client.close()
            if variant:
                import_module("sqlalchemy.util").await_only(closed)
            closings.append(effects(database))

        async with shop.lock("bolt") as db:
            await Program(db, variant).work("sold")
            event.listen(getattr(db, "sync_session", db), "after_commit", close)

    closings = []
    visit(raftcoord_cluster, database, sources.sessions, variant, work)
    assert closings == [["sold"]]


@on("sqlite")
@pytest.mark.parametrize("variant", ["", "async"])
def test_listener_before_the_commit_is_part_of_the_transaction(
    database, variant, raftcoord_cluster
):
    def audit(session):
        added = [each.action for each in session.new]
        calls.append(added)
        if added == ["forbidden"]:
            raise PermissionError
        session.add(Effect(action="audited"))

    async def work(shop):
        async def add(action):
            async with shop.lock("bolt") as db:
                event.listen(getattr(db, "sync_session", db), "before_commit", audit)
                db.add(Effect(action=action))

        with pytest.raises(PermissionError):
            await add("forbidden")
        await add("sold")

    calls = []
    visit(raftcoord_cluster, database, sources.sessions, variant, work)
    assert (calls, effects(database)) == ([["forbidden"], ["sold"]], ["audited", "sold"])


@on("sqlite")
@pytest.mark.usefixtures("tables")
@pytest.mark.parametrize("begins", [False, True])
def test_listeners_of_a_function_s_session_run_once(database, raftcoord_client, begins):
    maker, calls = sessionmaker(database.engine()), []
    for name in "before_commit", "after_commit":
        event.listen(maker, name, lambda _, name=name: calls.append((name, effects(database))))
    shop = sql.Database(maker.begin if begins else partial(maker))
    with shop.lock(raftcoord_client, "bolt") as db:
        execute(db, insert("sold"))
    assert calls == [("before_commit", []), ("after_commit", ["sold"])]


@on("sqlite")
def test_test_case_of_django_captures_only_the_program_s_hooks(database, raftcoord_client):
    db = database.connect("django")
    capture = import_module("django.test").TestCase.captureOnCommitCallbacks
    of_test = atomic(db)
    of_test._from_testcase = True
    with of_test, capture(using=db.alias) as hooks, atomic(db):
        with sql.Database(db.alias).lock(raftcoord_client, "bolt"):
            db.on_commit(print)
    assert hooks == [print]


@on("sqlite")
def test_block_object_serves_one_statement(database, raftcoord_client):
    block = sql.Database(database.connect).lock(raftcoord_client, "bolt")
    with block, pytest.raises(Misused, match="each"), block:
        pass


@on("sqlite")
def test_wrong_statement_is_rejected(database, raftcoord_cluster, raftcoord_client):
    async def main():
        with pytest.raises(Malformed, match="AsyncClient"):
            async with sql.Database(database.connect).lock(raftcoord_client, "bolt"):
                pass
        async with raftcoord_cluster.async_client() as client:
            with pytest.raises(Malformed, match="async with"):
                with sql.Database(database.async_open).lock(client, "bolt"):
                    pass

    asyncio.run(main())


@on("sqlite")
def test_block_inside_a_held_lock_says_what_to_do(database, raftcoord_client):
    shop = sql.Database(database.connect)
    with pytest.raises(AlreadyHeld) as raised:
        with raftcoord_client.lock("bolt"), shop.lock(raftcoord_client, "bolt"):
            pass
    (note,) = raised.value.__notes__
    assert "not reentrant" in note


@on("postgres")
def test_earlier_commit_does_not_count_for_the_block_of_its_hook(database, raftcoord_client):
    def hook():
        with sql.Database(db.alias).lock(raftcoord_client, "bolt"):
            db.settings_dict["NAME"] = "missing"  # so Django cannot connect again
            execute(db, "select pg_terminate_backend(pg_backend_pid())")

    db = database.connect("django")
    sql.setup(db)
    with pytest.raises(import_module("django.db").Error), atomic(db):
        db.on_commit(hook)
