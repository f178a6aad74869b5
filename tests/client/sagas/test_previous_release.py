"""A process continues its runs at a node of 0.8.0, whose responses lack `calls`."""

from itertools import cycle

import pytest

from raftcoord.client import StepRefused
from raftcoord.client.sagas import previous_release
from raftcoord.client.transport.cluster import ClusterConnection
from tests.client.sagas.helpers import PATIENT, Hooked, finish, working


def remove_calls(value):
    if isinstance(value, dict):
        value.pop("calls", None)
        for inner in value.values():
            remove_calls(inner)


@pytest.fixture(autouse=True, params=[[True], [True, True, False]], ids=["old", "mixed"])
def _old_nodes(request, monkeypatch):
    is_old, send = cycle(request.param), ClusterConnection.request

    async def answering(connection, method, target, *arguments, **options):
        response = await send(connection, method, target, *arguments, **options)
        if "/sessions" not in target and next(is_old):
            remove_calls(response.value)
        return response

    monkeypatch.setattr(ClusterConnection, "request", answering)
    previous_release.warn_once.cache_clear()


@pytest.mark.parametrize("is_worker", [True, False])
@pytest.mark.parametrize(
    ("script", "calls"),
    [
        ({}, "xbMN"),
        ({"b": [OSError()], "N": [OSError()]}, "xbbMNN"),
        ({"b": [StepRefused()], "X": [OSError()]}, "xbBXXZ"),
    ],
)
def test_functions_keep_their_order(client, script, calls, is_worker):
    copied = {name: list(actions) for name, actions in script.items()}
    order = Hooked(options={"retry_interval": 0.01}, **copied)
    if is_worker:
        with working(order, client):
            finish(order.start(client))
    else:
        run = order.run(client, key="1", wait=0)
        order.work(client, once=True)
        order.work(client, once=True)
        assert run.wait(0, until="finished")
    assert order.calls == calls


@pytest.mark.parametrize(("undo", "calls"), [("overtake", "xbBX"), ("in_order", "xbB")])
def test_a_failing_undo_delays_earlier_ones_only_if_they_run_in_order(client, undo, calls):
    order = Hooked(options=PATIENT | {"undo": undo}, b=[StepRefused()], B=[OSError()])
    order.run(client, wait=0)
    assert order.calls == calls


def test_a_failed_step_waits_for_its_backoff(client):
    order = Hooked(options=PATIENT, x=[OSError()])
    for _ in range(3):
        run = order.run(client, key="1", wait=0)
    assert order.calls == "x"
    run.retry()
    assert order.run(client, key="1", wait=0).finished


def test_the_process_warns_once(client, caplog):
    for _ in range(3):
        Hooked().run(client)
    assert caplog.text.count("upgrade the nodes before the workers") == 1
