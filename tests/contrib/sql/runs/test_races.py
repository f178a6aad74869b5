"""An operation that waits for the row's lock acts as if it had begun after the holder's end."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import product
from unittest.mock import patch

import pytest

from raftcoord.contrib import sql
from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.runs import table
from tests.contrib.sql.databases import on
from tests.contrib.sql.programs import isolate
from tests.contrib.sql.runs.model import OF_APPLICATION, Model, transitions
from tests.contrib.sql.runs.parties import KEY, Died, Party, checkout, each_level

CRITICAL = (
    Model(reached=1, is_bound=True),  # a signal, a cancel and the deadline
    Model(reached=2, value="payment 1", is_bound=True),  # a cancel and the commit
)


class Race:
    """Two parties, of which the rival has a thread."""

    def __init__(self, database, level, pool):
        self.holder, self.rival = Party(database.connect()), Party(database.connect())
        self._database, self._level, self._pool = database, level, pool
        self._observer = Party(database.connect())
        self._has_begun = threading.Event()
        sql.setup(self.holder.connection)
        for party in self.holder, self.rival:
            isolate(database, party.connection, level)
        if database.kind == "sqlite":  # it cannot list its waiters
            self.rival.connection.set_trace_callback(
                lambda statement: statement == "begin immediate" and self._has_begun.set()
            )

    def start(self, operation):
        """Return the future of a rival's answer, once that rival waits for a lock."""
        self._has_begun.clear()
        before = self._waiters()
        future = self._pool.submit(self.retrying, operation)
        while not self._has_begun.wait(0.001) and self._waiters() == before:
            assert not future.done(), f"{operation} did not wait, but gave {future.result()}"
        return future

    def _waiters(self):
        if self._database.kind == "sqlite":
            return 0
        query = "show global status like 'Innodb_row_lock_current_waits'"
        if self._database.kind == "postgres":
            query = "select count(*) from pg_locks where not granted"
        return int(self._observer.execute(query)[0][-1])

    def retrying(self, operation):
        """Retry once after the errors that the documents leave to the application."""
        try:
            return self.rival.do(operation)
        except Exception as error:
            if not databases.blocking(self.rival.connection).is_conflict(error):
                raise
            assert operation in OF_APPLICATION, "a worker retries by itself"
            assert self._level == "repeatable read"
        return self.rival.do(operation)

    def run(self, first, second, *, commits):
        """Start `second` while `first` has written the row. Return the answer to `second`."""
        update, futures = table.update, []

        async def holding(db, *rows):
            await update(db, *rows)
            if db.connection is self.holder.connection:
                futures.append(self.start(second))
                if not commits:
                    raise Died

        with patch.object(table, "update", holding), suppress(Died):
            self.holder.do(first)
        return futures[0].result(60)


@pytest.fixture
def race(database, level):
    with ThreadPoolExecutor(1) as pool:
        made = Race(database, level, pool)
        try:
            yield made
        finally:
            made.holder.connection.close()  # frees a failed test's rival


@each_level()
@pytest.mark.parametrize(
    "states", ["critical", pytest.param("other", marks=pytest.mark.before_release)]
)
def test_each_operation_behind_each_change(race, states):
    holder = race.holder
    holder.do("begin")
    rows, count = {Model(): holder.row()}, 0
    for run, first in transitions(Model()):
        changed = run.after(first)[0]
        # The two signals differ only in their value.
        if changed == run or run not in rows or first in ("lose", "other signal"):
            continue
        holder.restore(rows[run])
        holder.do(first)
        rows.setdefault(changed, holder.row())
        if (run in CRITICAL) != (states == "critical"):
            continue
        for second, commits in product(run.operations(), (True, False)):
            before = changed if commits else run
            if second == "lose" or second not in before.operations():
                continue
            holder.restore(rows[run])
            holder.take_outbox()
            answer = race.run(first, second, commits=commits)
            after, expected = before.after(second)
            wakes = [*(run.wakes(first) if commits else []), *before.wakes(second)]
            case = run, first, second, commits
            assert (answer, holder.status()) == (expected, after.status), case
            assert sorted(holder.take_outbox(), key=len) == sorted(wakes, key=len), case
            count += 1
    assert count > 100


@each_level()
def test_two_first_begins_of_one_key_add_one_run(race, database):
    for second, commits in product(("begin", "other begin"), (True, False)):
        race.holder.execute(f"delete from {database.table('runs')}")
        sql.saga(race.holder.connection, checkout(), key="42", meta={"operation": "begin"})
        future = race.start(second)
        (race.holder.connection.commit if commits else race.holder.connection.rollback)()
        is_rejected = commits and second == "other begin"
        assert future.result(60) == ("TransactionExists" if is_rejected else "ok")
        assert race.holder.take_outbox() == ["run"]


@on("postgres", "mariadb")
@pytest.mark.parametrize("level", ["repeatable read"])
@pytest.mark.parametrize(("change", "late"), [("enter (commit)", "cancel"), ("abort", "signal")])
def test_an_old_snapshot_decides_nothing(race, database, change, late):
    race.holder.do("begin")
    assert sql.status(race.rival.connection, checkout(), KEY).state == "queued"
    race.rival.connection.cursor().execute(f"select * from {database.table('runs')}")
    race.holder.do(change)
    assert race.retrying(late) == "TransactionDecided"


@on("postgres", "mariadb")
@pytest.mark.parametrize("level", ["repeatable read"])
def test_a_locked_row_delays_neither_another_run_nor_a_status(race):
    saga, other = checkout(), race.rival.connection
    race.holder.do("begin")
    sql.cancel(race.holder.connection, saga, "42")
    sql.saga(race.holder.connection, saga, key="43")
    for key in "41", "425", "44":
        sql.saga(other, saga, key=key)
        sql.signal(other, saga, key, "paid", 1)
    other.commit()
    assert sql.status(other, saga, "42").state == "queued"
