"""A transaction with a key commits once, however often it is repeated.

`test_lost_connections` and `test_async_transactions` repeat one after each possible fault.
"""

import asyncio
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from decimal import Decimal
from importlib import import_module
from uuid import UUID

import psycopg
import pytest
from sqlalchemy import create_engine
from sqlalchemy.exc import PendingRollbackError, ProgrammingError
from sqlalchemy.orm import Session

from raftcoord.client import Misused
from raftcoord.contrib import sql
from raftcoord.contrib.sql import clean_up
from raftcoord.contrib.sql.recovery import Recovery
from raftcoord.errors import GuardFailed, Malformed, OutcomeUnknown, TransactionDecided
from tests.cluster.harness import wait_for
from tests.contrib.harness.helpers import absent_standby
from tests.contrib.harness.parts import dying_after_the_decision
from tests.contrib.sql.banks import WITHDRAWAL, each_preparing
from tests.contrib.sql.databases import DAY, age, execute, on, through
from tests.contrib.sql.pools import Pool, serve, transaction
from tests.contrib.sql.programs import Effect, count_rows, effects, isolate


def transfer(bank, key="a", request=30, *, during=lambda: None, result="receipt", **options):
    """Move 30 on new connections. Return "moved", or the result of the first commit."""
    with closing(bank.database.connect()) as east, closing(bank.other.connect()) as west:
        both = dict([("east", east), ("west", west)][:: options.pop("order", 1)])
        try:
            with sql.transaction(bank.client, both, key=key, request=request, **options) as begun:
                execute(east, WITHDRAWAL)
                execute(west, "update accounts set amount = amount + 30")
                begun.result = result
                during()
        except sql.AlreadyCommitted as earlier:
            return earlier.result
    return "moved"


@each_preparing
def test_repeat_gets_the_first_result_and_another_request_is_refused(bank):
    request = {"amount": Decimal("30.00"), "tags": {"x", "y", "z"}, "to": "Zoë"}
    receipt = {"z": "€\\'%s", "a": Decimal("0.10")}
    assert transfer(bank, UUID(int=1), request, result=receipt) == "moved"
    repeated = transfer(bank, str(UUID(int=1)), dict(reversed(request.items())), result=None)
    assert list(repeated.items()) == [("z", "€\\'%s"), ("a", "0.10")]
    with pytest.raises(sql.KeyReused, match="another request"):
        transfer(bank, UUID(int=1), request | {"to": "Zoe"})
    assert [transfer(bank, key, result=None) for key in (7, "7")] == ["moved", None]
    assert transfer(bank, "7 " + "é" * 5_000) == "moved"
    assert bank.amounts() == [10, 190]


@pytest.mark.parametrize(
    ("key", "request_", "message"),
    [
        (None, {"n": 1}, "key is None"),
        ("a", None, "request is None"),
        (" ", 1, "key is empty"),
        (b"a", 1, "decode it"),
        (True, 1, "must be a str"),
        ("a", object(), "request is not JSON"),
    ],
)
def test_wrong_argument_is_refused_before_any_connection(raftcoord_client, key, request_, message):
    with pytest.raises(Malformed, match=message):
        sql.transaction(raftcoord_client, {"east": None}, key=key, request=request_).__enter__()


@on("postgres")
def test_first_caller_gets_the_result_in_the_form_of_a_repeat(bank):
    with sql.transaction(bank.client, bank.both, key="a", request=30) as begun:
        begun.result = {"price": Decimal("1.10")}
    assert begun.result == transfer(bank) == {"price": "1.10"}
    with pytest.raises(Misused, match="inside the block"):
        begun.result = "too late"


@on("postgres")
def test_guards_of_none_are_refused(bank):
    with pytest.raises(Malformed, match="guards is None"):
        transfer(bank, guards=None)
    assert bank.amounts() == [100, 100]


@on("postgres")
def test_guard_that_has_ended_hides_no_commit(bank):
    with bank.client.lock("accounts") as grant:
        transfer(bank, guards=[grant])
    assert transfer(bank, guards=[grant]) == "receipt"
    with pytest.raises(GuardFailed):
        transfer(bank, "b", guards=[grant], during=lambda: pytest.fail("the block has run"))
    assert (transfer(bank, "b"), bank.amounts()) == ("moved", [40, 160])


def test_exceptions_cross_processes():
    for error in sql.AlreadyCommitted("a", [1]), sql.TryAgain("text"):
        copy = pickle.loads(pickle.dumps(error))
        assert (str(copy), vars(copy)) == (str(error), vars(error))


@each_preparing
def test_failure_that_no_repeat_cures_propagates_and_frees_the_key(bank):
    def fail(error):
        raise error

    unknown = OutcomeUnknown("the block's own request", reason="no-answer", idempotency_key=None)
    for error in KeyError(), TimeoutError(), ConnectionResetError(), unknown:
        with pytest.raises(type(error)):
            transfer(bank, during=lambda error=error: fail(error))
    for result in object(), "x" * 2**20, b"receipt", {7: 1}:
        with pytest.raises(Malformed, match="result"):
            transfer(bank, result=result)
    lock = bank.client.lock("accounts")
    with pytest.raises(TransactionDecided, match="guard"):
        transfer(bank, guards=[lock.acquire()], during=lock.release)
    assert (transfer(bank, request="another"), bank.amounts()) == ("moved", [70, 130])


@through(
    *(f"postgres {each}" for each in ("", "session", "django", "asyncpg", "asyncpg session")),
    *(f"mariadb {each}" for each in ("session", "mysqlconnector", "django", "asyncmy session")),
    "mysql aiomysql",
)
def test_only_a_passing_error_of_a_statement_becomes_try_again(bank, variant, raftcoord_cluster):
    async def attempt(client, pool, statement):
        async with pool.request() as db, transaction(client, key="a", east=db):
            await db.execute(statement)

    async def main(client):
        async with Pool(bank.database, variant) as pool:
            for statement in "update accounts set amount = -1", "select unknown", "select (":
                with pytest.raises(Exception, match=r"(?i)constraint|column|syntax") as caught:
                    await attempt(client, pool, statement)
                assert not isinstance(caught.value, sql.TryAgain)
            execute(bank.east, WITHDRAWAL)
            with pytest.raises(sql.TryAgain, match=r"(?i)lock"):
                await attempt(client, pool, "select * from accounts for update nowait")

    serve(raftcoord_cluster, variant, main)


@through("postgres session", "mariadb session", "mysql session", "mariadb django", "mysql")
def test_victim_of_a_deadlock_is_told_to_try_again(bank, variant, tables):
    """On MySQL, an ORM's rollback to its savepoint replaces the error."""
    both_have_one = threading.Barrier(2, timeout=60)
    connections = [bank.database.connect(variant) for _ in "ab"]

    def insert(db, action):
        if isinstance(db, Session):
            db.add(Effect(action=action))
            db.flush()
        else:
            execute(db, f"insert into effects values ('{action}')")

    def attempt(db, key):
        if "django" in variant:
            import_module("django.db").connections[db.alias] = db
        with suppress(sql.TryAgain), sql.transaction(bank.client, {"east": db}, key=key, request=1):
            insert(db, key[0])
            both_have_one.wait()
            insert(db, key[1])
            return "committed"
        return "again"

    bank.database.do("create unique index one on effects (action)")
    with ThreadPoolExecutor() as threads:
        assert sorted(threads.map(attempt, connections, ["ab", "ba"])) == ["again", "committed"]


@on("postgres")
def test_database_that_gives_no_connection_is_a_passing_fault(database, raftcoord_client, tmp_path):
    full = create_engine(database.url("psycopg"), pool_size=1, max_overflow=0, pool_timeout=0.01)
    with full.connect():
        for engine in full, create_engine(f"postgresql+psycopg:///?host={tmp_path}"):
            with pytest.raises(sql.TryAgain), Session(engine) as db:
                sql.transaction(raftcoord_client, {"east": db}, key="a", request=1).__enter__()
    full.dispose()


@on("postgres")
def test_errors_that_only_look_like_passing_ones_propagate(bank):
    def attempt(db):
        return sql.transaction(bank.client, {"east": db}, key="a", request=1)

    with pytest.raises(psycopg.OperationalError, match="65535"), attempt(bank.east):
        bank.east.execute(f"select 1 in ({', '.join(['%s'] * 70_000)})", [1] * 70_000)
    session = bank.database.connect("session")
    session.add(Effect(action="without a table"))
    with suppress(ProgrammingError):
        session.flush()
    with pytest.raises(PendingRollbackError):
        attempt(session).__enter__()


@pytest.mark.parametrize("is_bound", [False, True])
@pytest.mark.parametrize(
    "fault", ["raise lock_not_available", "perform pg_terminate_backend(pg_backend_pid())"]
)
@on("postgres")
def test_session_is_repeated_after_a_passing_fault_in_its_first_flush(
    bank, tables, fault, is_bound
):
    def attempt():
        session.add(effect)
        with sql.transaction(bank.client, {"east": session}, key="a", request=1):
            pass

    bank.database.do(
        f"create function fail() returns trigger language plpgsql as 'begin {fault}; end'",
        "create trigger fail before insert on effects execute function fail()",
    )
    engine, effect = bank.database.engine(), Effect(action="once")
    with engine.connect() as connection, Session(connection if is_bound else engine) as session:
        with pytest.raises(sql.TryAgain):
            attempt()
        bank.database.do("drop trigger fail on effects")
        attempt()
    assert effects(bank.database) == ["once"]


@on("postgres")
def test_prepare_that_no_standby_has_confirmed_is_a_passing_fault(bank):
    with sql.transaction(bank.client, {"east": bank.east}, key="first", request=1):
        pass
    with absent_standby(bank.database.server), pytest.raises(sql.TryAgain, match="canceling wait"):
        with sql.transaction(bank.client, {"east": bank.east}, key="a", request=1):
            pass


@on("postgres", "mariadb")
def test_repeats_on_a_lost_connection_end(bank):
    kill = "select pg_terminate_backend(pg_backend_pid())"
    with pytest.raises(sql.TryAgain), sql.transaction(bank.client, bank.both, key="a", request=1):
        execute(bank.east, kill if bank.database.kind == "postgres" else "kill connection_id()")
    with pytest.raises(Misused, match="open a new one"):
        sql.transaction(bank.client, bank.both, key="a", request=1).__enter__()


@through("postgres asyncpg")
def test_lost_connection_in_a_task_group_is_a_passing_fault(database, variant, raftcoord_cluster):
    async def main(client):
        async with Pool(database, variant) as pool, pool.request() as db:
            with pytest.raises(sql.TryAgain):
                async with transaction(client, key="a", east=db), asyncio.TaskGroup() as tasks:
                    tasks.create_task(db.execute("select pg_terminate_backend(pg_backend_pid())"))

    serve(raftcoord_cluster, variant, main)


@on("postgres")
def test_error_of_a_commit_hook_is_no_reason_to_repeat(bank):
    def fail():
        raise psycopg.OperationalError

    db = bank.database.connect("django")
    with pytest.raises(psycopg.OperationalError):
        with sql.transaction(bank.client, {"east": db}, key="a", request=1):
            db.on_commit(fail)


@each_preparing
def test_concurrent_duplicates_commit_once(bank):
    def answer(order):
        while True:
            with suppress(sql.TryAgain):
                return transfer(bank, order=order)

    assert bank.amounts() == [100, 100]
    with ThreadPoolExecutor(6) as threads:
        assert sorted(threads.map(answer, [1, -1] * 3)) == ["moved"] + ["receipt"] * 5
    assert bank.amounts() == [70, 130]


@each_preparing
def test_duplicate_takes_over_from_an_attempt_that_rolls_back(bank, rivals):
    def withdraw(db):
        with sql.transaction(bank.client, {"east": db}, key="a", request=30):
            execute(db, WITHDRAWAL)

    with pytest.raises(KeyError):
        with sql.transaction(bank.client, {"east": bank.east}, key="a", request=30):
            duplicate = rivals.start(withdraw)
            raise KeyError
    assert (duplicate.result(60), bank.amount()) == (None, 70)


@pytest.mark.parametrize("first", [0, 1])
@on("postgres", "mariadb")
def test_repeat_is_answered_only_when_every_database_has_committed(bank, first):
    with dying_after_the_decision():
        transfer(bank)
    for database in [bank.database, bank.other][:: 1 - 2 * first]:
        with pytest.raises(sql.TryAgain, match="recovery must finish it"):
            transfer(bank, timeout=0.5)
        wait_for(lambda it=database: bank.recover(it) == ["committed"], "the part's commit")
    assert (transfer(bank), bank.amounts()) == ("receipt", [70, 130])


@on("postgres")
def test_repeat_of_a_half_lost_commit_is_no_success(bank):
    transfer(bank)
    bank.other.do(
        "create table saved as select * from raftcoord.steps",
        "delete from raftcoord.steps",
        "update raftcoord.database set id = 'that of a restored copy'",
    )
    with pytest.raises(sql.Damaged, match="west lacks its part"):
        transfer(bank)
    bank.other.do("insert into raftcoord.steps select * from saved")
    assert transfer(bank) == "receipt"
    bank.other.do("delete from raftcoord.steps")
    age(bank.database, "steps", 35 * DAY)  # now the other row may just have been cleaned up
    assert transfer(bank) == "receipt"


@on("postgres", "mariadb")
def test_key_survives_a_change_of_the_participants(bank):
    """Two of them may also be connections to the same database."""
    twice = {"from": bank.east, "to": bank.database.connect()}
    with sql.transaction(bank.client, twice, key="a", request=30, timeout=5) as begun:
        begun.result = "first"
    assert transfer(bank) == "first"


@on("postgres")
def test_serializable_transactions_with_other_keys_do_not_conflict(bank):
    transfer(bank, "first")  # it creates the tables
    outer, inner = bank.east, bank.database.connect()
    for db in outer, inner:
        isolate(bank.database, db, "serializable")
    with sql.transaction(bank.client, {"east": outer}, key="a", request=1) as one:
        with sql.transaction(bank.client, {"east": inner}, key="b", request=1) as other:
            one.result = other.result = 1
    assert count_rows(bank.database, "steps") == 3


@each_preparing
def test_result_is_stored_despite_a_change_of_role_or_database(bank):
    is_postgres = bank.database.kind == "postgres"
    with sql.transaction(bank.client, {"east": bank.east}, key="a", request=30) as begun:
        execute(bank.east, "set local role pg_monitor" if is_postgres else "use mysql")
        begun.result = "stored"
    assert transfer(bank) == "stored"


@pytest.mark.parametrize("prefix", ["", "shop/"])
@on("postgres", "mariadb")
def test_recovery_deletes_a_key_after_35_days_in_slices(
    bank, raftcoord_cluster, monkeypatch, prefix
):
    def commit(key):
        with sql.transaction(bank.client, {"east": bank.east}, key=key, request=1, prefix=prefix):
            pass

    monkeypatch.setattr(clean_up, "SLICE", 2)
    for key in range(5):
        commit(key)
    raftcoord_cluster.advance(2 * DAY)
    age(bank.database, "steps", 34 * DAY)
    sql.recover(bank.client, bank.east, prefix=prefix)
    with pytest.raises(sql.AlreadyCommitted):
        commit(0)
    age(bank.database, "steps", 2 * DAY)
    recovery = Recovery(bank.client, bank.east, prefix)
    recovery.run(0)
    left = []
    while recovery.clean_up():
        left.append(count_rows(bank.database, "steps"))
    assert (left[-2:], count_rows(bank.database, "steps")) == ([3, 1], 0)
    commit(0)
