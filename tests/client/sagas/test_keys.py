"""The key of a run outlasts the repeats of a webhook."""

import asyncio
import logging

import pytest

from raftcoord.client import StepRefused, extensions
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import Malformed, TransactionExists
from raftcoord.machine.transactions import remembered
from tests.client.sagas.helpers import Order

HOUR, DAY = 3_600, 86_400
CODE = "keys-forgotten-early"


@pytest.mark.parametrize("first", ["run", "start"])
def test_repeat_begins_nothing_for_35_days(client, cluster, caplog, first):
    order = Order("x", x=["paid"])
    caplog.set_level(logging.INFO, "raftcoord.sagas")
    number = getattr(order, first)(client, {"n": 1}, key="42").id
    order.work(client, once=True)
    cluster.advance(600)
    assert order.run(client, {"n": 1}, key="42").results == {"x": "paid"}
    for pause in 2 * HOUR, 34 * DAY:
        cluster.advance(pause)
        run = order.run(client, {"n": 1}, key="42")
        assert (run.id, run.decision, run.finished, run.shrunk) == (number, "commit", True, True)
    with pytest.raises(KeyError, match="no longer stored"):
        run.results["x"]
    with pytest.raises(TransactionExists, match="different meta"):
        order.start(client, {"n": 2}, key="42")
    assert Order("xb").start(client, {"n": 1}, key="42").id == order.get(client, "42").id == number
    logged = [it.levelname for it in caplog.records if "42 has begun nothing" in it.getMessage()]
    assert (order.calls, logged) == ("x", ["INFO", "WARNING", "WARNING", "WARNING"])
    cluster.advance(DAY)
    assert order.run(client, {"n": 2}, key="42").id > number


def test_late_repeat_of_an_abort_names_the_step_that_refused(cluster):
    order = Order(b=[StepRefused("declined")])

    async def run():
        async with cluster.async_client() as client:
            return await order.run(client, key="42")

    asyncio.run(run())
    cluster.advance(2 * DAY)
    again = asyncio.run(run())
    assert (again.decision, again.reason, again.refused_by) == ("abort", "vote", "b")
    assert (again.finished, order.calls) == (True, "xbBX")


def test_generated_key_and_chosen_retention_end_as_they_say(client, cluster):
    order = Order(options={"retention": HOUR})
    generated = client.transaction_state(Order().run(client).id)["key"]
    order.run(client, key="42")
    cluster.advance(HOUR + 1)
    assert (order.get(client, generated), order.get(client, "42")) == (None, None)


@pytest.mark.parametrize("fields", [{}, {"key": "a", "retention": 60}])
def test_remember_needs_a_key_and_no_retention(client, fields):
    body = {"participants": ["a"], "timeout": 5, "remember": True, **fields}
    with pytest.raises(Malformed, match="remember needs"):
        extensions.request(client, "POST", "/v1/transactions", body)


@pytest.mark.parametrize("call", ["run", "start"])
def test_named_run_begins_at_a_node_of_the_previous_release(client, monkeypatch, call):
    send = ClusterConnection.request

    def without_the_field(connection, method, target, body=None, **options):
        if isinstance(body, dict) and "remember" in body:
            raise Malformed("remember is not a field of this request", field="remember")
        return send(connection, method, target, body, **options)

    monkeypatch.setattr(ClusterConnection, "request", without_the_field)
    begin = getattr(Order(), call)
    assert begin(client, key="42").id == begin(client, key="42").id


def test_health_warns_when_keys_are_forgotten_early(client, cluster, monkeypatch):
    monkeypatch.setattr(remembered, "SPACE_DIVISOR", 1 << 20)  # space for two keys

    def warnings():
        records = extensions.request(client, "GET", "/v1/cluster").value["warning_records"]
        return [it["figures"]["seconds"] // DAY for it in records if it["code"] == CODE]

    for key in "123":
        Order().run(client, key=key)
    cluster.advance(3 * DAY)
    assert (Order().get(client, "1"), warnings()) == (None, [3])
    cluster.advance(DAY)
    assert not warnings()
