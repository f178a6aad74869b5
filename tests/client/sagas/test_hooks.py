"""`on_commit` and `on_abort` follow a run's decision, and cannot change it."""

import threading

import pytest

from raftcoord.client import Malformed, Saga, StepRefused
from raftcoord.client.extensions import request
from tests.client.sagas.helpers import Hooked, Order

HOUR = 3_600


def test_each_on_commit_is_retried_by_itself_beyond_all_limits(driver):
    async def scenario(d):
        order = Hooked(options={"vote_attempts": 1}, M=[OSError()] * 3)
        run = await d.call(order.run(d.client, wait=0))
        assert (order.calls, run.decision, run.finished) == ("xbMN", "commit", False)
        d.cluster.advance(HOUR)
        for _ in range(4):
            await d.call(order.work(d.client, once=True))
        assert (order.calls, await d.call(run.wait(0, until="finished"))) == ("xbMNMMM", "commit")

    driver.run(scenario)


@pytest.mark.parametrize(("undo", "calls"), [("overtake", "xbBXBZ"), ("in_order", "xbBBXZ")])
def test_on_abort_waits_for_a_failing_undo(client, undo, calls):
    order = Hooked(options={"undo": undo}, b=[StepRefused()], B=[OSError()])
    order.run(client, wait=0)
    order.work(client, once=True)
    assert order.calls == calls


@pytest.mark.parametrize(
    ("script", "calls", "cause"),
    [
        ({"x": [StepRefused("sold out")]}, "xXZ", ("x", "sold out", "vote")),
        ({"x": [7], "b": [StepRefused({"code": 51})]}, "xbBXZ", ("b", {"code": 51}, "vote")),
        ({"x": [7], "b": [StepRefused()]}, "xbBXZ", ("b", None, "vote")),
        ({"x": [7], "b": [OSError()]}, "xbBXZ", (None, None, "attempts")),
    ],
)
def test_on_abort_learns_the_cause(driver, script, calls, cause):
    async def scenario(d):
        seen = []
        copied = {name: list(actions) for name, actions in script.items()}
        order = Hooked(options={"vote_attempts": 1}, Z=[seen.append], **copied)
        assert (await d.call(order.run(d.client))).finished
        (message,) = seen
        assert (message.refused_by, message.refusal, message.reason) == cause
        assert (order.calls, message.step_outcome) == (calls, None)

    driver.run(scenario)


@pytest.mark.parametrize("reason", ["timeout", "rollback"])
def test_on_abort_runs_although_no_worker_had_taken_the_run(cluster, client, reason):
    seen = []
    order = Hooked(Z=[seen.append])
    run = order.start(client)
    cluster.advance(11) if reason == "timeout" else run.rollback()
    order.work(client, once=True)
    assert (order.calls, seen[0].reason, seen[0].refused_by) == ("Z", reason, None)


@pytest.mark.parametrize(
    ("hook", "steps", "calls"),
    [("(on_commit) m", [], "xbMNM"), ("(on_abort) z", [StepRefused()], "xXZZ")],
)
def test_refusing_hook_is_reported_and_retried(driver, caplog, hook, steps, calls):
    async def scenario(d):
        order = Hooked(x=list(steps), **{hook[-1].upper(): [StepRefused("no address")]})
        run = await d.call(order.run(d.client, wait=0))
        assert (run.finished, run.refused_by) == (False, "x" if steps else None)
        assert "no address" in run.attempts[hook][-1]["text"]
        assert "no address" in caplog.text
        await d.call(order.work(d.client, once=True))
        assert (order.calls, await d.call(run.wait(0, until="finished"))) == (calls, run.decision)

    driver.run(scenario)


@pytest.mark.parametrize(
    ("script", "failing"), [({}, "M"), ({"x": [StepRefused()]}, "Z")], ids=["commit", "abort"]
)
def test_retry_ends_the_backoff_of_a_hook(client, script, failing):
    order = Hooked(options={"retry_interval": HOUR}, **script, **{failing: [OSError()]})
    for _ in range(2):
        run = order.run(client, key="1", wait=0)
    assert (order.calls.count(failing), run.finished) == (1, False)
    run.retry()
    assert order.run(client, key="1", wait=0).finished
    assert order.calls.count(failing) == 2


@pytest.mark.parametrize(
    ("running", "before", "after"),
    [("b", "xb", "xbMN"), ("M", "xbM", "xbMN"), ("X", "xX", "xXZ")],
)
def test_stop_leaves_the_next_hook_to_another_worker(client, running, before, after):
    stop = threading.Event()
    script = {"x": [StepRefused()] if running == "X" else [], running: [lambda _: stop.set()]}
    order = Hooked(**script)
    run = order.start(client)
    order.work(client, stop=stop)
    assert (order.calls, run.wait(0, until="finished")) == (before, None)
    order.work(client, once=True)
    assert order.calls == after


def test_worker_that_lacks_a_hook_executes_the_steps_and_names_the_hook(client):
    Hooked().start(client, key="1")
    former = Order("xb", name="order")
    run = former.run(client, key="1", wait=0)
    assert (former.calls, run.decision, run.attempts["(on_commit) m"]) == ("xb", "commit", [])
    former.work(client, once=True)
    run.wait(0)
    assert "retired=True" in run.attempts["(on_commit) m"][-1]["text"]


def test_health_expects_no_worker_while_on_abort_waits_for_an_undos_backoff(cluster, client):
    def problems():
        records = request(client, "GET", "/v1/cluster").value["problem_records"]
        return [each["subject"]["step"] for each in records if each["code"] == "run-unattended"]

    options = {"retry_interval": HOUR, "max_retry_interval": HOUR}
    Hooked(options=options, b=[StepRefused()], B=[OSError()]).run(client, wait=0)
    cluster.advance(HOUR)
    assert problems() == []
    cluster.advance(HOUR)
    assert problems() == ["b"]


def test_saga_has_one_on_abort_beside_retired_ones(client):
    order = Hooked(x=[StepRefused()])
    with pytest.raises(Malformed, match=r"\(on_abort\) z") as raised:
        order.on_abort(order.call_hook, name="y")
    assert raised.value.fields["field"] == "on_abort"
    order.on_abort(name="y", retired=True)(order.call_hook)
    assert (order.run(client).finished, order.calls) == (True, "xXZ")


def test_unusable_hooks_are_rejected(client):
    async def coroutine(message):
        pass

    with pytest.raises(Malformed, match="already has a hook"):
        Hooked().on_commit(print, name="m")
    with pytest.raises(Malformed, match="reserved"):
        Order().step(print, name="(on_commit) m")
    for function, words in (coroutine, "coroutine"), (lambda: None, "one argument"):
        order = Order()
        assert order.on_commit(function) is function
        with pytest.raises(Malformed, match=words):
            order.run(client)
    without_steps = Saga("order")
    without_steps.on_commit(print)
    with pytest.raises(Malformed, match="no steps"):
        without_steps.start(client)


def test_each_on_commit_hook_sees_a_commit_vote(client):
    votes = []
    order = Hooked(**{name: [lambda message: votes.append(message.vote)] for name in "MN"})
    order.run(client)
    assert votes == ["commit", "commit"]
