"""A round commits all of its work under its fence, or fails."""

from contextlib import suppress
from importlib import import_module

import psycopg
import pytest

from raftcoord import Poller
from raftcoord.client import Malformed, Misused
from raftcoord.client.pollers.rounds import Round
from raftcoord.contrib import sql
from raftcoord.errors import GuardFailed
from tests.contrib.sql.databases import execute, on, through
from tests.contrib.sql.pollers.rounds import inserts, list_keys, poll, poll_once
from tests.contrib.sql.programs import (
    AUTOCOMMIT,
    MYSQL,
    VARIANTS,
    Effect,
    atomic,
    count_rows,
    effects,
    finish,
    run,
)

pytestmark = pytest.mark.usefixtures("tables")
each_variant = through(*VARIANTS, *AUTOCOMMIT, "postgres autocommit")


@each_variant
def test_only_successful_rounds_with_a_current_token_commit(database, variant):
    async def fail(program):
        await program.work("failed")
        raise ZeroDivisionError

    async def main(program):
        await poll(program, inserts("first"))
        with pytest.raises(ZeroDivisionError):
            await poll(program, fail)
        with pytest.raises(GuardFailed, match="token 4 of tenants/a is stale"):
            await poll(program, pytest.fail, token=4)
        await poll(program, inserts("other key"), token=4, key="b")
        await poll(program, inserts("unfenced"), token=4, is_fenced=False)
        await poll(program, inserts("second"))

    run(database, variant, main)
    assert effects(database) == ["first", "other key", "second", "unfenced"]


@each_variant
@pytest.mark.parametrize("verb", ["commit", "rollback"])
def test_round_fails_if_its_function_ends_the_transaction(database, variant, verb):
    async def work(program):
        await program.execute("select 1")  # before that, SQLAlchemy's commit() does nothing
        if method := getattr(program.connection, verb, None):
            await finish(method())
        else:  # asyncpg
            await program.execute(verb)

    with pytest.raises(Exception, match=r"(?i)do not commit or roll back|forbidden") as raised:
        poll_once(database, variant, work)
    assert "step" not in str(raised.value)


@through("postgres", "postgres django", "postgres async session", "mariadb", "mysql django")
def test_commit_in_sql_is_detected_and_later_work_is_discarded(database, variant):
    async def work(program):
        await program.execute("commit")
        await program.execute("begin")
        await program.work("unfenced")

    with pytest.raises(Misused, match="ended or aborted inside its function"):
        poll_once(database, variant, work)
    assert effects(database) == []


@through(*(each for each in VARIANTS if each.startswith("postgres")))
def test_caught_error_that_aborted_the_transaction_fails_the_round(database, variant):
    async def work(program):
        await program.work("lost")
        with suppress(Exception):
            await program.execute("select 1 / 0")

    with pytest.raises(Misused, match="Let a database error propagate"):
        poll_once(database, variant, work)
    assert effects(database) == []


@on("postgres")
def test_rollback_signal_of_psycopg_fails_the_round(database):
    async def work(program):
        raise psycopg.Rollback

    with pytest.raises(Misused, match="raise an exception to discard"):
        poll_once(database, "", work)


@pytest.mark.parametrize("variant", ["session", "async session"])
def test_session_is_flushed(database, variant):
    async def add(program):
        program.connection.add(Effect(action="added"))

    poll_once(database, variant, add)
    assert effects(database) == ["added"]


def test_django_functions_omit_the_connection_and_use_atomic_and_on_commit(database):
    def keys(limit=1):
        return range(limit)

    def function(this):
        execute(db, "insert into effects values ('kept')")
        db.on_commit(lambda: seen.append(effects(database)))
        with suppress(import_module("django.db").Error), atomic(db):
            execute(db, "insert into effects values ('undone')")
            execute(db, "select no_such_column from effects")

    db, seen = database.connect("django"), []
    source = sql.Database(db.alias)
    assert source._listing(keys, 60)() == [0]
    wrapper, this = source._polling(function, 60), Round("tenants", 0, 1, key=0, text="0")
    wrapper(this, True)
    assert seen == [["kept"]]
    with atomic(db), pytest.raises(Misused, match="a poller commits by itself"):
        wrapper(this, True)


@on(*MYSQL)
def test_use_in_a_round_does_not_move_the_next_fence(database, new_database):
    async def main(program):
        await poll(program, lambda program: program.execute(f"use {other.name}"))
        await poll(program, inserts("second"), key="b")

    other = new_database(database.kind)
    run(database, "", main)
    assert count_rows(database, "fences") == 2


@each_variant
def test_listing_consumes_a_generator_in_its_transaction(database, variant):
    def keys():
        yield "a"
        raise ZeroDivisionError

    async def work(program):
        await program.work("listed")
        return keys()

    async def main(program):
        with pytest.raises(ZeroDivisionError):
            await list_keys(program, work)
        await poll(program, inserts("polled"))  # it needs an idle connection

    run(database, variant, main)
    assert effects(database) == ["polled"]


@on("sqlite")
def test_unsuitable_functions_are_rejected_when_registered(database):
    async def async_keys(db):
        yield 1

    poller = Poller("tenants", pause=1, db=sql.Database(database.engine()))
    with pytest.raises(Malformed, match="define async_keys with `def`"):
        poller.keys(async_keys)
    with pytest.raises(Malformed, match="must take the connection"):
        poller.keys(lambda: ["a"])
    with pytest.raises(Malformed, match="must take the round and the connection"):
        poller.poll(lambda this: None)
