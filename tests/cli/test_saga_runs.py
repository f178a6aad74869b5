"""`raftcoord tx` with the run of a `Saga` that a process may be executing."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Any

import pytest
from click.testing import CliRunner

from cluster.harness.waiting import wait_for
from raftcoord.cli import main
from raftcoord.cli.transactions import command as transactions
from raftcoord.cli.transactions import saga_runs
from raftcoord.client import Client, Saga
from raftcoord.errors import LimitReached, StateError
from tests.cli.helpers import Cli, lines
from tests.client.harness import WAIT_TIMEOUT, InspectedCluster
from tests.server.operations.saga_runs import Run

KEY = "steps/order/1"
FORGET = ("tx", "forget", KEY, "--yes")
REFUSED = StateError.exit_code


@pytest.fixture
def cli(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cli]:
    monkeypatch.setattr(saga_runs, "FORGET_WAIT", 0.05)
    with InspectedCluster() as here:
        yield Cli(here)


@pytest.fixture
def client(cli: Cli) -> Iterator[Client]:
    with cli.here.client(name="payments") as opened:
        yield opened


@pytest.fixture
def run(client: Client) -> Run:
    """Return a run that was rolled back while a process executes its step `b`."""
    begun = Run(client, "1")
    begun.take()
    begun.succeed("a")
    begun.send("rollback")
    return begun


def worker(cli: Cli, key: str = KEY) -> list[str]:
    return [line for line in lines(cli.run("tx", "show", key)) if line.startswith("worker")]


def is_undoing(cli: Cli) -> bool:
    return cli.json("tx", "show", KEY).get("undoing", False)


def restrict(cli: Cli, monkeypatch: pytest.MonkeyPatch, *rules: str) -> None:
    """Let further commands administer transactions, and have these rules."""

    def use_credential(*words: str) -> None:
        done = CliRunner().invoke(main, ["access", *words, "--nodes", cli.here.address])
        monkeypatch.setenv("RAFTCOORD_CREDENTIAL", done.stdout.strip())

    use_credential("begin")
    allowed = [f"--allow={rule}" for rule in ("admin transactions", *rules)]
    cli.run("access", "role", "oncall", *allowed)
    cli.run("access", "identity", "oncall", "--role", "oncall")
    use_credential("credential", "oncall")


def test_show_locates_the_process_of_a_real_saga(cli: Cli, client: Client) -> None:
    saga, began, returns = Saga("order", prefix="shop/"), Event(), Event()
    saga.step(lambda message: began.set() or returns.wait(WAIT_TIMEOUT), name="pay")
    with ThreadPoolExecutor() as pool:
        pool.submit(saga.run, client, key="a/b")
        assert began.wait(WAIT_TIMEOUT)
        cli.here.advance(7)
        (line,) = worker(cli, "shop/steps/order/a/b")
        returns.set()
    assert line.startswith("worker payments/")
    assert line.endswith(f", pid {os.getpid()}) has had this run for 7s")
    assert worker(cli, "shop/steps/order/a/b") == []


def test_show_says_that_no_worker_has_a_run(cli: Cli, client: Client, run: Run) -> None:
    run.release()
    assert worker(cli) == ["worker no worker has this run"]
    Run(client, "1", saga="approval/")
    assert worker(cli, "approval/1") == []


def test_forget_refuses_a_running_step_unless_forced(cli: Cli, run: Run) -> None:
    cli.here.advance(125)
    holder = "host-7 has had this run for 2m5s"
    refusal = cli.run(*FORGET, code=REFUSED)
    assert f"nothing was changed: {holder}" in refusal
    assert is_undoing(cli)
    assert f"{holder}: stop that process" in cli.run(*FORGET, "--force")
    assert not is_undoing(cli)
    assert worker(cli) == [f"worker {holder}"]


def test_forget_finds_the_lock_although_the_prefix_contains_the_marker(
    cli: Cli, client: Client
) -> None:
    run = Run(client, "1", saga="next-steps/steps/order/")
    run.take()
    run.send("rollback")
    assert "host-7" in cli.run("tx", "forget", str(run.id), "--yes", code=REFUSED)


def test_resolve_forgets_a_running_step(cli: Cli, run: Run) -> None:
    cli.run("tx", "resolve", str(run.id), "forget")
    assert not is_undoing(cli)


@pytest.mark.parametrize("undo", ["fails", "succeeds"])
def test_forget_waits_for_an_undo_and_proceeds_only_if_it_fails(
    cli: Cli, client: Client, run: Run, monkeypatch: pytest.MonkeyPatch, undo: str
) -> None:
    def end_the_undo() -> None:
        lock = f"steps/order/{run.id}"
        wait_for(lambda: cli.here.do(lambda it: it.machine.locks.get(lock).queue), "the waiter")
        if undo == "fails":
            run.fail("b", "abort")
        else:
            run.send("acks", participant="b")
        run.release()

    monkeypatch.setattr(saga_runs, "FORGET_WAIT", WAIT_TIMEOUT)
    with ThreadPoolExecutor() as pool:
        ended = pool.submit(end_the_undo)
        output = cli.run(*FORGET, code=0 if undo == "fails" else REFUSED)
        ended.result()
    assert is_undoing(cli) == ("a worker has advanced" in output) == (undo == "succeeds")


def test_no_worker_can_take_a_run_while_it_is_forgotten(
    cli: Cli, client: Client, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock, post, grants = client.lock(f"steps/order/{run.id}"), transactions._post, []

    def compete(*arguments: Any) -> Any:
        grants.append(lock.try_lock())
        return post(*arguments)

    monkeypatch.setattr(transactions, "_post", compete)
    run.release()
    cli.run(*FORGET)
    assert grants == [None]
    assert lock.try_lock() is not None


@pytest.mark.parametrize("obstacle", ["rights", "space"])
def test_forget_reads_a_lock_that_it_cannot_acquire(
    cli: Cli, run: Run, monkeypatch: pytest.MonkeyPatch, obstacle: str
) -> None:
    def reject(*names: str, **options: Any) -> None:
        raise LimitReached("the memory budget is full")

    if obstacle == "rights":
        restrict(cli, monkeypatch, "read locks")
    else:
        monkeypatch.setattr(Client, "lock", reject)
    assert "host-7" in cli.run(*FORGET, code=REFUSED)
    cli.here.advance(3_600)
    cli.run(*FORGET)
    assert not is_undoing(cli)


def test_identity_that_may_not_read_the_lock_is_told_so(
    cli: Cli, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    restrict(cli, monkeypatch, "read cluster")
    sentence = f"this identity may not read the lock steps/order/{run.id}"
    assert worker(cli)[0].startswith(f"worker unknown: {sentence}")
    cli.here.advance(301)
    assert "(steps/order/), for 5 min in (hidden)" in cli.run("status")
    assert f"a step may still be running, and take effect later: {sentence}" in cli.run(*FORGET)
    assert not is_undoing(cli)


def test_views_show_the_error_of_the_current_function(cli: Cli, client: Client) -> None:
    def errors() -> set[str]:
        shown = [line for line in lines(cli.run("tx", "show", KEY)) if "last error" in line]
        text = "".join([*shown, cli.run("tx", "ls"), cli.run("status")])
        known = ("step a", "step b", "undo a", "undo b")
        return {error for error in known if f"{error} is broken" in text}

    run = Run(client, "1")
    run.fail("a", times=5)
    run.succeed("a")
    assert errors() == set()
    run.fail("b", times=3)
    assert errors() == {"step b"}
    run.send("rollback")
    assert errors() == set()
    run.fail("b", "abort", times=3)
    run.fail("a", "abort", times=3)
    assert "undo b is broken" in cli.run("tx", "ls")
    run.send("acks", participant="b")
    assert errors() == {"undo a"}
