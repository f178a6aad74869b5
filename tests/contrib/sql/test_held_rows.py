"""A backlog of runs: none times out, and those without room in the window wait in the outbox."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from click.testing import CliRunner

from raftcoord.cli import main
from raftcoord.client import Saga
from raftcoord.contrib import sql
from raftcoord.contrib.sql import held_rows, recovery, run_groups
from raftcoord.errors import Forbidden
from raftcoord.machine.transactions.windows import Windows
from tests.contrib.sql.backlogs import backlog, limit_windows
from tests.contrib.sql.databases import on, through

__all__ = ["backlog"]
WINDOW = 3


@pytest.fixture(autouse=True)
def small_windows(monkeypatch):
    limit_windows(monkeypatch, WINDOW)


@pytest.fixture
def requests(monkeypatch):
    """Provide the list of the runs that relays have tried to begin."""
    begin_run = run_groups.begin_run
    made = []

    def begin(connection, new):
        made.append(new)
        return begin_run(connection, new)

    monkeypatch.setattr(run_groups, "begin_run", begin)
    return made


def add_old_runs(backlog, numbers, **options):
    """Add runs a minute apart, by their numbers. Held rows keep their sequence to the second."""
    unit = " * interval '1 second'" if backlog.is_postgres else ""
    for number in numbers:
        backlog.add_runs([number], **options)
        shift = f"{7_200 - 60 * number}{unit}"
        newest = f"(select newest from (select max(at) newest from {backlog.table}) one)"
        backlog.update(f"due = due - {shift}, at = at - {shift} where at = {newest}")


def other_saga(backlog, rows):
    """Add runs of a second saga, and return it with the list of those that it has executed."""
    saga = Saga("other")
    seen = []
    saga.step(lambda message: seen.append(message.meta["n"]), name="note")
    for number in range(rows):
        sql.saga(backlog.db, saga, meta={"n": number})
    backlog.db.commit()
    return saga, seen


def test_backlog_outlasts_the_timeout_and_begins_oldest_first(raftcoord_cluster, backlog):
    add_old_runs(backlog, range(8))
    assert len(backlog.recover()) == WINDOW
    assert (sql.backlog(backlog.db)[:3], backlog.marked()) == ((5, 0, 0), 0)
    raftcoord_cluster.advance(7_200)
    for expected in range(3), range(3, 6), range(6, 9), [9]:
        backlog.seen.clear()
        backlog.work()
        assert sorted(backlog.seen) == list(expected)
        if expected == range(3):
            backlog.add_runs([8])  # it finds room, but must not overtake
        if expected == range(6, 9):
            backlog.add_runs([9])
        backlog.recover()
    assert backlog.rows() == []


@pytest.mark.parametrize("hashes_collide", [False, True])
def test_full_window_holds_up_no_other_saga_or_message(backlog, monkeypatch, hashes_collide):
    if hashes_collide:
        last_band = held_rows.HELD_BELOW - held_rows.BAND
        monkeypatch.setattr(held_rows, "_preferred_start", lambda _: last_band)
    add_old_runs(backlog, range(5))
    backlog.recover()
    other, seen = other_saga(backlog, 8)
    sql.saga(backlog.db, {"approval": None})
    backlog.db.commit()
    for _ in range(3):
        backlog.recover()
        other.work(backlog.client, once=True)
    assert (sorted(seen), len(backlog.rows())) == (list(range(8)), 2)


def test_held_row_stays_first_in_its_order(backlog):
    backlog.add_runs(range(WINDOW))
    backlog.add_runs([10], order="a")
    sql.saga(backlog.db, {"approval": None}, order="a")
    backlog.db.commit()
    assert backlog.outcomes() == ["sent"] * WINDOW
    assert (backlog.outcomes(), sql.backlog(backlog.db)[:3]) == ([], (1, 1, 0))
    backlog.work()
    assert [part.participant for part in backlog.recover(wait=0)] == ["note"]
    backlog.work()
    assert [part.participant for part in backlog.recover(wait=0)] == ["approval"]


def test_full_window_costs_one_request_for_each_probe(backlog, requests, monkeypatch):
    monkeypatch.setattr(held_rows, "PROBE", 3_600)
    backlog.add_runs(range(60))
    relay = recovery.Recovery(backlog.client, backlog.db)
    relay.deliver(0)
    assert len(requests) == 1 + run_groups.GROUP
    requests.clear()
    backlog.add_runs([60])
    assert (relay.deliver(0), requests) == ([], [])
    monkeypatch.setattr(held_rows, "PROBE", 0)
    assert (relay.deliver(0), len(requests)) == ([], 1)
    backlog.work()
    assert len(relay.deliver(0)) == WINDOW


@on("sqlite")
def test_claims_of_held_rows_grow_while_there_is_room(backlog, monkeypatch):
    backlog.add_runs(range(WINDOW + 60))
    backlog.recover()
    monkeypatch.setattr(Windows, "require_room", lambda *_: None)
    claim = held_rows.HeldRows.claim
    claims = []
    monkeypatch.setattr(
        held_rows.HeldRows, "claim", lambda *given: claims.append(1) or claim(*given)
    )
    assert len(backlog.recover()) == 60
    assert len(claims) < 10


@on("sqlite")
@pytest.mark.parametrize("retention", [None, 3_600])
def test_repeat_at_a_full_window_does_not_outlast_its_key(raftcoord_cluster, backlog, retention):
    saga = Saga("pay", retention=retention)
    charged = []
    saga.step(lambda message: charged.append(message.meta["n"]), name="charge")

    def place(number, key=None):
        sql.saga(backlog.db, saga, meta={"n": number}, key=key)
        backlog.db.commit()
        backlog.recover()

    place(0, "0")
    saga.work(backlog.client, once=True)
    for number in range(1, WINDOW + 2):
        place(number)
    place(0, "0")
    assert len(backlog.rows()) == (1 if retention else 2)
    raftcoord_cluster.advance(7_200)
    for _ in range(2):
        saga.work(backlog.client, once=True)
        backlog.recover()
    assert (sorted(charged), backlog.rows()) == (list(range(WINDOW + 2)), [])


def test_concurrent_relays_begin_each_held_run_once(backlog):
    backlog.add_runs(range(20))
    connections = [backlog.database.connect() for _ in range(3)]
    with ThreadPoolExecutor() as pool:
        while backlog.rows():
            found = pool.map(lambda db: sql.recover(backlog.client, db), connections)
            assert 0 < sum(map(len, found)) <= WINDOW
            backlog.work()
    assert sorted(backlog.seen) == list(range(20))


def test_row_that_another_relay_marks_meanwhile_is_not_held_back(backlog, monkeypatch):
    hold = held_rows._hold

    def mark_first(row, band):
        backlog.update("began = at")
        hold(row, band)

    backlog.add_runs(range(WINDOW + 1))
    monkeypatch.setattr(held_rows, "_hold", mark_first)
    backlog.recover()
    assert backlog.rows("due > at") == [(True,)]


@on("sqlite")
def test_rejected_row_stays_rejected_beside_held_ones(backlog, monkeypatch):
    begin_run = run_groups.begin_run

    def forbid(connection, new):
        if new.options["meta"]["n"] == 5:
            raise Forbidden("not this one")
        return begin_run(connection, new)

    monkeypatch.setattr(run_groups, "begin_run", forbid)
    add_old_runs(backlog, range(6))
    backlog.recover()
    backlog.update("due = at where error is not null")
    assert [part.outcome for part in backlog.recover()] == ["rejected"]


@on("sqlite")
def test_unreadable_held_row_is_rejected_and_holds_up_no_other(backlog):
    add_old_runs(backlog, range(WINDOW + 2))
    backlog.recover()
    backlog.update(f"arguments = '[]' where arguments ->> '$.meta.n' = {WINDOW}")
    backlog.work()
    assert [part.outcome for part in backlog.recover()] == ["sent", "rejected"]


def test_row_behind_a_rarely_checked_run_shows_a_dead_relay(backlog):
    backlog.add_runs([0], order="a")
    backlog.recover(wait=0)
    backlog.add_runs([1], order="a")
    hour = "interval '1 hour'" if backlog.is_postgres else "3600"
    backlog.update(f"due = due + {hour} where began is not null")
    backlog.update(f"due = due - {hour} where began is null")
    assert sql.backlog(backlog.db).age > 3_000
    backlog.recover(wait=0)
    assert sql.backlog(backlog.db).age < 3_000


def test_check_of_the_backlog_names_the_full_window(backlog):
    add_old_runs(backlog, range(WINDOW + 2))
    backlog.recover()
    words = ["tx", "backlog", "--dsn", backlog.database.url(), "--max-age"]
    assert CliRunner().invoke(main, [*words, "2h"]).exit_code == 0
    late = CliRunner().invoke(main, [*words, "1h"])
    assert late.exit_code == 1
    assert "2 rows are held back" in late.stderr
    assert "the window of steps/order/ was full" in late.stderr
    assert "s behind" not in late.stderr


@through("postgres psycopg2", "postgres asyncpg", "postgres psycopg_async", "sqlite aiosqlite")
def test_rows_are_held_back_through_each_driver(backlog, database, variant):
    backlog.add_runs(range(WINDOW + 1))
    backlog.add_runs([10, 11], order="a")
    with sql.Database(database.engine(variant)).connect_relay() as connection:
        assert len(sql.recover(backlog.client, connection, wait=0)) == WINDOW
        assert sql.backlog(connection)[:3] == (2, 1, 0)
        backlog.work()
        assert len(sql.recover(backlog.client, connection, wait=0)) == 2
