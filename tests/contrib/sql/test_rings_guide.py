"""The poller of docs/guides/pollers.md stores each event once, although its worker freezes."""

import json
import signal
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import product
from urllib.parse import urlsplit

import pytest

from tests.cli.workers import workers_in
from tests.cluster.harness import wait_for
from tests.contrib.harness import packages
from tests.contrib.sql.databases import on
from tests.project.reader import examples

pytestmark = pytest.mark.slow
POLLER = examples("docs/guides/pollers.md")[0]
TENANTS, EVENTS = 20, 10
REPORT = """
from contextlib import contextmanager

@contextmanager
def report(tenant):
    try:
        yield
    except Exception:
        print(f"the round of tenant {tenant} has raised", flush=True)
        raise
"""
"""The worker's own log names only the first key that fails with each kind of error."""


class Feed(BaseHTTPRequestHandler):
    """A service with `EVENTS` events for each tenant, two a request. Tenant 0 is down."""

    def do_GET(self):
        url = urlsplit(self.path)
        after = int(url.query.removeprefix("after="))
        ids = range(after + 1, EVENTS + 1)[:2]
        self.server.on_request(url.path, after)
        self.send_response(503 if url.path == "/0" else 200)
        self.end_headers()
        self.wfile.write(json.dumps([{"id": one, "text": "it's new"} for one in ids]).encode())

    def log_message(self, *arguments):
        pass


@pytest.fixture
def feed():
    with ThreadingHTTPServer(("127.0.0.1", 0), Feed) as server:
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@on("postgres")
def test_each_event_is_stored_once(database, feed, tmp_path, raftcoord_cluster):
    def freeze_once(path, after):
        if (path, after) == ("/1", 2) and not is_frozen.is_set():
            first.process.send_signal(signal.SIGSTOP)
            is_frozen.set()

    def stored():
        return Counter(database.do("select tenant, id from events"))

    packages.load("psycopg_pool")
    (tmp_path / "site").symlink_to(packages.folder())
    options = "pause=0.1, timeout=3, around=report"
    (tmp_path / "poller.py").write_text(REPORT + POLLER.replace("pause=2", options))
    database.do(
        f"create table tenants as select generate_series(0, {TENANTS - 1}) as id",
        "create table events (tenant int, id int, text text)",
    )
    is_frozen, feed.on_request = threading.Event(), freeze_once
    variables = {"DATABASE_URL": database.url(), "FEED_URL": f"http://127.0.0.1:{feed.server_port}"}
    expected = dict.fromkeys(product(range(1, TENANTS), range(1, EVENTS + 1)), 1)
    with workers_in(tmp_path, raftcoord_cluster.address) as start:
        first = start("poller:pollers", **variables)
        assert is_frozen.wait(60), first.log()
        raftcoord_cluster.end_sessions()
        second = start("poller:pollers", **variables)
        wait_for(lambda: stored().keys() == expected.keys(), "all events")
        first.process.send_signal(signal.SIGCONT)
        wait_for(lambda: "the round of tenant 1 has raised" in first.log(), "the late round")
        wait_for(lambda: "503 Server Error" in second.log(), "the failing tenant")
    assert stored() == expected
