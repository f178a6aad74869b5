"""The round trips of a saga's relay and steps, as PgBouncer counts them in transaction mode."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

import psycopg
import pytest
from psycopg.rows import dict_row
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import sessionmaker

from raftcoord.client import Misused, Saga
from raftcoord.contrib import postgres, sql
from raftcoord.contrib.sql import cursor, recovery
from tests.contrib.harness.servers import USER, Bouncer, Server

ORDER = Saga("order")
ORDER.step(print, name="note")


@pytest.fixture
def bouncer(server: Server) -> Iterator[Bouncer]:
    server.do(postgres.SETUP)
    with closing(Bouncer(server)) as made:
        yield made


def url(bouncer, driver):
    return f"postgresql+{driver}://{USER}@:6432/alias?host={bouncer.folder}"


@contextmanager
def costing(bouncer, *, most):
    """Fail if the block takes more round trips. PgBouncer counts each of them as a query."""

    def total():
        with psycopg.connect(bouncer.dsn(USER, "pgbouncer"), autocommit=True) as console:
            pools = psycopg.ClientCursor(console, row_factory=dict_row).execute("show stats")
            return sum(each["total_query_count"] for each in pools if each["database"] == "alias")

    before = total()
    yield
    assert 0 < total() - before <= most


def add_runs(server, saga, count):
    with server.connect() as db:
        for _ in range(count):
            sql.saga(db, saga)


@pytest.mark.parametrize(
    ("driver", "empty", "one_run", "three_runs"),
    [
        ("psycopg", 2, 14, 22),
        ("psycopg_async", 2, 14, 22),
        ("psycopg2", 8, 20, 28),
        ("asyncpg", 8, 20, 28),
    ],
)
def test_round_trips_of_a_delivery(
    server, bouncer, raftcoord_client, monkeypatch, driver, empty, one_run, three_runs
):
    for name in "MIN_PAUSE", "MAX_PAUSE":  # only the first look is a full one
        monkeypatch.setattr(cursor, name, 3_600)
    monkeypatch.setattr(cursor, "RECENT", 3_600)
    create = create_async_engine if "async" in driver else create_engine
    with sql.Database(create(url(bouncer, driver))).connect_relay() as connection:
        relay = recovery.Recovery(raftcoord_client, connection)
        add_runs(server, ORDER, 1)
        assert len(relay.deliver(0)) == 1
        for runs, most in (0, empty), (1, one_run), (3, three_runs):
            add_runs(server, ORDER, runs)
            with costing(bouncer, most=most):
                assert len(relay.deliver(0)) == runs
    assert server.do("select key from raftcoord.queue") == []


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_round_trips_of_three_steps(server, bouncer, raftcoord_client, driver):
    def insert(message, db):
        db.execute(
            text("insert into effects (participant) values (:a)"), {"a": message.participant}
        )

    engine = create_engine(url(bouncer, driver))
    engine.connect().close()  # SQLAlchemy inspects the server once
    shop = sql.Database(sessionmaker(engine))
    saga = Saga("order")
    for name in "abc":
        saga.step(insert, name=name, db=shop).undo(lambda message, db: None)
    with costing(bouncer, most=3 * 5):
        assert saga.run(raftcoord_client, {}).decision == "commit"
    engine.dispose()
    assert server.do("select participant from effects order by id") == [("a",), ("b",), ("c",)]


def test_relay_reports_a_missing_right_while_no_row_is_due(server, raftcoord_client):
    add_runs(server, ORDER, 1)
    server.do("delete from raftcoord.queue; grant select on raftcoord.queue to app")
    with server.connect(user="app") as app, pytest.raises(Misused, match="queue to"):
        recovery.Recovery(raftcoord_client, app).deliver(0)
