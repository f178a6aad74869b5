"""`raftcoord worker` relays each kind of database server."""

import pytest

from raftcoord.contrib import sql
from tests.cli.workers import workers_in
from tests.client.sagas.helpers import Order
from tests.contrib.sql.databases import on

pytestmark = [pytest.mark.usefixtures("tables"), pytest.mark.slow]
APP = """
import {driver}
from raftcoord.client import Saga
from raftcoord.contrib import sql

order = Saga("order")
order.step(print, name="first")
shop = sql.Database(lambda: {driver}.connect({url!r}))
order.on_commit(lambda message, db: None, name="ship", db=shop)
"""
ASYNCHRONOUS_APP = """
import asyncio, functools, aiosqlite
from raftcoord.client import Saga
from raftcoord.contrib import sql

note = functools.cache(lambda loop: print("a new loop"))

async def connect():
    note(asyncio.get_running_loop())
    return await aiosqlite.connect({path!r}, timeout=60)

async def first(message):
    note(asyncio.get_running_loop())

async def ship(message, db): ...

order = Saga("order")
order.step(first)
order.on_commit(ship, db=sql.Database(connect))
"""


@pytest.fixture
def start(database, tmp_path, raftcoord_cluster):
    db = database.connect()
    for _ in range(2):
        sql.saga(db, Order(), key="42")
    db.commit()
    with workers_in(tmp_path, raftcoord_cluster.address) as start:
        yield start


@on("postgres", "mariadb")
def test_a_named_database_is_relayed(database, start):
    worker = start("--database", database.url(), "--log-level", "info")
    worker.expect("is a duplicate")
    worker.stop()
    assert (worker.process.wait(60), worker.log().count("is sent")) == (0, 1)


@on("postgres")
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_a_function_is_relayed(database, start, tmp_path, driver):
    (tmp_path / "app.py").write_text(APP.format(driver=driver, url=database.url()))
    start("app:order").expect("is a duplicate")


@on("sqlite")
def test_asynchronous_function_is_relayed_in_the_loop_of_its_steps(database, start, tmp_path):
    (tmp_path / "app.py").write_text(ASYNCHRONOUS_APP.format(path=database.name))
    worker = start("app:order")
    worker.expect("is a duplicate")
    worker.stop()
    assert worker.process.wait(60) == 0  # an open connection's thread would prevent the exit
    assert (worker.log().count("Traceback"), worker.log().count("a new loop")) == (0, 1)
