"""A real worker and relay execute an order, with an event and a fault at each point of its run.

A *point* lies before and after each of a worker's operations on the row, after each function, and
between the worker's passes. The row precedes each function, and a vote or an acknowledgement
follows it, so each gap between two writes has a point. The model checks each answer.
"""

import logging
from contextlib import nullcontext, suppress
from itertools import count
from unittest.mock import patch

import pytest

from raftcoord.client import Saga
from raftcoord.contrib import sql
from raftcoord.contrib.sql.runs.workers import Rows
from raftcoord.testing import MemoryCluster
from tests.contrib.sql.programs import isolate
from tests.contrib.sql.runs.model import Model
from tests.contrib.sql.runs.parties import TIMEOUT, Died, answer_of, call, each_level, status_of

TTL = 100
MAX_PASSES = 8
COMMITTED, TIMED_OUT = ("committed", "ship", None), ("aborted", "paid", "timeout")
CANCELLED = {("aborted", step, "cancelled") for step in (None, "charge", "paid", "ship")}


class Order:
    """One run, and what the world outside the database knows of it.

    Args:
        is_paid: its signal comes once it waits. Otherwise its deadline does.
        at: the index of the point at which the methods `actions` are called.
    """

    def __init__(self, shop, is_paid, at, actions):
        self.key = str(next(shop.numbers))
        self.model = Model()
        self.points = []
        self._shop, self._is_paid, self._at, self._actions = shop, is_paid, at, actions
        self._calls = []
        """Each function's name, with the signal that it has seen."""
        self._is_in_worker = self._is_frozen = False
        self._saga = self._load()

    def _load(self):
        saga = Saga("checkout", db=self._shop.db, ttl=TTL)
        saga.step(self._function("charge"), name="charge").undo(self._function("refund"))
        saga.wait_for("paid", timeout=TIMEOUT)
        saga.step(self._function("ship"), name="ship").undo(self._function("void"))
        saga.on_commit(self._function("mail"), name="mail")
        saga.on_abort(self._function("sorry"), name="sorry")
        return saga

    def _function(self, name):
        def function(message):
            self._calls.append((name, message.results.get("paid")))
            self.reach(f"after {name}")

        return function

    def reach(self, point):
        """Record a point, and call the actions if they are due."""
        if not self._is_frozen:
            self.points.append(point)
            for action in self._actions if len(self.points) - 1 == self._at else ():
                getattr(self, action)()

    def expect(self, operation, answer):
        """Compare an answer with the model's. A worker would swallow a failed assertion."""
        is_possible = operation in self.model.operations()
        self.model, expected = self.model.after(operation)
        if (answer, is_possible) != (expected, True):
            self._shop.faults.append((operation, answer, expected, self.points))

    # Events and faults.

    def signal(self):
        self.expect("signal", call(self._shop.application, self._saga, self.key, "signal"))

    def cancel(self):
        self.expect("cancel", call(self._shop.application, self._saga, self.key, "cancel"))

    def deadline(self):
        self._shop.cluster.advance(TIMEOUT + 1)

    def relay(self):
        sql.recover(self._shop.client, self._shop.application, wait=0)

    def death(self):
        if self._is_in_worker:
            self._shop.cluster.advance(TTL + 1)  # first, so that the worker has no lock to release
            self._saga = self._load()
            raise Died

    def freeze(self):
        """Let a rival take the run as far as it can, and then go on as a stale worker."""
        self._shop.cluster.advance(TTL + 1)
        self._is_frozen = True
        self._load().work(self._shop.rival, once=True)
        self._is_frozen = False

    # The course of the order.

    def execute(self):
        shop = self._shop
        shop.order = self
        assert call(shop.application, self._saga, self.key, "begin") == "ok"
        self.reach("in the outbox")
        for _ in range(MAX_PASSES):
            self.relay()
            self._is_in_worker = True
            with suppress(Died):
                self._saga.work(shop.client, once=True)
            self._is_in_worker = False
            if (run := self._saga.get(shop.client, self.key)).finished:
                break
            self.reach("between passes")
            if self.model.state == "waiting":
                self.signal() if self._is_paid else self.deadline()
        self.reach("finished")
        self._check(run)
        return self

    def _check(self, run):
        case = self._at, self._actions, self.points, self._calls, self.model
        model, names = self.model, [name for name, _ in self._calls]
        assert not self._shop.faults, case
        assert run.finished, case
        assert model.has_ended, case
        assert status_of(self._shop.application, self._saga, self.key) == model.status, case
        assert run.decision == model.decision, case
        if run.decision == "commit":
            assert set(names) == {"charge", "ship", "mail"}, case
            assert model.value is not None, case
        else:
            assert "mail" not in names, case
            assert "sorry" in names, case
            for step, undo in ("charge", "refund"), ("ship", "void"):
                assert [name for name in names if name in (step, undo)][-1:] != [step], case
        assert ("charge" in names) <= (model.reached >= 0), case
        assert ("ship" in names) <= (model.reached >= 2), case
        assert all(seen == model.value for name, seen in self._calls if name != "charge"), case


class Shop:
    """A cluster, a database, and the current order."""

    def __init__(self, cluster, database, level):
        self.cluster = cluster
        self.client, self.rival = cluster.client(), cluster.client()
        self.application, of_worker = database.connect(), database.connect()
        self.db = sql.Database(lambda: nullcontext(of_worker))
        self.numbers = count()
        self.faults = []
        self.order = None
        sql.setup(self.application)
        for connection in self.application, of_worker:
            isolate(database, connection, level)

    def observed(self, method, operation_of):
        """Return a patch that surrounds a worker's operation with points, and checks its answer."""
        original = getattr(Rows, method)

        async def observing(rows, run, *given, **options):
            operation = operation_of(*given, **options)
            self.order.reach(f"before {operation}")
            state = await original(rows, run, *given, **options)
            self.order.expect(operation, answer_of(state))
            self.order.reach(f"after {operation}")
            return state

        return patch.object(Rows, method, observing)


@pytest.fixture
def shop(database, level, caplog):
    caplog.set_level(logging.CRITICAL, "raftcoord")
    with MemoryCluster() as cluster:
        made = Shop(cluster, database, level)
        with (
            made.observed(
                "enter", lambda name, is_over, **_: "expire" if is_over else f"enter {name}"
            ),
            made.observed("record_decision", lambda decision, _: decision),
            made.observed("record_end", lambda: "end"),
            made.client,
            made.rival,
        ):
            yield made


def ends(shop, actions, *, is_paid):
    """Execute an order with the actions at each of its points, and return the different ends."""
    points = Order(shop, is_paid, None, ()).execute().points
    orders = [Order(shop, is_paid, index, actions).execute() for index in range(len(points))]
    return {order.model.status[:3] for order in orders}


# Without concurrent transactions, the levels hardly differ; `test_races` has those.
@each_level(
    deferred=[("postgres", "read committed"), ("mariadb", "read committed"), ("sqlite", "")]
)
def test_each_event_and_a_death_at_each_point(shop):
    assert ends(shop, ["signal"], is_paid=False) == {COMMITTED, TIMED_OUT}
    assert ends(shop, ["cancel"], is_paid=True) == {COMMITTED, *CANCELLED}
    # A signal wins until a worker has recorded the timeout.
    assert ends(shop, ["deadline"], is_paid=True) == {COMMITTED}
    assert ends(shop, ["death"], is_paid=True) == {COMMITTED}


@pytest.mark.before_release
@each_level()
@pytest.mark.parametrize("fault", ["death", "freeze"])
def test_each_event_with_a_fault_at_each_point(shop, fault):
    relay = ["relay"] if fault == "freeze" else []
    assert ends(shop, ["signal", *relay, fault], is_paid=False) == {COMMITTED, TIMED_OUT}
    assert ends(shop, ["cancel", *relay, fault], is_paid=True) == {COMMITTED, *CANCELLED}
    assert ends(shop, ["deadline", fault], is_paid=False) == {TIMED_OUT}
