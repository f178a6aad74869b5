"""Inside Django's `atomic`, a block is a savepoint, and its fence lasts until the commit."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress

import pytest

from raftcoord.client import GuardFailed, LockLost, LockTimeout
from raftcoord.contrib import sql
from tests.contrib.sql.databases import execute, on
from tests.contrib.sql.programs import MAIL, SERVERS, atomic, count_rows, effects, insert


@pytest.fixture
def db(database):
    database.do("create table effects (action varchar(100))")
    return database.connect("django")


@pytest.fixture
def lock(db, raftcoord_client):
    return lambda *names, **options: sql.Database(db.alias).lock(
        raftcoord_client, *names, **options
    )


def test_failed_block_undoes_only_its_own_work(database, db, lock, raftcoord_cluster):
    with atomic(db):
        execute(db, insert("before"))
        with pytest.raises(KeyError), lock("bolt"):
            execute(db, insert("failed"))
            raise KeyError
        with pytest.raises(LockLost), lock("nut"):
            execute(db, insert("lost"))
            raftcoord_cluster.advance(16)
        with lock("screw"):
            execute(db, insert("kept"))
        assert effects(database) == []
    assert effects(database) == ["before", "kept"]


def test_higher_token_leaves_the_transaction_usable(database, db, lock):
    with lock("bolt"):
        pass
    database.do(f"update {database.table('fences')} set token = token + 1000")
    with atomic(db):
        with pytest.raises(GuardFailed), lock("bolt"):
            pytest.fail("the block has run")
        execute(db, insert("after"))
    assert effects(database) == ["after"]


@pytest.mark.parametrize("fails", [False, True])
def test_request_takes_a_name_again_while_the_next_holder_waits(
    db, lock, raftcoord_cluster, rivals, fails
):
    def read(connection):
        with sql.Database(lambda: connection).lock(other, "bolt"):
            return sorted(execute(connection, "select action from effects"))

    with lock("bolt"):  # a rival counts as waiting at its first insert
        pass
    with raftcoord_cluster.client() as other:
        with atomic(db):
            with suppress(KeyError), lock("bolt"):
                if fails:
                    raise KeyError
            reading = rivals.start(read)
            with lock("bolt", wait=0):
                execute(db, insert("again"))
            with lock("bolt", "nut", wait=0):
                execute(db, insert("with another"))
        assert reading.result() == [("again",), ("with another",)]


@on("sqlite")
def test_blocks_nest_and_hooks_take_the_same_name(database, db, lock):
    def hook():
        with lock("bolt"):
            execute(db, insert("hook"))

    with lock("bolt"), lock("bolt"):
        execute(db, insert("inner"))
        db.on_commit(hook)
    assert effects(database) == ["hook", "inner"]


@on("postgres")
def test_failed_hook_is_logged(database, db, lock, caplog):
    with lock("bolt"):
        execute(db, insert("sold"))
        db.on_commit(lambda: 1 / 0)
    assert effects(database) == ["sold"]
    assert "ZeroDivisionError" in caplog.text


@on("sqlite")
def test_broken_block_does_not_end_in_silence(db, lock):
    with atomic(db), pytest.raises(Exception, match="error occurred"), lock("bolt"):
        db.set_rollback(True)


@on("sqlite")
@pytest.mark.parametrize("ending", ["commit", "savepoint", "request in a test"])
def test_name_is_acquired_again_after_its_transaction(db, lock, raftcoord_cluster, ending):
    def assert_busy():
        with raftcoord_cluster.client() as other, other.lock("bolt"):
            with pytest.raises(LockTimeout), lock("bolt", wait=0):
                pass

    outer = atomic(db)
    outer._from_testcase = ending == "request in a test"
    with outer:
        with suppress(KeyError), atomic(db):
            with lock("bolt"), lock("bolt"):
                pass
            if ending == "savepoint":
                raise KeyError
        if ending != "commit":
            assert_busy()
    with outer:
        assert_busy()


@on(*SERVERS)
def test_table_of_fences_is_created_outside_the_request(database, db, lock):
    with atomic(db):
        execute(db, insert("before"))
        with lock("bolt"):
            assert (count_rows(database, "fences"), effects(database)) == (0, [])
    assert count_rows(database, "fences") == 1


@on("postgres")
def test_request_that_has_created_the_schema_creates_the_table_too(database, db, lock):
    with atomic(db):
        sql.send(db, MAIL)
        with lock("bolt"):
            pass
    assert count_rows(database, "fences") == 1


@pytest.mark.parametrize("in_atomic", [False, True])
def test_concurrent_requests_lose_no_update(database, raftcoord_client, in_atomic):
    def sell(_):
        db = database.connect("django")
        shop = sql.Database(db.alias)
        for _ in range(3):
            with atomic(db) if in_atomic else nullcontext(), shop.lock(raftcoord_client, "bolt"):
                ((pieces,),) = execute(db, "select pieces from parts")
                execute(db, f"update parts set pieces = {pieces - 1}")

    database.do("create table parts as select 20 as pieces")
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(sell, range(4)))
    assert database.do("select pieces from parts") == [(8,)]
