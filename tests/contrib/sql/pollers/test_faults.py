"""Rounds beside frozen workers, hanging statements, each other, and a restart of the database."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from raftcoord.errors import GuardFailed
from raftcoord.shared.coroutines import complete
from tests.cluster.harness import wait_for
from tests.contrib.sql.databases import execute, on, through
from tests.contrib.sql.pollers.rounds import inserts, list_keys, poll, poll_once
from tests.contrib.sql.programs import SERVERS, Program, effects, isolate, run

on_servers = through(
    *("postgres", "postgres psycopg2 session", "postgres asyncpg", "postgres django"),
    *("mysql", "mysql asyncmy session", "mariadb", "mariadb django"),
)


@pytest.fixture(autouse=True)
def _effects(database):
    """Create only the program's table."""
    database.do("create table effects (action varchar(100))")


def in_thread(function, *arguments, **options):
    """Call a function outside the event loop of the round that waits for it."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments, **options).result()


@on_servers
def test_frozen_worker_loses_its_fence_at_the_timeout(database, variant):
    async def freeze(program):
        await program.work("frozen")
        wait_for(lambda: in_thread(has_polled), "a round of the successor")
        has_continued.set()

    def has_polled():
        with suppress(Exception):  # the wait for the fence has ended first
            poll_once(database, "", inserts("successor"), token=6, timeout=20)
            return True

    has_continued = threading.Event()
    with pytest.raises(Exception):  # noqa: B017  # each driver has its own for the loss
        poll_once(database, variant, freeze, timeout=1)
    assert has_continued.is_set()
    assert effects(database) == ["successor"]


@through("postgres", "postgres asyncpg session", "mysql", "mariadb django", "sqlite")
def test_wait_for_a_fence_ends_at_the_timeout(database, variant):
    async def hold(program):
        began = time.monotonic()
        with pytest.raises(Exception, match=r"(?i)timeout|locked|max_statement_time"):
            in_thread(poll_once, database, variant, pytest.fail, token=6, timeout=1)
        assert time.monotonic() - began < 15

    poll_once(database, "", hold, timeout=30)


@on(*SERVERS)
def test_wait_for_a_fence_ends_long_before_the_timeout(database):
    """Otherwise the holder would lose its connection first, and the second round would run."""

    async def hold(program):
        with pytest.raises(Exception, match=r"(?i)lock.*timeout"):
            in_thread(poll_once, database, "", pytest.fail, token=6, timeout=40)

    poll_once(database, "", hold, timeout=30)


@on(*SERVERS)
@pytest.mark.parametrize("call", [poll, list_keys])
def test_hanging_statement_ends_at_the_timeout(database, call):
    async def hang(program):
        sleep = "pg_sleep(20)" if database.kind == "postgres" else "sleep(20)"
        await program.execute(f"select {sleep} from effects")

    database.do("insert into effects values ('row')")
    with pytest.raises(Exception, match=r"statement timeout|interrupted"):
        run(database, "", lambda program: call(program, hang, timeout=1))


LIMITS = {
    "postgres": dict.fromkeys(
        ("idle_in_transaction_session_timeout", "statement_timeout", "lock_timeout"), 30_000
    ),
    "mysql": {"wait_timeout": 30, "innodb_lock_wait_timeout": 30, "max_execution_time": 30_000},
    "mariadb": dict.fromkeys(
        (
            "wait_timeout",
            "innodb_lock_wait_timeout",
            "idle_transaction_timeout",
            "max_statement_time",
        ),
        30,
    ),
}
"""Settings of each server, with the value for 30 s."""


@on(*SERVERS)
@pytest.mark.parametrize("timeout", [10, 60, 10**9])
def test_limits_are_only_lowered_and_then_restored(database, timeout):
    def read():
        query = "select @@{}"
        if database.kind == "postgres":
            query = "select setting from pg_settings where name = '{}'"
        return {name: float(execute(db, query.format(name))[0][0]) for name in limits}

    async def work(program):
        assert read() == {name: value * min(timeout, 30) / 30 for name, value in limits.items()}

    db, limits = database.connect("autocommit"), LIMITS[database.kind]
    for name, value in limits.items():
        execute(db, f"set {name} = {value}")
    complete(poll(Program(db, ""), work, timeout=timeout))
    assert read() == limits


@pytest.mark.parametrize("variant", ["", "session", "django"])
def test_eight_first_rounds_begin_at_once(database, variant):
    async def work(program):
        await program.execute("select * from effects")
        if database.kind == "sqlite":
            time.sleep(0.02)
        else:  # no round waits for the one that has created the table
            together.wait(20)
        await program.work("polled")

    def first_round(number):
        program = Program(database.connect(variant), variant)
        together.wait(20)
        complete(poll(program, work, key=str(number)))

    database.connect(variant)  # it imports the driver, and sets Django up
    together = threading.Barrier(8)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(first_round, range(8)))
    assert effects(database) == ["polled"] * 8


@on(*SERVERS)
def test_successor_waits_and_then_sees_the_work_in_repeatable_read(database, rivals):
    async def read(program):
        seen.extend(execute(program.connection, "select * from effects"))

    def succeed(db):
        isolate(database, db, "repeatable read")
        complete(poll(Program(db, ""), read, token=6))

    async def work(program):
        await program.work("first")
        started.append(rivals.start(succeed))

    seen, started = [], []
    poll_once(database, "", work)
    started[0].result(20)
    assert seen == [("first",)]


@on("sqlite")
@pytest.mark.parametrize(
    ("variant", "options"),
    [("", {}), ("async session", {}), ("django", {"transaction_mode": "IMMEDIATE"})],
)
def test_listing_does_not_take_the_write_lock(database, variant, options):
    async def keys(program):
        await program.execute("select * from effects")
        return ["a"]

    async def main(program):
        assert await list_keys(program, keys, timeout=1) == ["a"]
        assert getattr(program.connection, "transaction_mode", "IMMEDIATE") == "IMMEDIATE"

    execute(database.connect("autocommit"), "begin immediate")
    run(database, variant, main, **options)


@through("postgres session", "mysql session", "mariadb django")
def test_rounds_continue_after_a_restart_of_the_database(database, variant):
    async def restart(program):
        await program.work("lost")
        database.server.restart()

    async def main(program):
        await poll(program, inserts("before"))
        with pytest.raises(Exception):  # noqa: B017  # each driver has its own for the loss
            await poll(program, restart)
        with pytest.raises(GuardFailed):
            await poll(program, pytest.fail, token=4)
        await poll(program, inserts("after"))

    run(database, variant, main)
    assert effects(database) == ["after", "before"]
