"""What a step that calls another system, and its undo, learn: their keys, and `step_outcome`."""

import pytest

from raftcoord.client import Message, StepRefused
from tests.client.sagas.helpers import Order


def test_derivation_of_the_keys_never_changes():
    """A later version must refund what this one has charged."""
    message = Message("test", 7, "charge", uid="5f3a-7")
    assert message.idempotency_key == "b8855d25-7812-5ff4-80ce-143ed0a76a62"
    assert message.undo_key == "d073646e-344d-5b9a-b07f-43b14274eed7"


def test_attempts_and_undo_share_a_key_in_all_processes(client):
    seen = []

    def fail(message):
        seen.append(message)
        raise OSError

    for number in range(2):
        first = Order("xb", options={"vote_attempts": 2}, x=[seen.append], b=[fail])
        first.run(client, key=str(number), wait=0)
        second = Order("xb", b=[fail], B=[fail, seen.append])
        second.on_abort(print)  # a run's keys do not depend on the worker's code
        for _ in range(2):
            second.work(client, once=True)
    assert len(seen) == 10
    keys = {(each.key, each.participant, each.idempotency_key, each.undo_key) for each in seen}
    assert len(keys) == 4
    assert len({key for *_, do, undo in keys for key in (do, undo)}) == 8


def test_key_that_begins_a_second_run_gives_new_keys(cluster, client):
    seen = []
    order = Order("x", x=[seen.append] * 2)
    for _ in range(2):
        order.run(client, key="1")
        cluster.advance(36 * 86_400)
    assert seen[0].idempotency_key != seen[1].idempotency_key


class Outcomes(Order):
    """An `Order` that records the `step_outcome` of each attempt of an undo."""

    def __init__(self, *, has_hook=False, **script):
        super().__init__("xb", **script)
        self.outcomes = []
        if has_hook:
            self.on_abort(lambda _: None)

    def call(self, message):
        if message.decision:
            self.outcomes.append(f"{message.participant} {message.step_outcome}")
        else:
            assert message.step_outcome is None
        return super().call(message)


@pytest.mark.parametrize("has_hook", [False, True])
@pytest.mark.parametrize("is_started", [False, True], ids=["run", "start"])
def test_only_a_refusal_in_the_first_attempt_is_sure(driver, is_started, has_hook):
    async def scenario(d):
        for script, outcomes in (
            ({"x": [StepRefused()]}, ["x refused"]),
            ({"x": [StepRefused()], "X": [OSError()]}, ["x refused", "x refused"]),
            ({"b": [StepRefused()]}, ["b refused", "x done"]),
            ({"x": [OSError()], "b": [StepRefused()]}, ["b refused", "x done"]),
            ({"x": [OSError(), StepRefused()]}, ["x unknown"]),
            ({"b": [OSError(), StepRefused()]}, ["b unknown", "x done"]),
        ):
            order = Outcomes(has_hook=has_hook, **script)
            await d.call(order.start(d.client) if is_started else order.run(d.client, wait=0))
            for _ in range(2):
                await d.call(order.work(d.client, once=True))
            assert order.outcomes == outcomes

    driver.run(scenario)


def test_refusal_is_unknown_in_another_process(client):
    Outcomes(x=[StepRefused()], X=[OSError()]).run(client, wait=0)
    other = Outcomes()
    other.work(client, once=True)
    assert other.outcomes == ["x unknown"]


def test_refusal_after_an_interrupted_attempt_is_unknown(client):
    order = Outcomes(x=[KeyboardInterrupt(), StepRefused()])
    with pytest.raises(KeyboardInterrupt):
        order.run(client, key="1")
    order.run(client, key="1")
    assert order.outcomes == ["x unknown"]


def test_refusal_is_unknown_if_the_node_has_not_counted_the_holders(cluster, client):
    order = Outcomes(x=[KeyboardInterrupt(), StepRefused()])
    with pytest.raises(KeyboardInterrupt):
        order.run(client, key="1")
    cluster.do(lambda server: server.gateway.saga_runs.snapshot_installed(None))
    order.run(client, key="1")
    assert order.outcomes == ["x unknown"]


def test_step_that_returns_its_result_after_the_timeout_is_done(cluster, client):
    order = Outcomes(b=[lambda _: cluster.advance(11) or "charge 1"])
    order.run(client)
    assert order.outcomes == ["b done", "x done"]


def test_each_delivery_of_an_outbox_message_has_the_same_key():
    deliveries = [
        Message("test", number, "mail", decision="commit", uid=str(number), key=key)
        for number, key in enumerate(["raftcoord/outbox/a", "raftcoord/outbox/a", "a", "a"])
    ]
    assert len({each.idempotency_key for each in deliveries[:2]}) == 1
    assert len({each.idempotency_key for each in deliveries}) == 3
