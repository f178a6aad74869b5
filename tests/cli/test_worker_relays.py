"""`raftcoord worker` as the relay of the application's databases."""

import sqlite3
import threading
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest

from raftcoord.cli.databases.base import CannotConnect, Database
from raftcoord.cli.databases.sqlite import SQLite
from raftcoord.cli.worker import relays
from raftcoord.cli.worker.stopping import Stop
from raftcoord.client import Misused, Saga
from raftcoord.contrib import sql
from raftcoord.errors import Forbidden, LimitReached
from raftcoord.testing.plugin import raftcoord_client, raftcoord_cluster
from tests.cli.workers import workers_in
from tests.cluster.harness import wait_for

__all__ = ["raftcoord_client", "raftcoord_cluster"]
pytestmark = pytest.mark.slow
APP = """
import sqlite3, threading
from raftcoord.client import Saga
from raftcoord.contrib import sql

def shop():
    return sqlite3.connect("shop.db", timeout=60)

def hanging():
    threading.Event().wait()

def down():
    raise OSError("cannot reach postgresql://app:SECRET@db/shop, nor host=db password=SECRET")

class AsynchronousPool:
    acquire = wait_closed = None

async def coroutine(message, db): ...

def saga(name, source, hook=lambda message, db: None):
    saga = Saga(name)
    saga.step(lambda message: None, name="first")
    saga.on_commit(hook, name="ship", db=sql.Database(source))
    return saga

order, refund = saga("order", shop), saga("refund", shop)
hangs, fails = saga("a", hanging), saga("b", down)
awaits = saga("c", AsynchronousPool(), coroutine)
"""
SHOP = "sqlite:///shop.db"
ORDER = Saga("order")
ORDER.step(print, name="first")


@pytest.fixture
def start(tmp_path, raftcoord_cluster):
    (tmp_path / "app.py").write_text(APP)
    with workers_in(tmp_path, raftcoord_cluster.address) as start:
        yield start


@pytest.fixture
def place(tmp_path):
    """Provide a function that adds a run to the outbox of a database."""

    def place(key, name="shop", saga=ORDER, meta=None):
        with closing(sqlite3.connect(tmp_path / f"{name}.db", timeout=60)) as db:
            sql.setup(db)
            sql.saga(db, saga, key=key, meta=meta)
            db.commit()

    return place


def await_run(client, key):
    wait_for(lambda: ORDER.get(client, key) is not None, f"the run {key}")
    return ORDER.get(client, key)


def test_one_source_gets_one_relay_which_reports_duplicates_and_rejections(
    start, place, raftcoord_client
):
    place("1")
    worker = start("app:order", "app:refund")
    assert await_run(raftcoord_client, "1").wait(60) == "commit"
    assert worker.log().count("shop()") == 1
    place("1")
    worker.expect("is a duplicate")
    place("1", meta={"other": "data"})
    worker.expect("is rejected")
    assert [line.split()[2] for line in worker.log().splitlines()[2:]] == ["WARNING", "ERROR"]


def test_it_runs_with_only_databases(start, place, raftcoord_client):
    place("1")
    place("2", "other")
    worker = start("--database", SHOP, "--database", "sqlite:///other.db")
    for key in "12":
        await_run(raftcoord_client, key)
    worker.stop()
    assert worker.process.wait(60) == 0


def test_no_relay_leaves_only_the_named_databases(start, place, raftcoord_client):
    place("1")
    place("2", "other")
    worker = start("app:order", "--no-relay", "--database", "sqlite:///other.db")
    assert await_run(raftcoord_client, "2").wait(60) == "commit"
    assert (ORDER.get(raftcoord_client, "1"), "shop()" in worker.log()) == (None, False)


def test_broken_databases_delay_neither_the_others_nor_the_stop(
    start, place, tmp_path, raftcoord_client
):
    place("1")
    (tmp_path / "empty.db").touch()
    broken = "--database", "sqlite:///missing.db", "--database", "sqlite:///empty.db"
    worker = start("app:hangs", "app:fails", "app:order", *broken)
    assert await_run(raftcoord_client, "1").wait(60) == "commit"
    for text in "cannot reach", "missing.db does not exist", "--database 2 has no outbox":
        worker.expect(text)
    assert "SECRET" not in worker.log()
    place("2", "missing")
    place("3", "empty")
    for key in "23":
        await_run(raftcoord_client, key)
    worker.expect("--database 1 works again")
    worker.stop()
    assert worker.process.wait(60) == 0, worker.log()


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        ((), ["--database"]),
        (("app:awaits",), ["AsynchronousPool", "--database DSN", "--no-relay"]),
        (("--database", "sqlite://"), ["--database names no file"]),
        (("--database", "postgres://app:SECRET@/shop?sslmod=on"), ["can never connect", "sslmod"]),
        (("--database", "host=db", "password=SECRET"), ["in quotes"]),
    ],
)
def test_what_cannot_be_relayed_is_a_usage_error(start, arguments, named):
    worker = start(*arguments)
    assert worker.process.wait(60) == 64
    assert all(text in worker.log() for text in named), worker.log()
    assert "SECRET" not in worker.log()


@pytest.mark.parametrize("remedy", [("--no-relay",), ("--database", SHOP)])
def test_either_remedy_lifts_the_refusal(start, remedy):
    worker = start("app:awaits", *remedy)
    worker.expect("the worker runs")
    assert ("check that a --database names it" in worker.log()) == ("--database" in remedy)


class Scripted(Database):
    """A database whose attempts to connect call a function."""

    error = OSError

    def __init__(self, connect):
        self._connect = connect

    @contextmanager
    def connect(self):
        yield self._connect()


def test_an_outage_is_logged_once_a_minute(raftcoord_client, monkeypatch, caplog):
    monkeypatch.setattr(relays, "RECONNECT", 0)
    stop, attempts = threading.Event(), []

    def fail():
        attempts.append(None)
        if len(attempts) == 20:
            stop.set()
        raise CannotConnect(f"attempt {len(attempts)}")

    relays.Relay("shop", Scripted(fail)).run(raftcoord_client, "", stop)
    assert len(caplog.records) == 1


@pytest.mark.parametrize("is_optional", [False, True])
def test_a_connection_without_recovery_ends_its_relay(raftcoord_client, caplog, is_optional):
    relay = relays.Relay("shop", Scripted(object), is_optional=is_optional)
    relay.run(raftcoord_client, "", threading.Event())
    errors = [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]
    assert ["--database DSN" in text for text in errors] == ([] if is_optional else [True])
    assert relay.is_failing != is_optional


@pytest.mark.parametrize("is_quiet", [False, True])
def test_a_relay_is_failing_until_it_has_connected(
    raftcoord_client, place, tmp_path, monkeypatch, is_quiet
):
    for name in "RECONNECT", "FOLLOW_EVERY", "FAILING_AFTER":
        monkeypatch.setattr(relays, name, 0)
    relay = relays.Relay("shop", SQLite(f"/{tmp_path}/shop.db"), is_quiet=is_quiet)
    stop = threading.Event()
    thread = threading.Thread(target=relay.run, args=(raftcoord_client, "", stop))
    thread.start()
    try:
        wait_for(lambda: relay.is_failing, "the failure")
        place("1")
        wait_for(lambda: not relay.is_failing, "its end")
    finally:
        stop.set()
        thread.join()


@pytest.mark.parametrize(("error", "is_failing"), [(LimitReached, False), (Forbidden, True)])
def test_a_full_cluster_neither_ends_a_relay_nor_counts_as_its_failure(
    raftcoord_client, place, tmp_path, monkeypatch, error, is_failing
):
    def follow(*_, **__):
        attempts.append(None)
        if len(attempts) == 3:
            stop.set()
        raise error("no")

    place("1")
    stop, attempts = threading.Event(), []
    for name, value in {"RECONNECT": 0, "FAILING_AFTER": 0, "follow": follow}.items():
        monkeypatch.setattr(relays, name, value)
    relay = relays.Relay("shop", SQLite(f"/{tmp_path}/shop.db"))
    relay.run(raftcoord_client, "", stop)
    assert (len(attempts), relay.is_failing) == (3, is_failing)


@pytest.fixture
def attempts(raftcoord_client, tmp_path, monkeypatch):
    """Provide a function that runs a relay on an empty outbox, with one error for each attempt."""

    def run(errors, **options):
        def follow(*_, **__):
            if not errors:
                stop.set()
                return []
            raise errors.pop(0)

        monkeypatch.setattr(relays, "follow", follow)
        stop, relay = threading.Event(), relays.Relay("shop", SQLite(f"/{path}"), **options)
        relay.run(raftcoord_client, "", stop)
        return relay

    with closing(sqlite3.connect(path := tmp_path / "unused.db")) as connection:
        sql.setup(connection)
    for name in "RECONNECT", "FOLLOW_EVERY", "FAILING_AFTER", "LOG_EVERY":
        monkeypatch.setattr(relays, name, 0)
    return run


def test_a_lost_connection_leaves_a_quiet_relay_quiet(attempts, monkeypatch, caplog):
    def backlog(connection):
        monkeypatch.setattr(sql, "backlog", original)
        raise OSError

    original = sql.backlog
    monkeypatch.setattr(sql, "backlog", backlog)
    assert not attempts([OSError(), Forbidden("no"), Forbidden("no")], is_quiet=True).is_failing
    assert caplog.messages[1:] == ["the relay of shop works again"]


@pytest.mark.parametrize("options", [{}, {"is_optional": True}, {"is_quiet": True}])
def test_missing_rights_fail_only_a_relay_that_is_needed(attempts, monkeypatch, caplog, options):
    monkeypatch.setattr(sql, "backlog", lambda _: 1 / 0)
    errors = [Misused("permission denied", reason="setup")] * 3
    if "is_quiet" in options:
        errors.append(Forbidden("no"))
    relay = attempts(errors, **options)
    assert (relay.is_failing, len(caplog.records)) == ((False, 1) if options else (True, 3))


def test_a_relay_is_failing_while_a_round_hangs(attempts, raftcoord_client, tmp_path, monkeypatch):
    def follow(*_, **__):
        for seconds in 59, 59, 61, 0:
            clock.append(clock[-1] + seconds)
            failing.append(relay.is_failing)
            yield relays.Findings([], {})
        stop.set()

    stop, clock, failing = threading.Event(), [0], []
    monkeypatch.setattr(relays, "follow", follow)
    monkeypatch.setattr(relays, "time", SimpleNamespace(monotonic=lambda: clock[-1]))
    relay = relays.Relay("shop", SQLite(f"/{tmp_path}/unused.db"))
    relay.run(raftcoord_client, "", stop)
    assert (failing, relay.is_failing) == ([False, False, True, False], False)


def test_a_hanging_database_is_logged_and_gets_only_part_of_the_stop_timeout(
    raftcoord_cluster, monkeypatch, caplog
):
    monkeypatch.setattr(relays, "STALLED_AFTER", 0.03)
    monkeypatch.setattr(relays, "FINISH_TIMEOUT", 3_600)
    monkeypatch.setattr(threading.Timer, "start", lambda _: None)  # it would end this process
    monkeypatch.setattr("raftcoord.cli.worker.stopping.hold_signals_during_forks", print)
    stop, responds = Stop(0.1), threading.Event()
    hanging = [relays.Relay("shop", Scripted(responds.wait))]
    with relays.relaying(
        hanging, relays.StepsLoop(), stop, prefix="", nodes=raftcoord_cluster.address, ca=None
    ):
        wait_for(lambda: "whether the database hangs" in caplog.text, "the warning")
        stop.request()
    responds.set()


def test_the_prefix_reaches_the_recovery(raftcoord_client, place, tmp_path, monkeypatch):
    place("1")
    stop, prefixes = threading.Event(), []

    def follow(*_, prefix, **__):
        prefixes.append(prefix)
        stop.set()
        return []

    monkeypatch.setattr(relays, "follow", follow)
    relays.Relay("shop", SQLite(f"/{tmp_path}/shop.db")).run(raftcoord_client, "shop/", stop)
    assert prefixes == ["shop/"]
