"""What only MySQL and MariaDB can do to a fence or a step: deadlocks, settings and rights."""

from contextlib import closing, suppress
from importlib import import_module

import pymysql
import pytest
from msgspec.structs import replace

from raftcoord.client import GuardFailed, Misused
from raftcoord.contrib import sql
from raftcoord.contrib.mysql.servers import Release
from tests.contrib.harness import mysql_server
from tests.contrib.sql.databases import execute, on, through
from tests.contrib.sql.programs import (
    DO,
    MYSQL,
    apply,
    atomic,
    count_rows,
    effects,
    insert,
    run,
)

with_tables = pytest.mark.usefixtures("tables")
on_both = on(*MYSQL)
SESSION = "select @@autocommit, @@innodb_lock_wait_timeout, @@lock_wait_timeout, @@wait_timeout"


def assert_rejected(database, db, reason, advice):
    """Check that each function refuses before any work."""
    for call in (sql.setup, apply, lambda db: sql.fence(db, name="stock", token=1)):
        with pytest.raises(Misused, match=advice) as caught:
            call(db)
        assert caught.value.fields["reason"] == reason
    assert (effects(database), count_rows(database, "steps")) == ([], 0)


@with_tables
@through(
    *("mysql", "mariadb", "mysql autocommit", "mariadb mysqldb autocommit"),
    *("mysql session", "mariadb session autocommit", "mariadb connection"),
    *("mysql django", "mariadb django"),
)
@pytest.mark.parametrize("ending", ["returns", "refuses"])
def test_a_step_that_catches_a_deadlock_commits_nothing(database, variant, rivals, ending):
    def cross(other):
        # InnoDB rolls back the transaction that has changed fewer rows.
        execute(other, "insert into effects values " + ", ".join(["('ballast')"] * 50))
        execute(other, "update pair set n = 1 where id = 2")
        execute(other, "update pair set n = 1 where id = 1")
        other.rollback()

    database.do(
        "create table pair (id int primary key, n int)", "insert into pair values (1, 0), (2, 0)"
    )
    db = database.connect(variant)
    with pytest.raises(Misused, match="was ended inside the block"), sql.step(db, DO) as step:
        execute(db, insert("before"))
        execute(db, "update pair set n = 2 where id = 1")
        crossing = rivals.start(cross)
        with pytest.raises(Exception, match="Deadlock"):
            execute(db, "update pair set n = 2 where id = 2")
        crossing.result()
        execute(db, insert("after"))
        if ending == "refuses":
            step.refuse()
    assert (effects(database), count_rows(database, "steps")) == ([], 0)
    assert (apply(db).status, effects(database)) == (200, ["do"])


@with_tables
@on_both
def test_a_step_can_go_on_after_a_failed_statement(database):
    db = database.connect()
    with sql.step(db, DO):
        execute(db, insert("before"))
        with pytest.raises(pymysql.Error):
            execute(db, "select missing from effects")
        execute(db, insert("after"))
    assert effects(database) == ["after", "before"]


@with_tables
@through("mysql", "mariadb", "mysql django", "mariadb session")
def test_work_committed_by_ddl_is_not_repeated(database, variant):
    db = database.connect(variant)
    with pytest.raises(Misused, match="change of the schema"):
        apply(db, DO, lambda: execute(db, "create table if not exists effects (action text)"))
    with pytest.raises(Misused, match=r"check its work.* in raftcoord_steps"):
        apply(db)
    database.do("update raftcoord_steps set state = 'done', unfinished = 0")
    assert (apply(db).status, effects(database)) == (200, ["do"])


@with_tables
@through("mysql", "mariadb autocommit", "mysql session autocommit", "mariadb django")
def test_a_step_restores_the_settings_of_the_session(database, variant):
    db, message = database.connect(variant), replace(DO, expires_in=2.5)
    execute(db, "set innodb_lock_wait_timeout = 2, lock_wait_timeout = 77")
    before, inside = execute(db, SESSION), []
    with pytest.raises(ZeroDivisionError):
        apply(db, message, lambda: 1 / 0)
    assert execute(db, SESSION) == before
    apply(db, message, lambda: inside.extend(execute(db, SESSION)[0][:3]))
    assert (inside, execute(db, SESSION)) == ([0, 2, 3], before)


@with_tables
@on("mariadb")
def test_a_timeout_names_its_likely_causes(database):
    holder, db = database.connect(), database.connect()
    sql.fence(holder, name="stock", token=1)
    execute(db, "set innodb_lock_wait_timeout = 0")  # MySQL's minimum is 1 s
    with pytest.raises(pymysql.OperationalError, match="tx recover"):
        sql.fence(db, name="stock", token=2)
    db.rollback()
    with pytest.raises(pymysql.OperationalError, match="tx recover"):
        apply(db, DO, lambda: execute(db, "select * from raftcoord_fences for update"))


@with_tables
@on("mariadb")
@pytest.mark.parametrize("variant", ["", "session", "django"])
def test_snapshot_isolation_raises_the_same_error_for_an_old_snapshot(database, variant):
    """MariaDB has it by default from 11.6 on, and then rolls back the whole transaction."""
    former = database.connect()
    db = database.connect(variant, **({"isolation_level": None} if variant == "django" else {}))
    execute(db, "set innodb_snapshot_isolation = on")
    scope = (lambda: atomic(db)) if variant == "django" else getattr(db, "begin_nested", suppress)
    with pytest.raises(Misused, match="read before its fence"), scope(), scope():
        execute(db, "select * from effects")
        sql.fence(former, name="stock", token=1)
        former.commit()
        sql.fence(db, name="stock", token=2)
    if variant != "django":
        with suppress(Exception):
            execute(db, insert("lost update"))
            db.commit()
    assert effects(database) == []


def cursors(driver):
    return import_module(f"{driver}.cursors")


ODD_MODES = "ANSI,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH,TRADITIONAL"
OPTIONS = {
    "mysql pymysql": lambda: {"charset": "latin1", "cursorclass": pymysql.cursors.SSDictCursor},
    "mariadb pymysql": lambda: {"use_unicode": False, "sql_mode": "ORACLE"},
    "mysql pymysql autocommit": lambda: {"sql_mode": ODD_MODES},
    "mariadb pymysql autocommit": lambda: {
        "init_command": "set completion_type = 'RELEASE', sql_safe_updates = 1, sql_mode = ''"
    },
    "mariadb mysqldb": lambda: {"charset": "latin1", "cursorclass": cursors("MySQLdb").DictCursor},
    "mysql mysqlconnector": lambda: {"charset": "latin1", "raise_on_warnings": True},
    "mariadb mysqlconnector": lambda: {"use_pure": True, "raise_on_warnings": True},
    "mysql asyncmy": lambda: {"charset": "latin1", "cursor_cls": cursors("asyncmy").DictCursor},
    "mariadb aiomysql": lambda: {"cursorclass": cursors("aiomysql").DictCursor},
}


@with_tables
@through(*OPTIONS)
def test_the_options_of_a_connection_do_not_matter(database, variant):
    names = "ä\\'\"%s", "🙂", "🙃"

    async def work(db):
        await db.call("setup")
        for name in names * 2:
            async with db.step(replace(DO, participant=name)) as step:
                await db.call("fence", name=name, token=2)
                if step.do:
                    await db.work("do")
                    step.result = name
            assert step.result == name
        with pytest.raises(GuardFailed):
            async with db.step():
                await db.call("fence", name=names[0], token=1)

    database.driver(variant)
    run(database, variant, work, **OPTIONS[f"{database.kind} {variant}"]())
    stored = {name.decode() for (name,) in database.do("select name from raftcoord_fences")}
    assert (stored, effects(database)) == (set(names), ["do"] * 3)


@with_tables
@through(*MYSQL, "mysql session", "mariadb session", "mysql mysqlconnector")
@pytest.mark.parametrize("ending", ["raises", "refuses"])
def test_a_rollback_that_leaves_myisam_rows_is_logged(database, variant, ending, caplog):
    # With GTIDs, as by default in MySQL 9.6, a binary log rejects such a transaction.
    db = database.connect(variant, init_command="set sql_log_bin = 0")
    apply(db, replace(DO, uid="InnoDB", meta={"refuses": True}))
    assert "MyISAM" not in caplog.text
    database.do("alter table effects engine = MyISAM")
    with suppress(ZeroDivisionError):
        apply(db, replace(DO, meta={"refuses": True}), lambda: ending == "raises" and 1 / 0)
    assert effects(database) == ["do"]
    assert "MyISAM" in caplog.text


@on_both
def test_the_tables_use_innodb_whatever_the_default(database):
    sql.setup(database.connect(init_command="set default_storage_engine = MyISAM"))
    assert {engine for _, engine, *_ in database.do("show table status")} == {"InnoDB"}


@pytest.mark.parametrize(
    ("version", "is_safe"),
    [
        *(("5.7.44-log", False), ("8.0.29", False), ("8.0.30", True), ("8.4.2-2", True)),
        *(("8.0.36-0ubuntu0.22.04.1", True), ("9.6.0", True), ("10.5.27-MariaDB-log", False)),
        *(("10.6.0-MariaDB", True), ("10.11.19-MariaDB-0+deb12u1", True), ("12.0.2-MariaDB", True)),
    ],
)
def test_an_old_version_is_rejected(version, is_safe):
    if is_safe:
        Release.parse(version)
        return
    with pytest.raises(Misused, match=r"use (MySQL 8\.0\.30|MariaDB 10\.6) or later"):
        Release.parse(version)


@with_tables
@pytest.mark.parametrize(
    ("database", "setting", "value", "reason"),
    [
        *((kind, "innodb_flush_log_at_trx_commit", 2, "durability") for kind in MYSQL),
        ("mysql", "innodb_flush_log_at_trx_commit", 0, "durability"),
        ("mysql", "sync_binlog", 0, "durability"),
        *((kind, "read_only", 1, "read-only") for kind in MYSQL),
    ],
    indirect=["database"],
)
def test_an_unsafe_setting_is_rejected_on_a_used_connection(database, setting, value, reason):
    db = database.connect()
    sql.setup(db)
    ((before,),) = database.do(f"select @@global.{setting}")
    database.do(f"set global {setting} = {value}")
    try:
        assert_rejected(database, db, reason, f"SET GLOBAL {setting} = 1|use the primary")
    finally:
        database.do(f"set global {setting} = {before}")
    assert apply(db).status == 200


@with_tables
@on_both
def test_an_unsuitable_session_is_rejected(database):
    db = database.connect(init_command="set session transaction read only")
    assert_rejected(database, db, "read-only", "READ WRITE")
    with database.server.connect(None) as db:
        assert_rejected(database, db, "setup", "no default database")
    assert_rejected(database, db, "closed", "open a new one")
    if database.kind == "mysql":  # the shared MariaDB has no binary log
        db = database.connect(init_command="set binlog_format = statement")
        assert_rejected(database, db, "binlog_format", "set it to ROW")


@pytest.mark.parametrize("kind", MYSQL)
def test_a_writable_replica_is_rejected_until_it_is_promoted(kind):
    with (
        closing(mysql_server.Server(kind, tcp=True)) as source,
        closing(mysql_server.Server(kind, replica_of=source)) as replica,
        replica.connect() as db,
    ):
        with source.connect() as primary:
            sql.setup(primary)
        replica.catch_up()
        with pytest.raises(Misused, match="is a replica"), sql.step(db, DO):
            pass
        with pytest.raises(Misused, match="is a replica"):
            sql.fence(db, name="stock", token=1)
        replica.promote()
        with sql.step(db, DO):
            sql.fence(db, name="stock", token=1)


@on_both
def test_the_advice_for_missing_rights_suffices(database):
    user, password = f"app_{database.name}", "not-in-any-message"
    grant = f"grant select, insert, update, delete on {{}} to {user}@localhost".format
    database.do(
        "create table effects (action varchar(100))",
        f"create user {user}@localhost identified by '{password}'",
        grant("effects"),
    )
    db = database.connect(user=user, password=password)
    assert_advice = pytest.raises(Misused, match="grant this user SELECT, INSERT, UPDATE and")
    for _ in ("without the tables", "without rights on them"):
        for call in (sql.setup, apply, lambda db: sql.fence(db, name="stock", token=1)):
            with assert_advice as caught:
                call(db)
            assert password not in str(caught.value)
            db.rollback()
        sql.setup(database.connect())
    database.do(*(grant(name) for (name,) in database.do("show tables")))
    sql.setup(db)
    assert apply(db, DO, lambda: sql.fence(db, name="stock", token=1)).status == 200


@with_tables
@on_both
def test_a_step_may_change_the_default_database(database, new_database):
    def use_other(*, fails=False):
        execute(db, f"use {other.name}")
        if fails:
            raise KeyError

    db, other = database.connect(), new_database(database.kind)
    sql.setup(other.connect())
    other.do("create table effects (action text)")
    with pytest.raises(KeyError):
        apply(db, during=lambda: use_other(fails=True))
    for _ in range(2):
        apply(db, during=use_other)
    assert (effects(database), effects(other), count_rows(other, "steps")) == (["do"], [], 0)
