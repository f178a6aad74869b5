"""Fences and steps in each of sqlite3's transaction modes and SQLite's journal modes.

The attribute `autocommit` needs Python 3.12. These tests are basic, so that CI runs them on its
newest Python, and lie outside the package `sql`, whose fixtures import the other drivers.
"""

import asyncio
import sqlite3
import sys
from contextlib import ExitStack, closing, suppress
from itertools import count

import aiosqlite
import pytest
from msgspec.structs import replace

from raftcoord.client import GuardFailed, Message, Misused
from raftcoord.contrib import sql

DO = Message("test", 1, "stock", ask="at_once", uid="1-a")
INSERT = "insert into effects values (?)"
MODES = {"default": {}, "isolation_level=None": {"isolation_level": None}}
if sys.version_info >= (3, 12):
    MODES |= {f"autocommit={value}": {"autocommit": value} for value in (True, False)}


class File:
    """A database with the table `effects`, and a transaction mode for its connections."""

    def __init__(self, path, mode, opened):
        self.path = path
        self.options = MODES[mode]
        self.is_autocommit = mode in ("isolation_level=None", "autocommit=True")
        self.is_always_open = mode == "autocommit=False"
        self._opened = opened

    def connect(self, **options):
        connection = sqlite3.connect(self.path, **(self.options | options))
        return self._opened.enter_context(closing(connection))

    def do(self, statement):
        with closing(sqlite3.connect(self.path, isolation_level=None)) as connection:
            return connection.execute(statement).fetchall()

    def effects(self):
        return sorted(action for (action,) in self.do("select action from effects"))

    def begin(self, db):
        if self.is_autocommit:
            db.execute("begin")

    def commit(self, db):
        if self.is_autocommit:
            db.execute("commit")
        else:
            db.commit()


@pytest.fixture(params=["delete", "wal"])
def journal(request):
    return request.param


@pytest.fixture(params=MODES)
def file(request, tmp_path, journal):
    with ExitStack() as opened:
        made = File(tmp_path / "db", request.param, opened)
        made.do(f"pragma journal_mode = {journal}")
        made.do("create table effects (action text unique on conflict rollback)")
        yield made


def apply(db, message=DO, during=lambda: None):
    with sql.step(db, message) as step:
        db.execute(INSERT, ["do"])
        during()
    return step.response.status


def test_a_step_commits_once_and_keeps_the_mode(file):
    db = file.connect()
    with pytest.raises(ZeroDivisionError):
        apply(db, DO, lambda: 1 / 0)
    with sql.step(db, replace(DO, uid="refused")) as step:
        db.execute(INSERT, ["refused"])
        step.refuse()
    assert (apply(db), file.effects()) == (200, ["do"])
    with sql.step(db, DO) as step:
        assert not step.do
    assert db.in_transaction == file.is_always_open
    assert {name: getattr(db, name) for name in file.options} == file.options
    db.execute(INSERT, ["later"])
    db.rollback()
    assert file.effects() == (["do", "later"] if file.is_autocommit else ["do"])


@pytest.mark.parametrize("table", ["effects", "temp.notes"])
def test_open_work_is_neither_committed_nor_discarded(file, table):
    db = file.connect()
    db.execute("create temp table notes (action text)")
    db.commit()
    file.begin(db)
    db.execute(f"insert into {table} values ('earlier')")
    with pytest.raises(Misused, match="has a transaction already"):
        apply(db)
    sql.setup(db)
    sql.fence(db, name="stock", token=1)
    assert db.execute(f"select * from {table}").fetchall() == [("earlier",)]
    db.execute("rollback")
    assert db.execute(f"select * from {table}").fetchall() == []


def test_setup_commits_on_an_idle_connection(file):
    db = file.connect()
    sql.setup(db)
    assert file.do("select * from raftcoord_fences") == []
    assert db.in_transaction == file.is_always_open


def leave_with_block(db):
    with db:
        pass


ENDINGS = {
    "with db": leave_with_block,
    "rollback()": lambda db: db.rollback(),
    "commit in SQL": lambda db: db.execute("commit"),
    "executescript": lambda db: db.executescript("commit; begin"),
}


@pytest.mark.parametrize("journal", ["wal"])
@pytest.mark.parametrize("ending", ENDINGS)
def test_a_block_cannot_end_its_transaction(file, ending):
    db = file.connect()
    if file.options.get("autocommit") and ending in ("with db", "rollback()"):  # they do nothing
        apply(db, DO, lambda: ENDINGS[ending](db))
    else:
        with pytest.raises(Misused, match="a step ends its own transaction"):
            apply(db, DO, lambda: ENDINGS[ending](db))
        assert file.effects() == []
        apply(db)
    assert file.effects() == ["do"]


@pytest.mark.parametrize("ending", ["returns", "writes", "writes in a savepoint", "refuses"])
def test_a_step_that_catches_a_rollback_by_sqlite_commits_nothing(file, ending):
    db = file.connect()
    sql.setup(db)
    with pytest.raises(Misused, match="was ended inside the block"), sql.step(db, DO) as step:
        db.execute(INSERT, ["twice"])
        with pytest.raises(sqlite3.IntegrityError):
            db.execute(INSERT, ["twice"])
        if ending == "writes":
            with suppress(sqlite3.DatabaseError):
                db.execute(INSERT, ["after"])  # Python has cached this statement
        if ending == "writes in a savepoint":
            with suppress(sqlite3.DatabaseError):
                db.execute("savepoint inner")
                db.execute(INSERT, ["after"])
                db.execute("release inner")
        if ending == "refuses":
            step.refuse()
    assert (file.effects(), file.do("select * from raftcoord_steps")) == ([], [])
    assert (apply(db), file.effects()) == (200, ["do"])


@pytest.mark.parametrize("journal", ["wal"])
@pytest.mark.parametrize("file", ["default", "isolation_level=None"], indirect=True)
def test_a_cursor_outlasts_the_rollback_of_a_savepoint(file):
    db = file.connect()
    sql.setup(db)
    file.do("create table wanted as select 'a' union select 'b' union select 'c' union select 'd'")
    with sql.step(db, DO):
        for (action,) in db.execute("select * from wanted"):
            db.execute("savepoint item")
            db.execute(INSERT, [action])
            if action == "a":
                db.execute("rollback to item")
            db.execute("release item")
    assert file.effects() == ["b", "c", "d"]


def test_a_change_of_the_schema_is_part_of_the_step(file):
    db = file.connect()
    with sql.step(db, DO) as step:
        db.execute("drop table effects")
        step.refuse()
    assert file.effects() == []


def test_a_caught_stale_token_commits_nothing(file):
    db = file.connect()
    for token, action in ((2, "holder"), (1, "stale"), (2, "holder again")):
        file.begin(db)
        db.execute(INSERT, [f"{action}, before"])
        with suppress(GuardFailed):
            sql.fence(db, name="stock", token=token)
        with suppress(sqlite3.DatabaseError):
            db.execute(INSERT, [action])
        file.commit(db)
    assert file.effects() == ["holder", "holder again", "holder again, before", "holder, before"]


def test_a_fence_excludes_other_writers_until_the_commit(file):
    holder, successor = file.connect(), file.connect(timeout=0)
    sql.setup(holder)
    for db in (holder, successor):
        file.begin(db)
    sql.fence(holder, name="stock", token=1)
    with pytest.raises(sqlite3.OperationalError, match="one writer at a time"):
        sql.fence(successor, name="stock", token=2)
    holder.execute(INSERT, ["do"])
    file.commit(holder)
    sql.fence(successor, name="stock", token=2)
    assert successor.execute("select * from effects").fetchall() == [("do",)]


@pytest.mark.parametrize("journal", ["delete"])
def test_a_commit_that_a_reader_blocks_fails_the_step(file):
    db, reader = file.connect(timeout=0), file.connect()
    if not reader.in_transaction:
        reader.execute("begin")
    with pytest.raises(sqlite3.OperationalError, match="locked"):
        apply(db, DO, lambda: reader.execute("select * from effects").fetchall())
    reader.execute("rollback")
    assert (apply(db), file.effects()) == (200, ["do"])


def test_a_step_is_durable_and_restores_the_settings(file):
    def settings():
        return [db.execute(f"pragma {name}").fetchone()[0] for name in names]

    db, names, inside = file.connect(timeout=60), ("synchronous", "busy_timeout"), []
    pragma = "pragma synchronous = off"
    db.executescript(f"commit; {pragma}; begin" if file.is_always_open else pragma)
    apply(db, replace(DO, expires_in=2.5), lambda: inside.extend(settings()))
    assert (inside, settings()) == ([3, 2500], [0, 60_000])


@pytest.mark.parametrize("journal", ["wal"])
def test_factories_and_the_last_rowid_are_the_users(file):
    db = file.connect(detect_types=sqlite3.PARSE_DECLTYPES)
    db.row_factory, db.text_factory = lambda _, row: {"row": row}, bytes
    for _ in range(2):
        with sql.step(db, DO) as step:
            rowid = db.execute("insert into effects (rowid) values (null)").lastrowid
            sql.fence(db, name="ä", token=1)
            assert db.execute("select last_insert_rowid()").fetchone() == {"row": (rowid,)}
            step.result = "ä"
        assert step.response.body == rb'"\u00e4"'


@pytest.mark.parametrize("journal", ["wal"])
def test_a_cancelled_step_keeps_the_mode(file):
    async def request(db, number):
        async with sql.async_step(db, replace(DO, uid=str(number))) as step:
            if step.do:
                await db.execute(INSERT, [str(number)])

    async def main():
        async with aiosqlite.connect(file.path, **file.options) as db:
            execute = db._execute

            async def cancelling(*arguments):
                if next(calls) == number:
                    asyncio.current_task().cancel()
                return await execute(*arguments)

            for number in count():
                calls, db._execute = count(), cancelling
                task = asyncio.create_task(request(db, number))
                await asyncio.wait([task])
                db._execute = execute
                await db.execute("select 1")  # the thread has then finished the cancelled calls
                assert db.in_transaction == file.is_always_open
                await request(db, number)
                if not task.cancelled():
                    break
        task.result()
        return number

    last = asyncio.run(main())
    assert last > 5
    assert file.effects() == sorted(map(str, range(last + 1)))


@pytest.mark.parametrize("mode", MODES)
def test_a_database_in_memory(mode):
    with closing(sqlite3.connect(":memory:", **MODES[mode])) as db:
        for is_first in (True, False):
            with sql.step(db, DO) as step:
                sql.fence(db, name="stock", token=1)
            assert step.do == is_first


@pytest.mark.parametrize(
    ("problem", "reason"),
    [
        ("pragma journal_mode = off", "durability"),
        ("pragma journal_mode = memory", "durability"),
        ("pragma query_only = on", "read-only"),
        ("file", "read-only"),
        ("closed", "closed"),
        ("old", "version"),
    ],
)
def test_an_unsuitable_database_is_rejected(tmp_path, monkeypatch, problem, reason):
    (tmp_path / "db").touch()
    uri = f"{(tmp_path / 'db').as_uri()}?mode={'ro' if problem == 'file' else 'rw'}"
    with closing(sqlite3.connect(uri, uri=True)) as db:
        if problem == "closed":
            db.close()
        elif problem == "old":
            monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 23, 1))
        elif problem != "file":
            db.execute(problem)
        for call in (sql.setup, apply, lambda db: sql.fence(db, name="stock", token=1)):
            with pytest.raises(Misused) as caught:
                call(db)
            assert caught.value.fields["reason"] == reason
