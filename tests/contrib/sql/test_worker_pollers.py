"""`raftcoord worker` relays a poller's database, and mentions that only if it is of use."""

import time

import pytest

from raftcoord.client import Saga
from raftcoord.client.extensions import request
from raftcoord.contrib import sql
from tests.cli.workers import workers_in
from tests.client.transport.helpers import begin
from tests.cluster.harness import wait_for
from tests.contrib.harness import packages
from tests.contrib.sql.databases import on

pytestmark = pytest.mark.slow
HEAD = """
import atexit, os, sqlite3

@atexit.register
def report():
    for pool, was_open in noted:
        print('closed' if pool.closed else 'usable')
        close = pool.close
        if was_open:
            close()
        pool.close = lambda timeout: (close(timeout), print('closed'))

def noting(pool):
    noted.append((pool, not pool.closed))
    return pool

noted = []

import asyncpg, psycopg, psycopg2, sqlalchemy.orm
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from raftcoord import Poller, Saga
from raftcoord.contrib import sql

DSN = os.environ["DSN"]
database = sql.Database({source})
pollers = Poller("tenants", pause=0.1, db=database)
order = Saga("order")
order.step(lambda message: None, name="first")
"""
ADVANCE = "update tenants set position = position + 1 where id = "
PLAIN = f"""
def run(db, statement):
    cursor = (db if hasattr(db, "cursor") else db.connection).cursor()
    cursor.execute(statement)
    return cursor

@pollers.keys
def tenants(db):
    return [id for (id,) in run(db, "select id from tenants")]

@pollers.poll
def poll(tenant, db):
    run(db, f"{ADVANCE}{{tenant}}")
"""
ASYNCHRONOUS = f"""
@pollers.keys
async def tenants(db):
    return [id for (id,) in await db.fetch("select id from tenants")]

@pollers.poll
async def poll(tenant, db):
    await db.execute("{ADVANCE}$1", tenant.key)
"""
ASYNC_PSYCOPG = f"""
@pollers.keys
async def tenants(db):
    return [1, 2, 3]

@pollers.poll
async def poll(tenant, db):
    await db.execute("{ADVANCE}%s", [tenant.key])
"""
STARTING = """
@pollers.poll
def poll(tenant, db):
    if db.execute("delete from tenants").rowcount:
        sql.saga(db, order, key="1")
"""
POOL = "ConnectionPool(DSN, min_size=1, max_size=9, open=True)"
SQLITE = "lambda: sqlite3.connect(DSN.removeprefix('sqlite:///'), timeout=60)"
CLEAN_LOG = [
    "raftcoord: the worker runs app:pollers",
    "raftcoord: stopping; the running rounds get 25 s",
]


@pytest.fixture
def start(database, tmp_path, raftcoord_cluster):
    """Provide a function that starts a program on a table of three tenants."""
    packages.load("psycopg_pool")
    (tmp_path / "site").symlink_to(packages.folder())
    database.do(
        "create table tenants (id int, position int)",
        "insert into tenants values (1, 0), (2, 0), (3, 0)",
    )
    with workers_in(tmp_path, raftcoord_cluster.address) as start_worker:

        def start(source, functions, *arguments, **variables):
            (tmp_path / "app.py").write_text(HEAD.format(source=source) + functions)
            return start_worker("app:pollers", *arguments, DSN=database.url(), **variables)

        yield start


def log_after_some_rounds(worker, database):
    def has_polled():
        assert worker.process.poll() is None, worker.log()
        return database.do("select min(position) from tenants")[0][0] >= 10

    wait_for(has_polled, "ten rounds of each tenant")
    worker.stop()
    assert worker.process.wait(60) == 0
    return worker.log().splitlines()


@pytest.mark.parametrize(
    ("database", "source", "functions"),
    [
        ("postgres", POOL, PLAIN),
        ("postgres", "lambda: psycopg2.connect(DSN)", PLAIN),
        ("postgres", "sqlalchemy.create_engine(DSN.replace(':', '+psycopg2:', 1))", PLAIN),
        ("postgres", "lambda: asyncpg.connect(DSN)", ASYNCHRONOUS),
        ("sqlite", SQLITE, PLAIN),
    ],
    ids=["pool", "psycopg2", "psycopg2-engine", "asyncpg", "sqlite"],
    indirect=["database"],
)
def test_a_poller_without_an_outbox_has_a_clean_log(database, start, source, functions):
    assert log_after_some_rounds(start(source, functions), database) == CLEAN_LOG


@on("postgres")
@pytest.mark.parametrize(
    ("source", "logged"),
    [
        ("sqlalchemy.orm.sessionmaker()", "cannot be relayed"),
        ("lambda: psycopg.connect(DSN, dbname='absent')", "cannot connect"),
    ],
)
def test_a_database_that_is_not_relayed_gets_a_warning(database, start, source, logged):
    worker = start(source, PLAIN)
    worker.expect(logged)
    assert any("WARNING raftcoord.relay" in line for line in worker.log().splitlines())


@on("postgres")
@pytest.mark.parametrize(
    ("source", "functions", "states"),
    [
        ("noting(ConnectionPool(DSN, open=False))", PLAIN, ["usable", "closed"]),
        ("noting(ConnectionPool(DSN, open=True))", PLAIN, ["usable"]),
        ("noting(AsyncConnectionPool(DSN, open=False))", ASYNC_PSYCOPG, ["closed"]),
    ],
    ids=["unopened", "open", "asynchronous"],
)
def test_the_worker_closes_only_the_pools_that_it_has_opened(
    database, start, source, functions, states
):
    log = log_after_some_rounds(start(source, functions), database)
    assert log == [*CLEAN_LOG, *states]


@pytest.fixture
def credential(raftcoord_cluster):
    """Provide a credential that may only write the poller's ring."""
    with raftcoord_cluster.client(credential=begin(raftcoord_cluster)) as root:
        rule = {"verb": "write", "kind": "rings", "prefix": "tenants"}
        request(root, "PUT", "/v1/roles/poller", {"rules": [rule]})
        request(root, "PUT", "/v1/identities/poller", {"roles": ["poller"]})
        return request(root, "POST", "/v1/identities/poller/credentials").value["credential"]


@on("postgres")
def test_unused_tables_need_no_rule_for_transactions(database, start, credential):
    sql.setup(database.connect())
    worker = start(POOL, PLAIN, RAFTCOORD_CREDENTIAL=credential)
    assert log_after_some_rounds(worker, database) == CLEAN_LOG


@on("postgres")
def test_a_failing_relay_is_logged_once_its_outbox_has_a_row(database, start, credential):
    sql.setup(database.connect())
    start(POOL, STARTING, RAFTCOORD_CREDENTIAL=credential).expect("WARNING raftcoord.relay")


@on("postgres")
@pytest.mark.parametrize("is_relayed", [True, False])
def test_the_run_of_a_round_is_relayed_by_default(database, start, raftcoord_client, is_relayed):
    order = Saga("order")
    order.step(print, name="first")
    worker = start(POOL, STARTING, "app:order", *([] if is_relayed else ["--no-relay"]))
    wait_for(lambda: not database.do("select * from tenants"), "the round")
    if is_relayed:
        assert wait_for(lambda: order.get(raftcoord_client, "1"), "the run").wait(60) == "commit"
    else:
        time.sleep(0.5)
        assert order.get(raftcoord_client, "1") is None
    assert ("the worker relays the pool" in worker.log()) == is_relayed


@on("sqlite")
def test_a_database_that_a_saga_shares_has_one_relay_which_warns(start):
    hook = "order.on_commit(lambda message, db: None, name='ship', db=database)\n"
    worker = start(SQLITE, PLAIN + hook, "app:order")
    worker.expect("has no outbox yet")
    relayed = "the database of a lambda (steps/order/)"
    assert worker.log().splitlines()[1] == f"raftcoord: the worker relays {relayed}"


@on("sqlite")
def test_label_of_a_relay_names_every_saga_of_its_database(start):
    sagas = (
        "refund = Saga('refund')\n"
        "refund.step(lambda message: None, name='first')\n"
        "for saga in order, refund:\n"
        "    saga.on_commit(lambda message, db: None, name='ship', db=database)\n"
    )
    worker = start(SQLITE, PLAIN + sagas, "app:order", "app:refund")
    worker.expect("has no outbox yet")
    relayed = "the database of a lambda (steps/order/, steps/refund/)"
    assert worker.log().splitlines()[1] == f"raftcoord: the worker relays {relayed}"
