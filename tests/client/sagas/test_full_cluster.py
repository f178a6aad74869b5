"""A worker that starts at a full cluster finishes its runs, although its reports are rejected."""

from raftcoord.client import StepRefused
from raftcoord.client.extensions import request
from tests.client.sagas.helpers import Hooked, Order, finish, working

QUICK = {"retry_interval": 0.1}


def fill(cluster, client, percent):
    """Let the state take this share of the budget."""
    for _ in range(25):
        body = {"participants": ["p"], "timeout": 600, "meta": {"ballast": "x" * 60_000}}
        request(client, "POST", "/v1/transactions", body)
    used = cluster.do(lambda server: server.machine.budget.used)
    request(client, "POST", "/v1/budget", {"memory": used * 100 // percent})


def test_failed_steps_are_retried_with_one_warning(cluster, client, caplog):
    order = Order(options=QUICK, b=[OSError("down")] * 4)
    runs = [order.start(client) for _ in range(2)]
    fill(cluster, client, 101)
    with working(order, client):
        assert [finish(run) for run in runs] == ["commit"] * 2
    assert order.calls.count("b") == 6
    assert caplog.text.count("does not record some failures") == 1


def test_refusing_hook_stays_pending_although_its_failure_is_not_recorded(cluster, client):
    order = Hooked(M=[StepRefused()])
    run = order.start(client)
    fill(cluster, client, 101)
    order.work(client, once=True)
    run.wait(0)
    assert (order.calls, run.finished) == ("xbMN", False)


def test_single_pass_leaves_a_held_run_until_there_is_room(cluster, client):
    order = Order()
    order.start(client)
    fill(cluster, client, 110)
    order.work(client, once=True)
    assert order.calls == ""
    request(client, "POST", "/v1/budget", {"memory": 0})
    order.work(client, once=True)
    assert order.calls == "xbc"
