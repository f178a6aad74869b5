"""A backlog delays no recovery, and rows that wait or are gone cost a relay next to nothing."""

import re
import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from raftcoord.cli.databases import following
from raftcoord.client import Message
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.contrib import sql
from raftcoord.contrib.postgres import relay as messages
from raftcoord.contrib.sql import clean_up, cursor, delivery, recovery
from raftcoord.contrib.sql.operations import records
from tests.contrib.sql.backlogs import backlog
from tests.contrib.sql.databases import DAY, age, execute, on
from tests.contrib.sql.receivers import outbox

__all__ = ["backlog", "outbox"]
URLS = {"mail": "https://mail.example/"}
OLD_ROWS = 300


@pytest.fixture
def clock(monkeypatch):
    """Provide the clock that paces full looks, which moves only when the test sets `now`."""
    made = SimpleNamespace(now=0.0, monotonic=lambda: made.now)
    monkeypatch.setattr(cursor, "time", made)
    return made


@pytest.fixture
def targets(monkeypatch):
    """Provide the list of the clients' reads of transactions."""
    request = ClusterConnection.request
    made = []

    def record(connection, method, target, *arguments, **options):
        if method == "GET" and target.startswith("/v1/transactions"):
            made.append(target)
        return request(connection, method, target, *arguments, **options)

    monkeypatch.setattr(ClusterConnection, "request", record)
    return made


def in_seconds(backlog, seconds):
    return f"interval '{seconds} s'" if backlog.is_postgres else seconds


def backdate(backlog, db, seconds):
    """Make the rows older, within the connection's transaction."""
    span = in_seconds(backlog, seconds)
    for table in {backlog.table, backlog.database.table("outbox")}:
        execute(db, f"update {table} set at = at - {span}, due = due - {span}")


def add(backlog, db, kind):
    if kind == "run":
        sql.saga(db, backlog.saga, meta={"n": 0})
    else:
        sql.send(db, URLS)  # PostgreSQL has another table for it


@pytest.fixture
def _accepting(backlog, monkeypatch):
    monkeypatch.setattr(backlog.client, "send", lambda *_, **__: backlog.client.attach(1))


@on("postgres", "sqlite")
@pytest.mark.usefixtures("_accepting")
@pytest.mark.parametrize("kind", ["run", "message"])
def test_following_relay_recovers_between_the_batches_of_a_backlog(backlog, monkeypatch, kind):
    for module in messages, records:
        monkeypatch.setattr(module, "BATCH", 2)
    monkeypatch.setattr(following, "DELIVERY", 0)
    for _ in range(5):
        add(backlog, backlog.db, kind)
    backlog.db.commit()
    recoveries = following.follow(
        backlog.client, Mock(), backlog.db, prefix="", every=0, reported=set()
    )
    assert [len(next(recoveries).parts) for _ in range(4)] == [2, 2, 1, 0]


@on("sqlite")
@pytest.mark.usefixtures("_accepting")
@pytest.mark.parametrize(
    ("rows", "milliseconds"),
    [(1, [10, 15, 22, 33, 50, 75, 100, 100]), (4, [40, 60, 90, 100]), (12, [100, 100])],
)
def test_following_relay_reads_sooner_after_a_few_rows(backlog, monkeypatch, rows, milliseconds):
    pauses = []
    clock = SimpleNamespace(monotonic=lambda: 0.0, sleep=pauses.append)
    monkeypatch.setattr(following, "time", clock)
    database = Mock(is_replaced=lambda: False)
    results = following.follow(
        backlog.client, database, backlog.db, prefix="", every=1, reported=set()
    )
    sql.setup(backlog.db)
    while len(pauses) < 2:
        next(results)
    assert pauses == [following.POLL] * 2
    for _ in range(2):
        for _ in range(rows):
            add(backlog, backlog.db, "message")
        backlog.db.commit()
        assert len(next(results).parts) == rows
        pauses.clear()
        while len(pauses) < len(milliseconds):
            next(results)
        assert [1000 * pause for pause in pauses] == pytest.approx(milliseconds, abs=1)


@on("sqlite")
@pytest.mark.parametrize(
    ("delivery", "has_waiting_order", "reads"),
    [(1, False, "read pause"), (0, False, "read read pause"), (1, True, "read read pause")],
)
def test_following_relay_pauses_after_a_delivery_that_had_enough_time(
    backlog, monkeypatch, delivery, has_waiting_order, reads
):
    events = []
    clock = SimpleNamespace(monotonic=lambda: 0.0, sleep=lambda _: events.append("pause"))
    monkeypatch.setattr(following, "time", clock)
    monkeypatch.setattr(following, "DELIVERY", delivery)
    batches = iter([[Mock()]])
    jobs = Mock(run=lambda _: [], clean_up=lambda: False, has_waiting_order=has_waiting_order)
    jobs.deliver = lambda _: events.append("read") or next(batches, [])
    monkeypatch.setattr(recovery, "Recovery", Mock(return_value=jobs))
    database = Mock(is_replaced=lambda: False)
    results = following.follow(
        backlog.client, database, backlog.db, prefix="", every=1, reported=set()
    )
    while "pause" not in events:
        next(results)
    assert events[: events.index("pause") + 1] == reads.split()


@on("postgres", "sqlite")
@pytest.mark.parametrize("rows", [1, 2])
def test_delivery_reports_rows_behind_an_unfinished_one(outbox, rows):
    outbox.failing.add(0)
    for number in range(rows):
        outbox.send(outbox.db, number)
    outbox.db.commit()
    jobs = recovery.Recovery(outbox.client, outbox.db, "", limit=following.DELIVERY)
    assert len(jobs.deliver(0)) == 1
    assert jobs.has_waiting_order == (rows > 1)


@pytest.mark.usefixtures("_accepting")
@pytest.mark.parametrize("kind", ["run", "message"])
def test_row_that_commits_late_is_found(backlog, clock, monkeypatch, kind):
    monkeypatch.setattr(cursor, "RECENT", 600)
    relay = recovery.Recovery(backlog.client, backlog.db)
    sender = backlog.database.connect()
    for lateness, pause in (0, 0), (60, 0), (3_600, cursor.MIN_PAUSE):
        add(backlog, sender, kind)
        backdate(backlog, sender, lateness)
        assert relay.deliver(0) == []
        sender.commit()
        clock.now += pause
        assert len(relay.deliver(0)) == 1


@on("postgres", "mysql", "mariadb")
def test_look_beside_an_old_snapshot_skips_the_delivered_rows(backlog, clock):
    database = backlog.database
    dump = database.connect()
    execute(dump, "set transaction isolation level repeatable read")
    execute(dump, f"select count(*) from {backlog.table}")
    for _ in range(OLD_ROWS):
        add(backlog, backlog.db, "run")
    backdate(backlog, backlog.db, 3_600)
    backlog.db.commit()
    database.do(f"delete from {backlog.table}")
    relay = recovery.Recovery(backlog.client, backlog.db)
    relay.deliver(0)
    relay._records.claim = claim = Mock(wraps=relay._records.claim)
    relay._records.may_have_rows = read = Mock(wraps=relay._records.may_have_rows)
    relay._records.first_between = survey = Mock(wraps=relay._records.first_between)
    database.do("create table other (n int)")
    relay.deliver(0)
    spans = [*read.call_args.args[0], *(call.args[:2] for call in claim.call_args_list)]
    assert (max(high - low for low, high in spans) < 1_800, survey.call_count) == (True, 0)
    clock.now += cursor.MIN_PAUSE
    relay.deliver(0)
    assert (claim.call_args.args[0], survey.call_count) == (records.HELD_BELOW, 1)


@on("mysql")
def test_mysql_reads_only_a_range_of_a_table_that_seems_empty(backlog):
    backlog.add_runs([1])
    backlog.database.do("analyze table raftcoord_outbox")
    relay = recovery.Recovery(backlog.client, backlog.db)
    relay._db._execute = statements = Mock(wraps=relay._db._execute)
    relay.deliver(0)
    queries = {call.args[0] for call in statements.call_args_list if "by due" in call.args[0]}
    plans = [backlog.database.do(f"explain format = tree {query}")[0][0] for query in queries]
    assert len(plans) >= 3
    # If both bounds are equal, MySQL shows an index lookup instead of a range scan.
    assert [plan for plan in plans if not re.search(r"range scan|using due \(due = ", plan)] == []


def test_full_looks_take_a_bounded_share_and_need_a_commit(clock):
    place = cursor.Cursor(0)
    assert place.begin(cursor.Moment(100, "a"))
    clock.now = 0.03
    place.advance(100)
    clock.now = 2.9
    assert (place.begin(cursor.Moment(103, "b")), place.position) == (False, 103 - cursor.RECENT)
    clock.now = 3.1
    assert (place.begin(cursor.Moment(104, "b")), place.position) == (True, 0)
    place.advance(104)
    clock.now = 60
    assert (place.begin(cursor.Moment(160, "b")), place.position) == (False, 104)


def test_long_run_is_rarely_checked_until_a_row_waits_for_it(backlog):
    backlog.add_runs([1], order="a")
    backlog.recover(wait=0)
    backlog.age_first_attempts(3_600)
    assert backlog.outcomes() == []
    assert backlog.rows(f"due > at + {in_seconds(backlog, 800)}") == [(True,)]
    backlog.work()
    backlog.add_runs([2], order="a")
    assert [part.outcome for part in backlog.recover(wait=0)] == ["sent"]


def test_checks_of_runs_that_rows_wait_for_have_a_bounded_rate(monkeypatch):
    monkeypatch.setattr(delivery, "time", Mock(monotonic=Mock(return_value=time.monotonic())))
    checks = delivery._Checks()
    row = Mock(age=3_600, has_next=True)
    pauses = [checks.pause_of(row) for _ in range(20_000)]
    assert pauses[:100] == [delivery.POLL] * 100
    assert sum(pause <= 60 for pause in pauses) <= 60 * delivery.CHECKS_PER_SECOND + 1
    assert max(pauses) == row.age / 4


@on("postgres")
def test_recovery_lists_no_run_that_waits_for_its_hook(backlog, monkeypatch):
    backlog.saga.on_commit(Mock(side_effect=OSError), name="mail")
    backlog.saga.run(backlog.client, {"n": 1}, wait=0)
    listed = Mock(wraps=recovery.locations_in)
    monkeypatch.setattr(recovery, "locations_in", listed)
    assert recovery._unacknowledged(backlog.client, "", "") == {}
    listed.assert_not_called()


@on("sqlite")
def test_clean_up_lists_no_further_than_the_old_steps(backlog, monkeypatch):
    client = backlog.client
    cluster = client._core.request("GET", "/v1/status").value["cluster"]
    ids = [client.saga({"approval": None}).id for _ in range(5)]
    with sql.step(backlog.db, Message(cluster, ids[1], "stock", ask="in_order")):
        pass
    age(backlog.database, "steps", 36 * DAY)
    read = []
    listed = clean_up.listed
    monkeypatch.setattr(
        clean_up, "listed", lambda *given: (read.append(one["id"]) or one for one in listed(*given))
    )
    backlog.recover()
    assert (read, backlog.database.do("select count(*) from raftcoord_steps")) == (ids[:3], [(1,)])


def test_old_marker_of_an_unfinished_transaction_is_checked_hourly(
    raftcoord_client, targets, monkeypatch
):
    async def old_markers(*_):
        return [f"{number}:db"]

    async def delete_markers(gids):
        assert not gids

    number = raftcoord_client.saga({"approval": None}).id
    parts = Mock(old_markers=old_markers, delete_markers=delete_markers)
    kept = clean_up.KeptMarkers()
    for recheck, requests in (3_600, 1), (3_600, 1), (-1, 2):
        monkeypatch.setattr(clean_up, "RECHECK", recheck)
        list(clean_up.ended_markers(raftcoord_client, parts, "", kept))
        assert len(targets) == requests
