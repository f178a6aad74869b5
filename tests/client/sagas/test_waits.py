"""The worker's side of `Saga(db=)`. tests/contrib tests the rows themselves, in each database."""

import sqlite3
from contextlib import closing, nullcontext
from functools import partial

import pytest

from raftcoord.client import Malformed, Misused, Saga, StepRefused
from raftcoord.client.sagas.beginning import begin_run
from raftcoord.client.sagas.steps import new_run
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.contrib import sql
from raftcoord.errors import UpgradeUnfinished
from raftcoord.testing import MemoryCluster
from tests.client.sagas.helpers import Hooked, finish, working

HOUR = 3_600
DAY = 24 * HOUR


class Shop:
    """An application with one order, whose database can be down for the workers."""

    def __init__(self, path, client):
        self.connect = partial(sqlite3.connect, path, timeout=30)
        self.db = sql.Database(self._connect_worker)
        self.client = client
        self.is_down = False
        with closing(self.connect()) as db:
            sql.setup(db)

    def _connect_worker(self):
        if self.is_down:
            raise OSError("down")
        return self.connect()

    def saga(self, wait=(), **script):
        """Return a saga with the step x, the wait `paid` unless `wait` is None, and the step b."""
        order = Hooked("x", options={"db": self.db, "settle": 120}, **script)
        if wait is not None:
            order.wait_for("paid", timeout=5, **dict(wait))
        order.step(order.call, name="b").undo(order.call)
        return order

    def do(self, function, order, *arguments):
        with closing(self.connect()) as db, db:
            return function(db, order, "1", *arguments)

    def relay(self):
        with closing(self.connect()) as db:
            sql.recover(self.client, db, wait=0)

    def begin(self, order):
        with closing(self.connect()) as db, db:
            sql.saga(db, order, key="1")
        self.relay()
        return order.get(self.client, "1")

    def work(self, order):
        """Attempt the run without relaying, and return the state of its row."""
        order.work(self.client, once=True)
        return self.do(sql.status, order).state


@pytest.fixture
def shop(tmp_path, client):
    return Shop(tmp_path / "shop.db", client)


def test_a_signal_ends_the_wait_and_becomes_its_result(driver, tmp_path):
    async def scenario(d):
        await d.call(order.work(d.client, once=True))
        await d.call(order.work(d.client, once=True))
        assert (order.calls, shop.do(sql.status, order).state) == ("x", "waiting")
        shop.do(sql.signal, order, "paid", "pay-1")
        await d.call(order.work(d.client, once=True))

    with driver.cluster.client() as client:
        shop, seen = Shop(tmp_path / "shop.db", client), []
        order = shop.saga(b=[seen.append], M=[lambda _: seen.append(shop.do(sql.status, order))])
        run = shop.begin(order)
        driver.run(scenario)
        assert (order.calls, run.wait(0, until="finished")) == ("xbMN", "commit")
    assert (seen[0].results, seen[1].state) == ({"paid": "pay-1"}, "committed")
    assert not any(run.attempts.values())


def test_an_early_signal_shows_only_after_its_wait(shop):
    seen = []
    order = shop.saga(x=[seen.append], b=[seen.append])
    shop.begin(order)
    shop.do(sql.signal, order, "paid", None)
    assert shop.work(order) == "committed"
    assert [message.results for message in seen] == [{}, {"paid": None}]


def test_the_commit_is_recorded_without_a_hook_and_around_sees_no_hidden_step(shop):
    seen = []
    order = Saga("order", db=shop.db, around=lambda message: seen.append(message) or nullcontext())
    order.step(lambda _: None, name="x")
    run = shop.begin(order)
    assert (shop.work(order), run.wait(0, until="finished")) == ("committed", "commit")
    assert [message.participant for message in seen] == ["x"]


@pytest.mark.parametrize("is_relayed", [True, False])
def test_a_cancel_looks_the_same_whoever_passes_it_on(shop, is_relayed):
    seen = []
    order = shop.saga(Z=[seen.append])
    run = shop.begin(order)
    shop.work(order)
    shop.do(sql.cancel, order, "declined")
    if is_relayed:
        shop.relay()
    assert (shop.work(order), order.calls, finish(run)) == ("aborted", "xXZ", "abort")
    assert (seen[0].reason, seen[0].refused_by, seen[0].results) == ("declined", None, {})


def test_a_cancel_during_the_last_step_prevents_the_commit(shop):
    order = shop.saga(None, b=[lambda _: shop.do(sql.cancel, order)])
    shop.begin(order)
    assert (shop.work(order), order.calls) == ("aborted", "xbBXZ")


@pytest.mark.parametrize(
    ("optional", "state", "calls"), [(False, "aborted", "xXZ"), (True, "committed", "xbMN")]
)
def test_advancing_the_cluster_ends_a_wait(cluster, shop, optional, state, calls):
    seen = []
    order = Hooked("x", options={"db": shop.db, "timeout": None}, Z=[seen.append], b=[seen.append])
    order.wait_for("paid", timeout=HOUR, optional=optional)
    order.step(order.call, name="b")
    run = shop.begin(order)
    for _ in range(2):
        assert shop.work(order) == "waiting"
        run.retry()
        cluster.advance(HOUR / 2)
    assert (shop.work(order), order.calls, seen[0].results) == (state, calls, {})
    assert (seen[0].reason, seen[0].refused_by) == (
        (None, None) if optional else ("timeout", "paid")
    )


def test_a_worker_ends_a_wait_by_itself(client, shop):
    order = Hooked("x", options={"db": shop.db})
    order.wait_for("paid", timeout=0.01)
    run = shop.begin(order)
    with working(order, client):
        assert finish(run) == "abort"
    assert shop.do(sql.status, order).reason == "timeout"


def test_no_function_runs_without_the_row_and_an_outage_ends_no_wait(shop):
    order = shop.saga()
    run = shop.begin(order)
    for calls, state in ("", "queued"), ("x", "waiting"):
        shop.is_down = True
        assert (shop.work(order), order.calls) == (state, calls)
        shop.is_down = False
        assert shop.work(order) == "waiting"
    run.rollback()
    shop.is_down = True
    assert (shop.work(order), order.calls) == ("waiting", "x")
    run.wait(0)
    assert "down" in run.attempts["paid"][-1]["text"]


def test_undos_get_a_signal_that_the_cluster_lacks(shop):
    seen = []
    order = shop.saga(X=[seen.append], Z=[seen.append])
    run = shop.begin(order)
    shop.work(order)
    run.rollback()
    shop.do(sql.signal, order, "paid", "pay-1")
    assert shop.work(order) == "aborted"
    assert [message.results for message in seen] == [{"paid": "pay-1"}] * 2


def test_the_row_ends_after_on_abort_and_before_the_second_undo(shop):
    order = shop.saga(None, b=[OSError("lost"), StepRefused("unknown")], Z=[OSError()])
    run = shop.begin(order)
    assert shop.work(order) == "running"
    assert "lost" in shop.do(sql.status, order).error
    assert (shop.work(order), order.calls) == ("undoing", "xbbBXZ")
    order.script["B"] = [OSError()]
    assert (shop.work(order), run.wait(0, until="finished")) == ("aborted", None)
    assert shop.do(sql.status, order).reason == "unknown"


def test_a_second_run_of_a_key_ends_without_any_function(shop):
    order = shop.saga()
    shop.begin(order)
    shop.work(order)
    with MemoryCluster() as restored, restored.client() as shop.client:
        begin = begin_run(shop.client._core.connection, new_run(order, None, "1"))
        run = shop.client.attach(shop.client._core.background.run(begin)["id"])
        for _ in range(2):
            assert (shop.work(order), order.calls) == ("waiting", "x")
        assert run.wait(0, until="finished") == "abort"


def test_a_run_keeps_what_it_began_with_when_db_and_a_wait_are_added(client, shop):
    run = Hooked().start(client)
    order = shop.saga()
    order.work(client, once=True)
    assert (order.calls, run.wait(0, until="finished")) == ("xbMN", "commit")


def test_a_worker_without_db_leaves_a_run_with_a_row_alone(shop):
    shop.begin(shop.saga(None))
    former = Hooked()
    former.work(shop.client, once=True)
    assert (former.calls, any(former.get(shop.client, "1").attempts.values())) == ("", False)


@pytest.mark.parametrize(("began_with", "state"), [(True, "waiting"), (False, "committed")])
def test_a_retired_wait_applies_only_to_the_runs_that_began_with_it(shop, began_with, state):
    order = shop.saga({"retired": True})
    shop.begin(shop.saga() if began_with else order)
    assert shop.work(order) == state
    shop.do(sql.signal, order, "paid", "pay-1")
    assert shop.work(order) == "committed"


def test_a_node_of_the_previous_release_begins_no_run_with_a_row(client, shop, monkeypatch):
    send = ClusterConnection.request

    async def rejecting(connection, method, target, body=None, **options):
        if body and "queued" in body:
            raise Malformed("unknown field", field="queued")
        return await send(connection, method, target, body, **options)

    monkeypatch.setattr(ClusterConnection, "request", rejecting)
    new = new_run(shop.saga(), None, "1")._replace(remember=False)
    with pytest.raises(UpgradeUnfinished):
        client._core.background.run(begin_run(client._core.connection, new))


def test_the_default_timeout_is_23_hours_beside_the_waits(shop):
    order = Saga("order", db=shop.db)
    order.step(print)
    assert new_run(order, None, "1").timeout == 23 * HOUR
    order.wait_for("paid", timeout=28 * DAY)
    order.wait_for("former", timeout=28 * DAY, retired=True)
    assert new_run(order, None, "1").timeout == 23 * HOUR + 28 * DAY
    with pytest.raises(Malformed, match="Shorten"):
        order.wait_for("packed", timeout=DAY)


def test_misuses_are_rejected(client, shop):
    order = shop.saga()
    for begin in order.run, order.start:
        with pytest.raises(Misused, match=r"sql\.saga"):
            begin(client, key="1")
    with pytest.raises(Misused, match=r"Saga\(db="):
        Saga("order").wait_for("paid", timeout=1)
    with pytest.raises(Malformed, match="less than 10 s"):
        order.wait_for("packed", timeout=5)
    with pytest.raises(Malformed, match="reserved"):
        order.step(print, name="(commit)")
    with pytest.raises(Malformed, match=r"sql\.Database"):
        Saga("order", db=shop.connect)
