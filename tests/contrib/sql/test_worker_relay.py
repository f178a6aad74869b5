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
@pytest.mark.parametrize(
    ("driver", "logged"), [("psycopg", "is a duplicate"), ("psycopg2", "--database DSN")]
)
def test_a_function_is_relayed_unless_it_uses_psycopg2(database, start, tmp_path, driver, logged):
    (tmp_path / "app.py").write_text(APP.format(driver=driver, url=database.url()))
    start("app:order").expect(logged)
