"""Faults during a request to the recipe of docs/guides/frameworks.md that RECIPE names.

`test_frameworks.py` runs this file next to the page's code, with the frameworks installed.
"""

import os
import secrets
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from importlib import import_module

import psycopg
import pytest

from raftcoord.client import GuardFailed, LockLost, LockTimeout, OutcomeUnknown, Unavailable
from raftcoord.client.locks.grants import BaseLock
from raftcoord.contrib import sql
from raftcoord.contrib.postgres.sessions import Postgres

RECIPE = os.environ["RECIPE"]
PIECES = 100
FAIL_COMMITS = """
create function fail() returns trigger language plpgsql
    as $$ begin raise 'the commit failed'; end $$;
create constraint trigger fail after update on parts initially deferred
    for each row execute function fail()
"""


@contextmanager
def sqlalchemy_site():
    take = import_module("sqlalchemy_recipe").take
    yield lambda part: (200, {"pieces": take(part)})


@contextmanager
def fastapi_site():
    from fastapi.testclient import TestClient

    def post(part):
        response = web.post(f"/take/{part}")
        return response.status_code, response.json()

    with TestClient(import_module("fastapi_recipe").app) as web:
        yield post


@contextmanager
def django_site():
    import django
    from django.db import connection
    from django.test import Client, override_settings

    def post(part):
        try:
            response = Client().post(f"/take/{part}")
        finally:
            connection.close()
        return response.status_code, response.json()

    os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
    django.setup()
    with override_settings(ALLOWED_HOSTS=["testserver"]):
        yield post


@contextmanager
def flask_site():
    def post(part):
        response = app.test_client().post(f"/take/{part}")
        return response.status_code, response.json

    app = import_module("flask_recipe").app
    app.testing = True
    yield post


@pytest.fixture
def post():
    """Provide a function from a part to status and body. It raises what would become a 500."""
    with globals()[f"{RECIPE}_site"]() as function:
        yield function


@pytest.fixture
def part():
    """Provide the name of a new part, and with it a new lock."""
    name = secrets.token_hex(4)
    with psycopg.connect("dbname=shop") as db:
        sql.setup(db)  # the commit that creates a table would take an `Interruption`
        db.execute("insert into parts values (%s, %s)", [name, PIECES])
    return name


def taken(part):
    with psycopg.connect("dbname=shop") as db:
        return PIECES - db.execute("select pieces from parts where name = %s", [part]).fetchone()[0]


class Interruption:
    """A fault that strikes once: "before the fence", "before the commit" or "after the commit"."""

    def __init__(self, monkeypatch, moment, fault, *, is_noticed=False):
        self.has_struck = False
        self._moment = moment
        self._fault = fault
        self._is_noticed = is_noticed
        self._grant = None
        real_track, real_store = BaseLock._track, Postgres._store_token
        real_commit, real_async_commit = psycopg.Connection.commit, psycopg.AsyncConnection.commit
        real_end, real_async_end = psycopg.Transaction.__exit__, psycopg.AsyncTransaction.__aexit__

        def track(lock, grant, **options):
            self._grant = self._grant or grant
            real_track(lock, grant, **options)

        async def store(db, *arguments, **options):
            if db.is_async:
                await self._async_reach("before the fence")
            else:
                self._reach("before the fence")
            await real_store(db, *arguments, **options)

        def committing(real):
            def commit(*arguments):
                self._reach("before the commit")
                result = real(*arguments)
                self._reach("after the commit")
                return result

            return commit

        def async_committing(real):
            async def commit(*arguments):
                await self._async_reach("before the commit")
                result = await real(*arguments)
                await self._async_reach("after the commit")
                return result

            return commit

        monkeypatch.setattr(BaseLock, "_track", track)
        monkeypatch.setattr(Postgres, "_store_token", store)
        monkeypatch.setattr(psycopg.Connection, "commit", committing(real_commit))
        monkeypatch.setattr(psycopg.Transaction, "__exit__", committing(real_end))
        monkeypatch.setattr(psycopg.AsyncConnection, "commit", async_committing(real_async_commit))
        monkeypatch.setattr(psycopg.AsyncTransaction, "__aexit__", async_committing(real_async_end))

    def _strike(self, moment):
        """Inject the fault if it is due. Return whether the client must now notice a loss."""
        if moment != self._moment or self._grant is None or self.has_struck:
            return False
        self.has_struck = True
        self._fault()
        return self._is_noticed

    def _reach(self, moment):
        if self._strike(moment):
            with pytest.raises(LockLost):
                self._grant.extend()

    async def _async_reach(self, moment):
        if self._strike(moment):
            with suppress(LockLost):
                await self._grant.extend()
            await self._grant.lost.wait()


def fail_writes(cluster, fault):
    if fault == "no-leader":
        # If only its proposals were rejected, the node would retry them. A retry that is in flight
        # when the request times out makes the outcome unknown.
        cluster.stop_leading()
    else:
        cluster.do(lambda server: server.node.faults.extend([fault] * 10_000))


def assert_rejected(post, part, error, status):
    if RECIPE == "sqlalchemy":  # a function, which leaves the response to its caller
        with pytest.raises(error):
            post(part)
    else:
        assert post(part)[0] == status
    assert taken(part) == 0


def test_no_update_is_lost(post, part):
    with ThreadPoolExecutor(4) as threads:
        responses = list(threads.map(post, [part] * 20))
    assert sorted(body["pieces"] for _, body in responses) == list(range(PIECES - 20, PIECES))
    assert taken(part) == 20


def test_busy_lock_is_a_conflict(post, part, raftcoord_client):
    with raftcoord_client.lock(f"parts/{part}"):
        assert_rejected(post, part, LockTimeout, 409)


@pytest.mark.parametrize(("fault", "error"), [("no-leader", Unavailable), ("lost", OutcomeUnknown)])
def test_failed_acquire_takes_nothing(post, part, raftcoord_cluster, fault, error):
    fail_writes(raftcoord_cluster, fault)
    assert_rejected(post, part, error, 503)


def test_token_below_the_databases_is_not_hidden(post, part):
    with psycopg.connect("dbname=shop") as former_cluster:
        sql.fence(former_cluster, name=f"parts/{part}", token=2**60, kind="lock")
    with pytest.raises(GuardFailed, match=str(2**60)):
        post(part)
    assert taken(part) == 0


def test_overtaken_request_takes_nothing(post, part, raftcoord_cluster, monkeypatch):
    def overtake():
        raftcoord_cluster.end_sessions()
        with raftcoord_cluster.client() as other, other.lock(f"parts/{part}") as grant:
            with psycopg.connect("dbname=shop") as db:
                sql.fence(db, grant)

    Interruption(monkeypatch, "before the fence", overtake, is_noticed=True)
    assert_rejected(post, part, LockLost, 503)
    assert post(part) == (200, {"pieces": PIECES - 1})


def test_known_loss_takes_nothing(post, part, raftcoord_cluster, monkeypatch):
    Interruption(monkeypatch, "before the fence", raftcoord_cluster.end_sessions, is_noticed=True)
    assert_rejected(post, part, LockLost, 503)


@pytest.mark.parametrize("is_noticed", [False, True])
@pytest.mark.parametrize("moment", ["before the commit", "after the commit"])
def test_commit_counts_despite_a_lost_lock(
    post, part, raftcoord_cluster, monkeypatch, moment, is_noticed
):
    loss = Interruption(monkeypatch, moment, raftcoord_cluster.end_sessions, is_noticed=is_noticed)
    assert post(part) == (200, {"pieces": PIECES - 1})
    assert loss.has_struck
    assert taken(part) == 1


@pytest.mark.parametrize("fault", ["no-leader", "lost", "silent"])
def test_commit_counts_despite_a_failed_release(post, part, raftcoord_cluster, monkeypatch, fault):
    outage = Interruption(
        monkeypatch, "after the commit", lambda: fail_writes(raftcoord_cluster, fault)
    )
    assert post(part) == (200, {"pieces": PIECES - 1})
    assert outage.has_struck
    assert taken(part) == 1
    raftcoord_cluster.do(lambda server: server.node.faults.clear())
    raftcoord_cluster.lead_again()
    raftcoord_cluster.hang_up()
    assert post(part) == (200, {"pieces": PIECES - 2}), "the lock is free after the outage"


def test_failed_commit_takes_nothing_and_frees_the_lock(post, part):
    with psycopg.connect("dbname=shop", autocommit=True) as db:
        db.execute(FAIL_COMMITS)
        try:
            with pytest.raises(Exception, match="the commit failed"):
                post(part)
        finally:
            db.execute("drop function fail cascade")
    assert taken(part) == 0
    assert post(part) == (200, {"pieces": PIECES - 1})
