"""`raftcoord workers`, and the route behind it."""

import socket
from pathlib import Path

import pytest

from raftcoord import __version__
from raftcoord.cli.worker import announcement
from raftcoord.client import Client, Saga
from raftcoord.client.extensions import each_page, request
from raftcoord.errors import Forbidden
from tests.cli.fixtures import admin, cli, client, credential_of
from tests.cli.helpers import Cli, lines
from tests.cli.workers import workers_in
from tests.cluster.harness import wait_for
from tests.server.operations.saga_runs import Run
from tests.server.operations.sick_runs import TOO_LONG, FakeWorker, load_snapshot

__all__ = ["admin", "cli", "client"]
ORDER = "steps/order/"
APP = """
import asyncio, pathlib
from raftcoord import Poller, Saga

order, tenants = Saga("订单 <b>", prefix="shop/"), Poller("a/b c", pause=60)
tenants.keys(lambda: range(3))
tenants.poll(lambda tenant: None)

@order.step
async def charge(message):
    while not pathlib.Path("go").exists():
        await asyncio.sleep(0.01)
"""


@pytest.mark.slow
def test_process_with_two_clients_is_one_worker_until_it_stops(
    cli: Cli, client: Client, tmp_path: Path
) -> None:
    def has_joined() -> bool:
        return any("keys" in one["pollers"][0] for one in cli.json("workers") if one["version"])

    (tmp_path / "app.py").write_text(APP, encoding="utf-8")
    order = Saga("订单 <b>", prefix="shop/")
    order.step(print, name="charge")
    with workers_in(tmp_path, cli.here.address) as start:
        worker = start("app:order", "app:tenants", "--client-name", "pay/ments")
        wait_for(has_joined, "the worker and its poller")
        (idle,) = cli.json("workers")
        assert (idle["host"], idle["pid"]) == (socket.gethostname(), worker.process.pid)
        assert (idle["name"], idle["version"], idle["runs"]) == ("pay/ments", __version__, [])
        assert (idle["sagas"], idle["pollers"][0]["name"]) == (["shop/steps/订单 <b>/"], "a/b c")
        order.start(client, key="1")
        wait_for(lambda: cli.json("workers")[0]["runs"], "the run")
        (busy,) = cli.json("workers")
        assert (busy["runs"][0]["key"], busy["runs"][0]["step"]) == (
            "shop/steps/订单 <b>/1",
            "charge",
        )
        (tmp_path / "go").touch()
        worker.stop()
        assert worker.process.wait() == 0
    assert cli.json("workers") == []


def test_announcement_returns_after_its_session_has_ended_and_omits_what_does_not_fit(
    cli: Cli, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(announcement, "RENEWAL_INTERVAL", 0.01)
    sagas = [Saga(f"{number:0200}") for number in range(30)]
    with announcement.announced(client, None, sagas, concurrency=1, failing_relays=list):
        wait_for(lambda: cli.json("workers"), "the announcement")
        cli.here.end_sessions()
        wait_for(lambda: cli.json("workers"), "a new announcement")
        (worker,) = cli.json("workers")
    assert 0 < worker["omitted"] == 30 - len(worker["sagas"]) < 30


def test_tables_show_idle_busy_and_polling_workers(cli: Cli, client: Client) -> None:
    FakeWorker(client, "idle", [ORDER])
    FakeWorker(client, "polls", [], pollers=["tenants"]).poll("tenants", keys=40, failing=3)
    run = Run(client, "1")
    FakeWorker(client, "old", None).take(f"{ORDER}{run.id}")
    FakeWorker(client, "no-worker", None).take(f"{ORDER}{run.id + 1}")
    FakeWorker(client, "malformed", [], version=7)
    run.succeed("a")
    run.send("rollback")
    cli.here.advance(TOO_LONG)
    assert lines(cli.run("workers")) == [
        "host pid name version state runs sagas pollers",
        "idle 1 - 9.9 idle 0 steps/order/ -",
        "old 1 - - busy 1 steps/order/ -",
        "polls 1 - 9.9 polling 0 - tenants (40 keys, 3 failing)",
        "",
        "host pid run step running for problem",
        "old 1 steps/order/1 b or its undo 5m1s overdue",
    ]


@pytest.mark.parametrize(
    ("proof", "shown"), [("ack", "undo a"), ("failure", "undo a"), ("new holder", "undo b")]
)
def test_undo_is_named_only_once_the_step_has_ended(
    cli: Cli, client: Client, proof: str, shown: str
) -> None:
    run = Run(client, "1")
    run.succeed("a")
    FakeWorker(client, "first", None).take(f"{ORDER}{run.id}")
    run.send("rollback")
    assert "steps/order/1 b or its undo" in lines(cli.run("workers"))[-1]
    if proof == "ack":
        run.send("acks", participant="b")
    elif proof == "failure":
        run.fail("b", "abort")
    else:
        cli.here.end_sessions()
        FakeWorker(client, "second", None).take(f"{ORDER}{run.id}")
    assert f"steps/order/1 {shown}" in lines(cli.run("workers"))[-1]


@pytest.mark.parametrize("has_notes", [True, False])
def test_overdue_step_is_marked_after_a_restart_or_else_doubted(
    cli: Cli, client: Client, has_notes: bool
) -> None:
    run = Run(client, "1")
    FakeWorker(client, "host", [ORDER]).take(f"{ORDER}{run.id}")
    run.succeed("a")
    cli.here.advance(TOO_LONG)
    load_snapshot(cli.here, has_notes=has_notes)
    output = cli.run("workers")
    assert lines(output)[-1].endswith("overdue") == has_notes
    assert ("for longer than shown" in output) != has_notes


def test_dead_container_is_silent_beside_its_successor(cli: Cli, client: Client) -> None:
    FakeWorker(client, "pod", [ORDER], owner="dead").take(f"{ORDER}{Run(client, '1').id}")
    cli.here.advance(501)
    FakeWorker(client, "pod", [ORDER], owner="successor")
    assert [(it["silent"], it["run_count"]) for it in cli.json("workers")] == [
        (True, 1),
        (False, 0),
    ]
    assert "silent for 8m21s" in cli.run("workers")
    cli.here.advance(500)
    assert len(cli.json("workers")) == 1


def test_pages_have_each_worker_once_with_its_longest_runs(cli: Cli, client: Client) -> None:
    busy = FakeWorker(client, "busy", [ORDER])
    for key in range(45):
        busy.take(f"{ORDER}{Run(client, str(key)).id}")
        cli.here.advance(1)
    FakeWorker(client, "idle", [ORDER])
    (first,), (second,) = each_page(client, "workers", limit="1")
    assert [run["key"] for run in first["runs"]] == [f"{ORDER}{key}" for key in range(20)]
    assert (first["run_count"], second["host"]) == (45, "idle")


def test_caller_sees_only_the_sessions_runs_and_rings_that_it_may_read(
    cli: Cli, admin: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    team = credential_of(admin, "team", "write * shop/")
    oncall = credential_of(admin, "oncall", "write * shop/", "read sessions")
    shared = FakeWorker(admin, "shared", [])
    for saga in "shop/steps/order/", "bank/steps/pay/":
        shared.take(f"{saga}{Run(admin, '1', saga=saga).id}")
    shared.poll("bank/accounts", keys=1)
    with cli.here.client(credential=team) as member:
        FakeWorker(member, "own", [], owner="shared")
        with pytest.raises(Forbidden):
            request(member, "GET", "/v1/workers")
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL", team)
    output = cli.run("workers")
    assert "only the workers of your identity" in output
    assert lines(output)[3:] == ["own 1 - 9.9 idle 0 - -"]
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL", oncall)
    output = cli.run("workers")
    assert "shop/steps/order/1" in output
    assert "bank" not in output


@pytest.mark.parametrize(
    ("locks", "transactions", "row"),
    [
        (ORDER, ORDER, "busy 1 steps/order/"),
        (ORDER, "other/", "unknown unknown"),
        ("other/", ORDER, "unknown unknown"),
        (ORDER, f"{ORDER}1", "busy 1 or more"),
    ],
)
def test_run_needs_both_rules_and_a_worker_with_hidden_runs_is_not_idle(
    cli: Cli,
    admin: Client,
    monkeypatch: pytest.MonkeyPatch,
    locks: str,
    transactions: str,
    row: str,
) -> None:
    FakeWorker(admin, "host", [ORDER]).take(f"{ORDER}{Run(admin, '1').id}")
    FakeWorker(admin, "polls", [], pollers=["tenants"]).poll("tenants", keys=1)
    rules = "read sessions", f"read locks {locks}", f"read transactions {transactions}"
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL", credential_of(admin, "viewer", *rules))
    output = " ".join(lines(cli.run("workers")))
    assert f"host 1 - 9.9 {row}" in output
    assert "polls 1 - 9.9 unknown" in output
    assert ("steps/order/1" in output) == row.startswith("busy")
    assert "you may not read all locks or transactions or rings" in output
