"""A step whose outcome is unknown is undone again once it has settled."""

import pytest

from raftcoord.client import Malformed, Saga, StepRefused
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import UpgradeUnfinished
from tests.client.sagas.helpers import Hooked, finish, working


def unsure(options=(), **script):
    """Return a saga that aborts without the outcome of its step b."""
    return Hooked(
        options={"vote_attempts": 1, "settle": 120, **dict(options)}, b=[TimeoutError()], **script
    )


def test_only_finished_waits_for_the_second_undo(driver):
    async def scenario(d):
        order = unsure()
        run = await d.call(order.run(d.client, key="1"))
        assert (order.calls, run.decision, run.finished) == ("xbBXZ", "abort", False)
        d.cluster.advance(60)
        await d.call(order.run(d.client, key="1"))
        assert order.calls == "xbBXZ"
        d.cluster.advance(60)
        assert (await d.call(order.run(d.client, key="1"))).finished
        assert order.calls == "xbBXZB"

    driver.run(scenario)


def test_a_worker_undoes_the_effect_that_lands_after_the_first_undo(cluster, client):
    charges = []
    order = unsure(B=[lambda _: charges.clear()] * 2)
    run = order.run(client)
    charges.append("late")
    cluster.advance(120)
    with working(order, client):
        assert finish(run) == "abort"
    assert (order.calls, charges) == ("xbBXZB", [])


def test_the_default_is_120_seconds(client):
    undos, order = [], Saga("order", vote_attempts=1)
    order.step(lambda _: 1 / 0, name="charge").undo(undos.append)
    run = order.run(client)
    assert client.transaction_state(run.id)["participants"]["charge"]["pause"] == 120
    assert [message.step_outcome for message in undos] == ["unknown"]


def test_a_step_without_an_undo_leaves_nothing_to_settle(client):
    order = Saga("order", vote_attempts=1)
    order.step(lambda _: 1 / 0, name="look")
    assert order.run(client).finished


def test_a_failing_second_undo_is_retried_and_has_no_third(client):
    order = unsure(B=[None, OSError()])
    run = order.start(client)
    for calls in "xbBXZ", "xbBXZB", "xbBXZBB":
        assert run.wait(0, until="finished") is None
        order.work(client, once=True)
        assert order.calls == calls
    assert run.wait(0, until="finished") == "abort"


def test_a_failed_first_undo_does_not_count(client):
    order = unsure(B=[OSError()])
    order.start(client)
    for _ in range(3):
        order.work(client, once=True)
    assert order.calls == "xbBBXZB"


def test_a_known_outcome_or_settle_0_needs_no_second_undo(client):
    for order in Hooked(options={"settle": 120}, b=[StepRefused()]), unsure({"settle": 0}):
        assert (order.run(client).finished, order.calls) == (True, "xbBXZ")


@pytest.mark.parametrize(
    "error", [Malformed("unknown field", field="pause"), UpgradeUnfinished("level 9")]
)
def test_a_cluster_without_pauses_undoes_once(client, monkeypatch, error):
    send = ClusterConnection.request

    async def rejecting(connection, method, target, body=None, **options):
        if body and "pause" in body:
            raise error
        return await send(connection, method, target, body, **options)

    monkeypatch.setattr(ClusterConnection, "request", rejecting)
    order = unsure()
    assert (order.run(client).finished, order.calls) == (True, "xbBXZ")
