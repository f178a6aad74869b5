"""`raftcoord tx` with the hooks of a `Saga`."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from raftcoord.cli.transactions import saga_runs
from raftcoord.client import Saga, StepRefused
from raftcoord.client.extensions import request
from raftcoord.errors import StateError
from tests.cli.helpers import Cli, lines
from tests.client.harness import WAIT_TIMEOUT, InspectedCluster

KEY = "steps/order/1"
HOOKS = {"commit": "(on_commit) ship", "abort": "(on_abort) cancel"}
each_decision = pytest.mark.parametrize("decision", HOOKS)


@pytest.fixture
def cli(monkeypatch):
    monkeypatch.setattr(saga_runs, "FORGET_WAIT", 0.05)
    with InspectedCluster() as here:
        yield Cli(here)


@pytest.fixture
def client(cli):
    with cli.here.client() as opened:
        yield opened


def raising(error):
    def function(message):
        raise error

    return function


def begin(client, decision, hook, undo=print):
    """Begin a run that will have this decision, and return its saga."""
    saga = Saga("order")
    pay = saga.step(raising(StepRefused()) if decision == "abort" else lambda _: None, name="pay")
    pay.undo(undo)
    saga.on_commit(hook, name="ship")
    saga.on_abort(hook, name="cancel")
    saga.start(client, key="1")
    return saga


def row(cli):
    return lines(cli.run("tx", "ls"))[1]


def test_a_new_run_waits_for_its_first_step(cli, client):
    begin(client, "commit", print)
    assert " open pay" in row(cli)
    shown = lines(cli.run("tx", "show", KEY))
    assert {"step pay", "(on_abort) cancel: hook, waits for the decision"} <= set(shown)


@each_decision
def test_a_failing_hook_is_shown_retried_and_given_up_as_a_hook(cli, client, decision):
    hook = HOOKS[decision]
    (other,) = set(HOOKS.values()) - {hook}
    begin(client, decision, raising(OSError("down"))).work(client, once=True)
    assert hook in row(cli)
    assert row(cli).endswith("OSError: down failing")
    shown = cli.run("tx", "show", KEY)
    assert f"{hook}: hook, not done" in shown
    assert f"{other}: hook, not called" in shown
    assert "hook failed: OSError: down" in shown
    assert f"repeats {hook}" in cli.run("tx", "retry", KEY)
    assert cli.json("tx", "retry", "--participant", hook) == {"retried": 1}
    consequence = " ".join(cli.run("tx", "forget", KEY, "--yes").split())
    assert (hook in consequence, "undo" in consequence) == (True, False)
    assert "hook, done" not in cli.run("tx", "show", KEY)


def test_a_hook_behind_a_failing_undo_is_not_the_current_step(cli, client):
    begin(client, "abort", print, undo=raising(OSError("down"))).work(client, once=True)
    assert "undoing pay " in row(cli)
    consequence = " ".join(cli.run("tx", "forget", KEY, "--yes").split())
    assert "undo them by hand: pay." in consequence
    assert HOOKS["abort"] in consequence


@each_decision
def test_a_hanging_hook_is_shown_and_is_not_forgotten(cli, client, decision):
    began, returns = Event(), Event()
    saga = begin(client, decision, lambda _: began.set() or returns.wait(WAIT_TIMEOUT))
    with ThreadPoolExecutor() as pool:
        pool.submit(saga.work, client, once=True)
        try:
            assert began.wait(WAIT_TIMEOUT)
            assert HOOKS[decision] in row(cli)
            assert "has had this run" in cli.run("tx", "show", KEY)
            cli.run("tx", "forget", KEY, "--yes", code=StateError.exit_code)
        finally:
            returns.set()
    assert f"{HOOKS[decision]}: hook, done" in cli.run("tx", "show", KEY)


@each_decision
def test_a_hook_that_refuses_is_failing_until_it_returns(cli, client, decision):
    errors = [StepRefused("no address")]
    saga = begin(client, decision, lambda message: errors and raising(errors.pop())(message))
    saga.work(client, once=True)
    assert row(cli).endswith("failing")
    saga.work(client, once=True)
    assert f"{HOOKS[decision]} refused" not in row(cli)
    shown = cli.run("tx", "show", KEY)
    assert (f"{HOOKS[decision]}: hook, done" in shown, "no address" in shown) == (True, True)


@each_decision
def test_a_hook_that_an_older_worker_has_ended_as_refused_stays_visible(cli, client, decision):
    saga = begin(client, decision, raising(OSError()))
    saga.work(client, once=True)
    run, hook = saga.get(client, "1"), HOOKS[decision]
    body = {"participant": hook, "decision": decision, "error": "StepRefused: no address"}
    request(client, "POST", f"/v1/transactions/{run.id}/failures", body)
    run.acknowledge(hook)
    assert row(cli).endswith(f"{hook} refused")
    shown = cli.run("tx", "show", KEY)
    assert (f"{hook}: hook, refused" in shown, "no address" in shown) == (True, True)
