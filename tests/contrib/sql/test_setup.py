"""The library's tables are created without committing or discarding the user's work."""

from importlib import import_module

import pytest
from sqlalchemy import inspect, text

from raftcoord.client import Malformed, Misused
from raftcoord.contrib import sql
from tests.contrib.sql.databases import KINDS, execute, on, through
from tests.contrib.sql.programs import MAIL, MYSQL, apply, count_rows, effects, insert, run

TRANSACTIONAL_DDL = "postgres", "sqlite"


@pytest.fixture
def db(database):
    """Provide a connection with uncommitted work, to a database without the library's tables."""
    database.do("create table effects (action varchar(100))")
    connection = database.connect()
    execute(connection, insert("earlier"))
    return connection


def library_tables(database):
    schema = "raftcoord" if database.kind == "postgres" else None
    return set(inspect(database.engine()).get_table_names(schema)) - {"effects"}


@through(
    *KINDS,
    *("postgres async", "postgres session", "postgres django", "postgres psycopg2"),
    *("mysql async", "mariadb session", "mariadb django", "mariadb mysqlconnector"),
    *("sqlite async session", "sqlite connection", "sqlite django"),
)
def test_setup_commits_on_an_idle_connection_and_can_be_repeated(database, variant):
    async def work(db):
        await db.call("setup")
        assert count_rows(database, "fences") == 0
        async with db.transaction():
            await db.call("fence", name="stock", token=1)
        await db.call("setup")

    run(database, variant, work)
    assert count_rows(database, "fences") == 1


@on(*TRANSACTIONAL_DDL)
@pytest.mark.parametrize(
    "call", [sql.setup, lambda db: sql.fence(db, name="a", token=1)], ids=["setup", "fence"]
)
def test_new_tables_are_part_of_an_open_transaction(database, db, call):
    call(db)
    db.rollback()
    assert (effects(database), library_tables(database)) == ([], set())
    execute(db, insert("earlier"))
    call(db)
    db.commit()
    assert effects(database) == ["earlier"]
    assert library_tables(database)


@on(*MYSQL)
def test_mysql_creates_no_table_in_an_open_transaction(database, db):
    for call, reason in (
        (lambda: sql.fence(db, name="a", token=1), "setup"),
        (lambda: sql.send(db, MAIL), "setup"),
        (lambda: sql.setup(db), "in-transaction"),
        (lambda: apply(db), "in-transaction"),
    ):
        with pytest.raises(Misused, match=r"setup\(|has a transaction") as caught:
            call()
        assert caught.value.fields["reason"] == reason
    assert (effects(database), library_tables(database)) == ([], set())
    db.commit()
    assert effects(database) == ["earlier"]


@pytest.mark.usefixtures("tables")
def test_setup_leaves_a_transaction_open_if_the_tables_exist(database):
    db = database.connect()
    sql.setup(db)
    execute(db, insert("earlier"))
    sql.setup(db)
    assert effects(database) == []
    db.commit()
    assert effects(database) == ["earlier"]


@through(*KINDS, "mysql django", "mariadb session")
def test_a_step_creates_its_table(database, variant):
    database.do("create table effects (action varchar(100))")
    assert (apply(database.connect(variant)).status, effects(database)) == (200, ["do"])


def test_setup_adds_a_missing_table(database):
    db = database.connect()
    sql.setup(db)
    complete = library_tables(database)
    database.do(f"drop table {database.table('fences')}")
    sql.setup(db)
    assert library_tables(database) == complete


@pytest.mark.parametrize("tool", ["django", "sqlalchemy"])
def test_a_migration_creates_the_tables_of_setup(database, tool):
    if tool == "django":
        db = database.connect("django")
        operation = import_module("django.db.migrations").RunSQL(sql.setup_statements(db.vendor))
        for _ in range(2):
            with db.schema_editor(atomic=db.features.can_rollback_ddl) as editor:
                operation.database_forwards("shop", editor, None, None)
    else:
        with database.engine().begin() as connection:
            for statement in sql.setup_statements(connection.dialect.name) * 2:
                connection.execute(text(statement))
    migrated = library_tables(database)
    sql.setup(database.connect())
    assert migrated == library_tables(database) != set()


def test_an_unknown_kind_of_database_is_rejected():
    assert sql.setup_statements("MariaDB") == sql.setup_statements("mysql")
    for wrong in ("oracle", None):
        with pytest.raises(Malformed) as caught:
            sql.setup_statements(wrong)
        assert caught.value.fields["field"] == "database"
