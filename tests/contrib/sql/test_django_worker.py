"""Django's connections in a `raftcoord worker` whose runs follow each other without a claim."""

import pytest

from raftcoord.client import Saga
from tests.cli.workers import workers_in
from tests.cluster.harness import wait_for
from tests.contrib.harness import packages
from tests.contrib.sql.databases import execute, on

pytestmark = pytest.mark.slow
APP = """
from asgiref.sync import sync_to_async
from django.conf import settings
from psycopg.conninfo import conninfo_to_dict
from raftcoord.client import Saga

options = conninfo_to_dict({url!r}, application_name="worker")
database = {{"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname")}}
settings.configure(DATABASES={{"default": database | {{"OPTIONS": options}}}})
from django.db import connection

kept = []  # or the garbage collector would close a connection that the worker has left open

def plain(message):
    connection.ensure_connection()
    kept.append(connection.connection)
    return connection.connection.info.backend_pid

async def coroutine(message):
    return await sync_to_async(plain)(message)

order = Saga("order")
for name in "first", "second":
    order.step({kind}, name=name)
"""


@on("postgres")
@pytest.mark.parametrize("kind", ["plain", "coroutine"])
def test_each_run_has_one_connection_which_ends_with_it(
    database, tmp_path, raftcoord_cluster, raftcoord_client, kind
):
    packages.load("django")
    (tmp_path / "site").symlink_to(packages.folder())
    (tmp_path / "app.py").write_text(APP.format(url=database.url(), kind=kind))
    saga = Saga("order")
    for name in "first", "second":
        saga.step(print, name=name)
    runs = [saga.start(raftcoord_client) for _ in range(3)]
    reader = database.connect("autocommit")
    query = "select pid from pg_stat_activity where application_name = 'worker'"
    with workers_in(tmp_path, raftcoord_cluster.address) as start:
        worker = start("app:order", "--concurrency=1")
        worker.expect("the worker runs")
        assert [run.wait(60) for run in runs] == ["commit"] * 3, worker.log()
        wait_for(lambda: not execute(reader, query), "the connections to close")
        assert worker.process.poll() is None
    backends = [set(run.results.values()) for run in runs]
    assert ([len(each) for each in backends], len(set.union(*backends))) == ([1] * 3, 3)
