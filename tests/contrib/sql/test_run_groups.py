"""Runs in the outbox that begin together, and behave as if they had begun one by one."""

import asyncio
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

from raftcoord.client import Misused, OutcomeUnknown, Unavailable
from raftcoord.contrib import sql
from raftcoord.contrib.sql import databases, recovery, run_groups
from raftcoord.contrib.sql.run_groups import GROUP
from raftcoord.errors import Forbidden, RateLimited
from tests.contrib.sql.backlogs import TICK, backlog
from tests.contrib.sql.databases import execute, on

__all__ = ["backlog"]


@pytest.fixture
def intercept(monkeypatch):
    """Provide a function that awaits `before(number)` ahead of each request, counted from 0."""

    def install(before):
        begin_run, numbers = run_groups.begin_run, count()

        async def begin(*arguments):
            await before(next(numbers))
            return await begin_run(*arguments)

        monkeypatch.setattr(run_groups, "begin_run", begin)
        return numbers

    return install


def log_entries(cluster):
    return cluster.do(lambda server: server.machine.applied)


@pytest.mark.parametrize("has_orders", [False, True])
def test_rows_of_a_backlog_share_log_entries(raftcoord_cluster, backlog, has_orders):
    for number in range(200):
        order = str(number) if has_orders else None
        sql.saga(backlog.db, backlog.saga, meta={"n": number}, order=order)
    backlog.db.commit()
    before = log_entries(raftcoord_cluster)
    parts = recovery.Recovery(backlog.client, backlog.db).deliver(0)
    assert log_entries(raftcoord_cluster) - before <= 200 * 0.05
    assert [part.outcome for part in parts] == ["sent"] * 200
    ids = [part.transaction for part in parts]
    assert ids == sorted(set(ids))


@on("sqlite")
def test_other_kinds_of_rows_split_no_group(raftcoord_cluster, backlog):
    for number in range(20):
        backlog.add_runs([number])
        sql.saga(backlog.db, {"approval": None})
        time.sleep(TICK)
    backlog.db.commit()
    before = log_entries(raftcoord_cluster)
    parts = backlog.recover()
    assert log_entries(raftcoord_cluster) - before == 20 + 2
    assert [part.participant for part in parts] == ["note", "approval"] * 20
    states = [backlog.client.transaction_state(part.transaction) for part in parts[::2]]
    assert [state["meta"]["n"] for state in states] == list(range(20))


def test_a_run_waits_for_the_earlier_one_of_its_order(backlog):
    for order in "abc":
        backlog.add_runs(range(3), order=order)
    for number in range(3):
        backlog.outcomes()
        backlog.outcomes()
        backlog.work()
        assert backlog.seen[3 * number :] == [number] * 3


@on("sqlite")
def test_the_first_row_with_a_key_wins_even_if_its_request_is_slow(backlog, intercept):
    backlog.add_runs([0])
    backlog.add_runs([1, 1, 2], key="42")
    backlog.add_runs([3, 4])
    intercept(lambda number: asyncio.sleep(0.05 if number == 1 else 0))
    assert backlog.outcomes() == ["sent", "sent", "duplicate", "sent", "sent", "rejected"]
    backlog.work()
    assert sorted(backlog.seen) == [0, 1, 3, 4]


@on("sqlite")
def test_a_group_reports_the_row_whose_key_names_an_earlier_run(backlog):
    backlog.saga.start(backlog.client, {"n": 2}, key="2")
    for number in range(4):
        backlog.add_runs([number], key=str(number))
    assert backlog.outcomes() == ["sent", "sent", "duplicate", "sent"]


def test_a_rejected_row_is_unmarked_and_affects_no_other(backlog, intercept):
    async def forbid(number):
        if number == 2:
            raise Forbidden("not this one")

    backlog.add_runs(range(5))
    intercept(forbid)
    assert backlog.outcomes() == ["sent"] * 4 + ["rejected"]
    assert (backlog.marked(), backlog.outcomes()) == (0, ["sent"])


@on("sqlite")
@pytest.mark.parametrize(
    "arguments",
    [
        "'{'",
        "'[]'",
        "json_remove(arguments, '$.retention')",
        "json_set(arguments, '$.key', json('[]'))",
        "json_set(arguments, '$.newer_option', 1)",
        "json_set(arguments, '$.timeout', -1)",
        "json_set(arguments, '$.meta', 1)",
    ],
)
@pytest.mark.parametrize("position", [0, 2])
def test_unreadable_arguments_reject_only_their_row(backlog, arguments, position):
    backlog.add_runs(range(5))
    backlog.update(f"arguments = {arguments} where arguments ->> '$.meta.n' = {position}")
    assert backlog.outcomes() == ["sent"] * 4 + ["rejected"]
    assert (backlog.marked(), len(recovery.rejections(backlog.db))) == (0, 1)


@pytest.mark.parametrize(
    ("error", "accepted", "requests", "marked"),
    [
        (Unavailable, 0, 1, 0),
        (OutcomeUnknown, 0, 1, 1),
        (Unavailable, 3, 1 + GROUP, 0),
        (OutcomeUnknown, 3, 1 + GROUP, GROUP - 2),
    ],
)
def test_an_outage_ends_the_delivery_and_leaves_only_unsure_marks(
    backlog, intercept, error, accepted, requests, marked
):
    async def fail(number):
        if number >= accepted:
            raise error("no node")

    backlog.add_runs(range(60))
    numbers = intercept(fail)
    with pytest.raises(error):
        backlog.recover()
    assert (next(numbers), backlog.marked()) == (requests, marked)
    assert backlog.rows("error") == [(None,)] * (60 - accepted)


@on("sqlite")
def test_rows_that_exceed_a_rate_limit_together_are_sent_one_by_one(backlog, intercept):
    async def limit(number):
        if number in (3, 4):
            raise RateLimited("too fast")

    backlog.add_runs(range(5))
    intercept(limit)
    assert backlog.outcomes() == ["sent"] * 5


@on("sqlite")
def test_an_interrupt_keeps_the_outcomes_that_have_arrived(backlog, intercept, monkeypatch):
    begin_run, finished = run_groups.begin_run, []

    async def note_end(*arguments):
        finished.append(await begin_run(*arguments))
        return finished[-1]

    async def interrupt(number):
        if number == 2:
            while len(finished) < 4:
                await asyncio.sleep(0.01)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            await asyncio.Event().wait()

    backlog.add_runs(range(5))
    monkeypatch.setattr(run_groups, "begin_run", note_end)
    intercept(interrupt)
    former = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            backlog.recover()
    finally:
        signal.signal(signal.SIGINT, former)
    assert (len(backlog.rows()), backlog.marked(), backlog.outcomes()) == (1, 1, ["sent"])
    backlog.work()
    assert sorted(backlog.seen) == list(range(5))


@on("sqlite")
def test_a_client_that_is_closed_during_a_group_leaves_it_marked(backlog, intercept):
    closing = threading.Thread(target=backlog.client.close)

    async def close(number):
        if number == 4:
            closing.start()
        if number:
            await asyncio.Event().wait()

    backlog.add_runs(range(5))
    intercept(close)
    with pytest.raises(Misused):
        backlog.recover()
    closing.join()
    assert backlog.marked() == 4


def test_concurrent_relays_begin_each_run_once(backlog):
    backlog.add_runs(range(150))
    connections = [backlog.database.connect() for _ in range(3)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(backlog.drain, connections))
    backlog.work()
    assert sorted(backlog.seen) == list(range(150))


@on("postgres", "mysql", "mariadb")
def test_marking_a_group_waits_for_no_lock(backlog):
    backlog.add_runs(range(4))
    records = databases.blocking(backlog.db, begins=True).records()
    claim = records.claim(0, records.start_delivery().moment.time, 4)
    locked, marked, *others = keys = [row.key for row in claim.rows]
    records.mark_begun(marked)
    other_relay = backlog.database.connect()
    execute(other_relay, f"delete from {backlog.table} where {backlog.key} = '{locked}'")
    assert records.mark_first_attempts([*keys, "gone"]).keys() == set(others)


@on("sqlite")
def test_a_row_that_another_relay_has_marked_keeps_its_doubt(backlog, intercept):
    async def mark_meanwhile(number):
        if number == 0:
            backlog.update("began = at - 7200 where arguments ->> '$.meta.n' = 2")

    backlog.add_runs(range(5))
    intercept(mark_meanwhile)
    assert backlog.outcomes() == ["sent"] * 4 + ["rejected"]
    assert backlog.marked() == 1
