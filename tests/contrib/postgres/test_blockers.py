"""A timeout names the abandoned prepared part that has caused it, and no other."""

import asyncio
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest
from psycopg import errors
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.orm import Session

from raftcoord.client import Client
from raftcoord.contrib import postgres, sql
from raftcoord.contrib.postgres import blockers
from raftcoord.errors import TransactionDecided
from tests.cluster.harness import wait_for
from tests.contrib.harness.servers import USER, Bouncer, Server
from tests.contrib.postgres.helpers import DO
from tests.contrib.postgres.services import DRIVERS, Service, service

GID = "raftcoord:test-0:1:east"
SHORT = 0.2
DEBIT = "update accounts set balance = balance - 1"
FENCE = "update raftcoord.fences set token = token"
TABLES = f"""{postgres.SETUP}
create table accounts (id int unique initially deferred, balance int);
create table transfers (id int primary key);
insert into accounts values (1, 100);
insert into raftcoord.fences values ('other', 'stock', 1);
grant all on accounts, raftcoord.fences, raftcoord.steps to public;
"""
each_driver = pytest.mark.parametrize("driver", ["psycopg", "async-psycopg", *DRIVERS])


@pytest.fixture(scope="module")
def host(preparing: Server) -> Server:
    with preparing.connect(autocommit=True) as admin:
        admin.execute("create role app login")
        admin.execute("create database west")
    for name in ("postgres", "west"):
        with preparing.connect(dbname=name) as db:
            db.execute(TABLES)
    return preparing


@pytest.fixture(autouse=True)
def no_minimum_age(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blockers, "MIN_AGE", 0.0)


@pytest.fixture
def abandon(host: Server) -> Iterator[Callable[..., None]]:
    """Provide a function that prepares a statement and disconnects, as a dying client does."""

    def abandon(statement: str, gid: str = GID, dbname: str = "postgres") -> None:
        with host.connect(dbname=dbname, autocommit=True) as dying:
            dying.execute(f"begin; {statement}; prepare transaction '{gid}'")

    yield abandon
    for gid, dbname in host.do("select gid, database from pg_prepared_xacts"):
        with host.connect(dbname=dbname, autocommit=True) as admin:
            admin.execute(f"rollback prepared '{gid}'")


@pytest.fixture
def time_out(host: Server, raftcoord_client: Client) -> Callable[..., str]:
    """Provide a function that returns the message of a transaction that times out."""

    def time_out(statement: str, dsn: str = host.dsn) -> str:
        with psycopg.connect(dsn) as db, pytest.raises(TransactionDecided) as caught:
            with sql.transaction(raftcoord_client, {"east": db}, timeout=SHORT) as begun:
                db.execute(statement)
        aborted = {"state": "aborted", "decision": "abort", "reason": "timeout"}
        assert caught.value.fields == {"id": begun.id, **aborted}
        return str(caught.value)

    return time_out


def is_blamed(message: str) -> bool:
    return GID in message and "raftcoord tx recover" in message


def shown(error: BaseException) -> str:
    return "".join(traceback.format_exception_only(error))


def driver_timeout(host: Server, driver: str, work: Callable, user: str = USER) -> str:
    """Return the end of the traceback of work that times out. Its connection must stay usable."""

    async def main() -> str:
        async with service(host, driver, user, lock_timeout="20") as db:
            with pytest.raises(Exception, match="due to lock timeout") as caught:
                await work(db)
            async with db.transaction():
                await db.execute("select")
        return shown(caught.value)

    return asyncio.run(main())


async def debit_in_step(db: Service) -> None:
    async with db.step(DO):
        await db.execute(DEBIT)


async def fence(db: Service) -> None:
    async with db.transaction():
        await db.fence(name="stock", token=2)


@pytest.mark.parametrize(
    ("abandoned", "waiting"),
    [
        (DEBIT, DEBIT),
        (f"savepoint orm; {DEBIT}; release orm", DEBIT),
        ("select from accounts for share", "delete from accounts"),
        ("insert into transfers values (1)", "insert into transfers values (1)"),
        ("insert into accounts values (2, 0)", "insert into accounts values (2, 0)"),
        (DEBIT, f"do $$ begin {DEBIT}; end $$"),
        ("lock accounts", "select from accounts"),
        ("select pg_advisory_xact_lock(7)", "select pg_advisory_xact_lock(7)"),
    ],
    ids=["row", "savepoint", "shared", "index", "prepare", "function", "table", "advisory"],
)
def test_transaction_names_the_part(abandon, time_out, abandoned: str, waiting: str) -> None:
    abandon(abandoned)
    message = time_out(waiting)
    assert is_blamed(message)
    assert "in the same order" in message  # a live branch may wait in a deadlock


def test_part_is_named_after_a_restart_and_at_the_default_age(
    host: Server, abandon, time_out, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.undo()
    abandon("insert into transfers values (1)", gid="raftcoord:test-0:2:older")
    abandon(DEBIT)
    host.restart()
    wait_for(lambda: is_blamed(time_out(DEBIT)), "the diagnosis")


@pytest.mark.parametrize("first", [DEBIT, "lock accounts"], ids=["row", "table"])
def test_part_is_named_behind_another_waiter(host: Server, abandon, time_out, first: str) -> None:
    abandon(DEBIT)
    with ThreadPoolExecutor(1) as thread, closing(host.connect()) as waiter:
        waiting = thread.submit(waiter.execute, first)
        try:
            wait_for(
                lambda: host.do("select 1 from pg_locks where not granted"), "the first waiter"
            )
            assert is_blamed(time_out(DEBIT))
        finally:
            waiter.cancel()
            waiting.exception()


@pytest.mark.parametrize(
    "innocent",
    [
        {"statement": "insert into transfers values (1)"},
        {"statement": "select from accounts"},
    ],
    ids=["other-table", "reader"],
)
def test_part_is_not_blamed_for_another_programs_locks(abandon, time_out, innocent) -> None:
    abandon(**innocent)
    abandon(DEBIT, gid="another program")
    assert "recover" not in time_out(DEBIT)


def test_part_of_another_database_is_not_blamed(abandon, time_out) -> None:
    abandon("lock accounts", dbname="west")
    abandon("lock accounts", gid="another program")
    assert "recover" not in time_out(DEBIT)


def test_part_is_not_blamed_for_a_slow_query(abandon, time_out) -> None:
    abandon(DEBIT)
    assert "recover" not in time_out("select pg_sleep(9) from accounts")


def test_young_part_is_not_blamed(
    host: Server, abandon, time_out, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blockers, "MIN_AGE", 600.0)
    abandon(f"{DEBIT}; {FENCE}")
    assert "recover" not in time_out(DEBIT)
    assert "recover" not in driver_timeout(host, "psycopg", debit_in_step)


@pytest.mark.parametrize("blocked", ["postgres", "west"])
def test_only_the_failed_database_of_an_orm_is_searched(
    host: Server, raftcoord_client: Client, abandon, blocked: str
) -> None:
    def session(name: str) -> Session:
        options = {"creator": lambda: host.connect(dbname=name), "poolclass": NullPool}
        return Session(create_engine("postgresql+psycopg://", **options))

    abandon(DEBIT, gid="another program")
    abandon(DEBIT, dbname="west")
    with session("postgres") as east, session("west") as west:
        sessions = {"postgres": east, "west": west}
        with pytest.raises(TransactionDecided) as caught:
            with sql.transaction(raftcoord_client, sessions, timeout=SHORT):
                sessions[blocked].execute(text(DEBIT))
    assert is_blamed(str(caught.value)) == (blocked == "west")


def test_branch_names_the_part(host: Server, raftcoord_client: Client, abandon) -> None:
    abandon(DEBIT)
    begun = raftcoord_client.tcc({"east": None}, timeout=SHORT)
    with host.connect() as db, pytest.raises(TransactionDecided) as caught:
        with sql.branch(raftcoord_client, begun.id, "east", db):
            db.execute(DEBIT)
    assert is_blamed(str(caught.value))


def test_lower_timeout_keeps_its_error_and_gets_one_note(
    host: Server, raftcoord_client: Client, abandon
) -> None:
    abandon(f"{DEBIT}; {FENCE}")
    with host.connect(options="-c lock_timeout=20") as db:
        for work in (lambda: db.execute(DEBIT), lambda: sql.fence(db, name="stock", token=2)):
            with pytest.raises(errors.LockNotAvailable) as caught:
                with sql.transaction(raftcoord_client, {"east": db}):
                    work()
            assert sum(map(is_blamed, caught.value.__notes__)) == 1
            assert GID not in str(caught.value)


@each_driver
def test_step_names_the_part_and_fence_the_remedy(host: Server, abandon, driver: str) -> None:
    abandon(f"{DEBIT}; {FENCE}")
    assert is_blamed(driver_timeout(host, driver, debit_in_step, user="app"))
    assert "raftcoord tx recover" in driver_timeout(host, driver, fence, user="app")


def test_step_does_not_blame_another_program(host: Server, abandon) -> None:
    abandon("insert into transfers values (1)")
    abandon(DEBIT, gid="another program")
    assert "recover" not in driver_timeout(host, "asyncpg", debit_in_step)


def test_part_is_named_among_many_tables_and_with_any_date_style(host: Server, abandon) -> None:
    with host.connect(autocommit=True) as admin:
        admin.execute("create database large")
    with host.connect(dbname="large", autocommit=True) as admin:
        admin.execute(TABLES)
        for number in range(40):
            names = (f"t{number}_{each}" for each in range(50))
            admin.execute(";".join(f"create table {name} (id int unique)" for name in names))
    touched = ";".join(f"insert into t0_{each} values (1)" for each in range(50))
    abandon(f"{touched}; {DEBIT}", dbname="large")
    options = "-c lock_timeout=20 -c DateStyle=German"
    with host.connect(dbname="large", options=options) as db:
        with pytest.raises(errors.LockNotAvailable) as caught, sql.step(db, DO):
            sql.fence(db, name="other", token=1)
            db.execute(DEBIT)
    assert is_blamed(shown(caught.value))


@pytest.mark.parametrize(
    "right",
    [
        *(
            f"select on {name}"
            for name in ("pg_locks", "pg_prepared_xacts", "pg_class", "pg_index")
        ),
        *(f"execute on function {name}()" for name in ("pg_lock_status", "pg_prepared_xact")),
    ],
)
def test_role_that_may_not_search_gets_the_plain_error(
    host: Server, abandon, time_out, right: str
) -> None:
    host.do(f"revoke {right} from public")
    try:
        abandon(DEBIT)
        assert "recover" not in time_out(DEBIT, f"{host.dsn} user=app")
        for driver in ("psycopg", "async-psycopg"):
            assert "recover" not in driver_timeout(host, driver, debit_in_step, user="app")
    finally:
        host.do(f"grant {right} to public")


@pytest.mark.parametrize("function", ["step", "transaction"])
def test_search_does_not_queue_in_a_full_pool(
    host: Server, raftcoord_client: Client, abandon, function: str
) -> None:
    """A waiter takes the only server connection as soon as the failed transaction has ended."""

    def block_behind_a_waiter() -> None:
        thread.submit(waiter.execute, DEBIT)
        wait_for(bouncer.waiting, "the waiter")
        db.execute("set local lock_timeout = 20")
        db.execute(DEBIT)

    abandon(DEBIT)
    with (
        ThreadPoolExecutor(1) as thread,
        closing(Bouncer(host, "default_pool_size = 1", "query_wait_timeout = 20")) as bouncer,
    ):
        db, waiter = (psycopg.connect(bouncer.dsn(USER)) for _ in range(2))
        blocks = {
            "step": sql.step(db, DO),
            "transaction": sql.transaction(raftcoord_client, {"east": db}),
        }
        with pytest.raises(errors.LockNotAvailable) as caught, blocks[function]:
            block_behind_a_waiter()
        assert is_blamed(shown(caught.value))
    db.close()
    waiter.close()
