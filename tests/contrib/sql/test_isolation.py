"""The isolation settings of MySQL and MariaDB hold in the library's blocks, or cause an error."""

import asyncio
from contextlib import contextmanager, suppress

import pymysql
import pytest

from raftcoord.client import Misused
from raftcoord.contrib import sql
from tests.contrib.sql.banks import amount_in, each_xa
from tests.contrib.sql.databases import execute, on, through
from tests.contrib.sql.programs import DO, MAIL, Program, atomic, count_rows, effects, insert

SERIALIZABLE = "set transaction isolation level serializable"
READ = "select * from accounts"


def is_locked(database):
    """Return whether a transaction has locked the account. A plain read does if SERIALIZABLE."""
    try:
        amount_in(database)
    except pymysql.OperationalError:
        return True
    return False


@contextmanager
def joined(client, databases):
    with client.transaction(databases, decide="auto") as begun:
        with sql.branch(client, begun.id, "east", databases["east"]):
            yield


@each_xa
@pytest.mark.parametrize("variant", ["", "autocommit"])
@pytest.mark.parametrize("block", [sql.transaction, joined])
def test_a_pending_level_applies_to_one_part(bank, variant, block):
    sql.setup(bank.east)
    db = bank.database.connect(variant)
    for is_pending in (True, False, True):  # the first part also gives the database its id
        if is_pending:
            execute(db, SERIALIZABLE)
        with block(bank.client, {"east": db}):
            execute(db, READ)
            assert is_locked(bank.database) == is_pending
        assert execute(db, "select @@autocommit") == [(variant == "autocommit",)]


@through(
    "mysql asyncmy", "mysql aiomysql autocommit", "mariadb aiomysql", "mariadb asyncmy autocommit"
)
def test_a_pending_level_applies_to_an_asynchronous_part(bank, raftcoord_cluster, variant):
    async def main():
        async with raftcoord_cluster.async_client() as client:
            async with bank.database.async_open(variant) as db:
                await Program(db, variant).execute(SERIALIZABLE)
                async with sql.async_transaction(client, {"east": db}):
                    await Program(db, variant).execute(READ)
                    return is_locked(bank.database)

    sql.setup(bank.east)
    assert asyncio.run(main())


CALLS = {
    "fence": lambda db: sql.fence(db, name="stock", token=1),
    "send": lambda db: sql.send(db, MAIL, order="a"),
    "saga": lambda db: sql.saga(db, MAIL, order="a"),
}


@contextmanager
def plain(db):
    if hasattr(db, "alias"):
        with atomic(db):
            yield
    else:
        yield
        db.commit()


def savepoint(db):
    return atomic(db) if hasattr(db, "alias") else db.begin_nested()


def block_of(name, db, client):
    if name == "step":
        return sql.step(db, DO)
    return sql.transaction(client, {"east": db}) if name == "part" else plain(db)


@pytest.fixture(params=["transaction", "statement"])
def rollback(request):
    """Provide what MariaDB rolls back at the error. Older versions keep the transaction."""
    return request.param


@pytest.fixture
def db(database, tables, variant, rollback):
    """Provide a connection with snapshot isolation. Triggers imitate an older version."""
    made = database.connect(variant, **({"isolation_level": None} if variant == "django" else {}))
    with plain(made):
        execute(made, "set innodb_snapshot_isolation = on, @is_late = true")
    for table in ("fences", "order_names") if rollback == "statement" else ():
        database.do(
            f"create trigger changed_{table} before insert on raftcoord_{table} for each row"
            " if @is_late then signal sqlstate 'HY000' set mysql_errno = 1020; end if"
        )
    return made


def overtake(database, db, call):
    """Write and read, let another transaction make the call, and then make it too."""
    execute(db, insert("before"))
    execute(db, "select * from effects")
    with database.connect() as rival:
        call(rival)
        rival.commit()
    call(db)


each_block = pytest.mark.parametrize("block", ["plain", "step", "part"])


@on("mariadb")
@each_block
@pytest.mark.parametrize("variant", ["", "session", "django"])
def test_an_old_snapshot_is_reported_and_commits_nothing(database, db, raftcoord_client, block):
    for call in CALLS.values():
        with pytest.raises(Misused) as caught, block_of(block, db, raftcoord_client):
            overtake(database, db, call)
        db.rollback()
        with suppress(Exception), block_of(block, db, raftcoord_client):
            with pytest.raises(Misused) as ignored:
                overtake(database, db, call)
            with suppress(Exception):
                execute(db, insert("after"))
        db.rollback()
        assert caught.value.fields["reason"] == ignored.value.fields["reason"] == "snapshot"
    assert (effects(database), count_rows(database, "steps")) == ([], 0)
    with block_of(block, db, raftcoord_client):
        execute(db, insert("retry"))
    assert effects(database) == ["retry"]


@on("mariadb")
@each_block
@pytest.mark.parametrize("variant", ["session", "connection", "django"])
def test_the_work_around_a_savepoint_with_an_old_snapshot_is_not_split(
    database, db, raftcoord_client, block, rollback
):
    with suppress(Exception), block_of(block, db, raftcoord_client):
        execute(db, insert("first"))
        with pytest.raises(Misused) as caught, savepoint(db):
            overtake(database, db, CALLS["send"])
        execute(db, insert("last"))
    assert caught.value.fields["reason"] == "snapshot"
    assert effects(database) == (["first", "last"] if rollback == "statement" else [])
