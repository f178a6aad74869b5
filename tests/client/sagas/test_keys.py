"""The key of a run outlasts the repeats of a webhook."""

import asyncio
import logging

import pytest

from raftcoord.client import StepRefused, extensions
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import Malformed, TransactionExists
from tests.client.sagas.helpers import Order

HOUR, DAY = 3_600, 86_400


@pytest.mark.parametrize("first", ["run", "start"])
def test_repeat_begins_nothing_for_35_days(raftcoord_client, raftcoord_cluster, caplog, first):
    client, order = raftcoord_client, Order("x", x=["paid"])
    caplog.set_level(logging.INFO, "raftcoord.sagas")
    number = getattr(order, first)(client, {"n": 1}, key="42").id
    order.work(client, once=True)
    raftcoord_cluster.advance(600)
    assert order.run(client, {"n": 1}, key="42").results == {"x": "paid"}
    for pause in 2 * HOUR, 34 * DAY:
        raftcoord_cluster.advance(pause)
        run = order.run(client, {"n": 1}, key="42")
        assert (run.id, run.decision, run.finished, run.shrunk) == (number, "commit", True, True)
    with pytest.raises(KeyError, match="no longer stored"):
        run.results["x"]
    with pytest.raises(TransactionExists, match="different meta"):
        order.start(client, {"n": 2}, key="42")
    assert Order("xb").start(client, {"n": 1}, key="42").id == order.get(client, "42").id == number
    logged = [it.levelname for it in caplog.records if "42 has begun nothing" in it.getMessage()]
    assert (order.calls, logged) == ("x", ["INFO", "WARNING", "WARNING", "WARNING"])
    raftcoord_cluster.advance(DAY)
    assert order.run(client, {"n": 2}, key="42").id > number


def test_late_repeat_of_an_abort_names_the_step_that_refused(raftcoord_cluster):
    order = Order(b=[StepRefused("declined")])

    async def run():
        async with raftcoord_cluster.async_client() as client:
            return await order.run(client, key="42")

    asyncio.run(run())
    raftcoord_cluster.advance(2 * DAY)
    again = asyncio.run(run())
    assert (again.decision, again.reason, again.refused_by) == ("abort", "vote", "b")
    assert (again.finished, order.calls) == (True, "xbBX")


def test_generated_key_and_chosen_retention_end_as_they_say(raftcoord_client, raftcoord_cluster):
    client, order = raftcoord_client, Order(options={"retention": HOUR})
    generated = client.transaction_state(Order().run(client).id)["key"]
    order.run(client, key="42")
    raftcoord_cluster.advance(HOUR + 1)
    assert (order.get(client, generated), order.get(client, "42")) == (None, None)


@pytest.mark.parametrize("fields", [{}, {"key": "a", "retention": 60}])
def test_remember_needs_a_key_and_no_retention(raftcoord_client, fields):
    body = {"participants": ["a"], "timeout": 5, "remember": True, **fields}
    with pytest.raises(Malformed, match="remember needs"):
        extensions.request(raftcoord_client, "POST", "/v1/transactions", body)


@pytest.mark.parametrize("call", ["run", "start"])
def test_named_run_begins_at_a_node_of_the_previous_release(raftcoord_client, monkeypatch, call):
    send = ClusterConnection.request

    def without_the_field(connection, method, target, body=None, **options):
        if isinstance(body, dict) and "remember" in body:
            raise Malformed("remember is not a field of this request", field="remember")
        return send(connection, method, target, body, **options)

    monkeypatch.setattr(ClusterConnection, "request", without_the_field)
    begin = getattr(Order(), call)
    assert begin(raftcoord_client, key="42").id == begin(raftcoord_client, key="42").id
