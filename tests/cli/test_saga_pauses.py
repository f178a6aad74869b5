"""`raftcoord tx` with runs that are queued, wait for a signal or a second undo, or have a row."""

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from raftcoord.client import Client
from raftcoord.client.extensions import request
from raftcoord.errors import StateError, TransactionOpen
from raftcoord.shared.saga_hooks import GATE, RECORD
from tests.cli.helpers import Cli, lines
from tests.client.harness import InspectedCluster
from tests.server.operations.saga_runs import DAY, Run, RunWithRow

KEY = "steps/order/1"
LONG = 2.5 * 3_600 + DAY
"""A pause that is shown as `1d2h`, however slowly a test runs."""


@pytest.fixture
def cli() -> Iterator[Cli]:
    with InspectedCluster() as here:
        yield Cli(here)


@pytest.fixture
def client(cli: Cli) -> Iterator[Client]:
    with cli.here.client() as opened:
        yield opened


@pytest.fixture
def run(client: Client) -> RunWithRow:
    return RunWithRow(client, timeout=2 * LONG)


def row(cli: Cli, *filters: str) -> str:
    return lines(cli.run("tx", "ls", *filters))[1]


def shown(cli: Cli) -> list[str]:
    return lines(cli.run("tx", "show", KEY))


def said(cli: Cli, command: str, *options: str, code: int = 0) -> str:
    return " ".join(cli.run("tx", command, KEY, *options, code=code).split())


def test_waiting_run_is_healthy_and_has_a_deadline(cli: Cli, run: RunWithRow) -> None:
    earliest = datetime.now(UTC) + timedelta(seconds=LONG - 600)
    run.begin_wait(LONG)
    pause = "waits for the signal paid; deadline in 1d2h"
    assert re.fullmatch(rf"1 {KEY} waiting paid \S+ \S+ {pause}", row(cli, "--state", "open"))
    assert cli.json("tx", "ls", "--problem", "any") == []
    fields = shown(cli)
    assert {"state waiting", f"pause {pause}", "worker none is needed now"} <= set(fields)
    deadline = fields[fields.index("paid: waits for its signal") + 1]
    end = datetime.fromisoformat(deadline.removeprefix("deadline in 1d2h, at about "))
    assert earliest < end <= datetime.now(UTC) + timedelta(seconds=LONG)
    assert not [line for line in fields if "commit)" in line]


def test_timeout_of_the_run_shortens_the_deadline(cli: Cli, run: RunWithRow) -> None:
    run.begin_wait(3 * LONG)
    assert re.search("deadline in 2d[45]h$", row(cli))


def test_run_needs_a_worker_after_its_deadline(cli: Cli, run: RunWithRow) -> None:
    run.begin_wait(60)
    cli.here.advance(61)
    assert re.fullmatch(rf"1 {KEY} open paid \S+ \S+", row(cli))
    assert {"deadline reached", "worker no worker has this run"} <= set(shown(cli))


def test_only_a_rollback_changes_a_waiting_run(cli: Cli, run: RunWithRow) -> None:
    run.begin_wait(LONG)
    refusal = said(cli, "retry", code=StateError.exit_code)
    assert "is waiting and has no request to retry: waits for the signal paid" in refusal
    assert cli.json("tx", "retry", "--all") == {"retried": 0}
    assert "is not stuck" in said(cli, "forget", "--yes", code=TransactionOpen.exit_code)
    cli.run("tx", "resolve", "1", "retry")
    assert row(cli).endswith("deadline in 1d2h")
    assert "Its row accepts signals until" in said(cli, "rollback")
    assert re.fullmatch(rf"1 {KEY} undoing paid \S+ \S+ abort \(cancel or rollback\)", row(cli))
    assert "will mark it `lost`" in said(cli, "forget", "--yes")


def test_run_settles_once_only_its_second_undo_is_left(cli: Cli, run: RunWithRow) -> None:
    run.undo_once(LONG)
    assert " undoing a " in row(cli)
    run.fail("a", "abort")
    assert "repeats a within" in said(cli, "retry")
    run.send("acks", participant="a")
    detail = r"abort \(cancel or rollback\); undone; second undo in 1d2h"
    assert re.fullmatch(rf"1 {KEY} settling b \S+ \S+ {detail}", row(cli, "--state", "undoing"))
    assert {"b: undone, awaits its second undo", "worker none is needed now"} <= set(shown(cli))
    assert "is settling" in said(cli, "retry", code=StateError.exit_code)
    consequence = said(cli, "forget", "--yes")
    assert consequence.startswith("These steps are undone, but")
    assert "lost" not in consequence


def test_second_undo_that_fails_is_failing(cli: Cli, run: RunWithRow) -> None:
    run.undo_once(LONG)
    run.fail("b", "abort")
    assert re.search(" undoing b .* undo b is broken failing$", row(cli))
    run.fail("a", "abort")
    assert "repeats a within" in said(cli, "retry")  # the pause of b holds


def test_built_in_participant_is_explained_while_it_fails(cli: Cli, run: RunWithRow) -> None:
    gate = "(commit) [built in, updates the run's row]"
    run.reach_gate()
    run.fail(GATE)
    assert "built in, updates the run's row; step (commit) is broken" in row(cli)
    assert {f"step {gate}", f"{gate}: failing"} <= set(shown(cli))
    run.reach_record()
    run.fail(RECORD, "commit")
    assert "built in, records the commit in the run's row; " in row(cli)
    assert f"{gate}: done" not in shown(cli)
    assert said(cli, "forget", "--yes").startswith("Unless the run's row")


def test_workers_explain_the_gate_and_name_no_undo_of_it(
    cli: Cli, client: Client, run: RunWithRow
) -> None:
    run.reach_gate()
    session = request(client, "POST", "/v1/sessions", {"ttl": 600}).value["id"]
    claim = {"prefix": "steps/order/", "owner": "w", "session": session, "steps": [GATE]}
    request(client, "POST", "/v1/runs:claim", claim | {"id": run.id})
    run.send("rollback")
    assert f"{KEY} (commit) [built in" in lines(cli.run("workers"))[-1]


def test_gate_is_hidden_after_a_cancel(cli: Cli, run: RunWithRow) -> None:
    run.reach_gate()
    run.send("rollback")
    assert " undoing paid " in row(cli)
    assert GATE not in said(cli, "show")
    assert "by hand: a, b, paid. Unless" in said(cli, "forget", "--yes")


def test_abort_vote_without_a_result_may_be_a_timeout(
    cli: Cli, client: Client, run: RunWithRow
) -> None:
    run.begin_wait(LONG)
    run.send("votes", participant="paid", vote="abort")
    RunWithRow(client, "2").send("votes", participant="a", vote="abort", result="sold out")
    details = [line.partition("; ")[2] for line in lines(cli.run("tx", "ls"))[1:]]
    assert details == ["paid refused or timed out", "a refused"]
    assert "row `raftcoord tx status` shows" in said(cli, "show")


def test_relayed_run_is_queued(cli: Cli, client: Client) -> None:
    begin = {"participants": ["a"], "timeout": DAY, "ask": "in_order", "key": KEY, "queued": True}
    request(client, "POST", "/v1/runs", begin)
    assert " queued a " in row(cli, "--state", "open")
    left = "time left all: the timeout starts when a worker first takes the run"
    assert {"state queued", left} <= set(shown(cli))


def test_shrunk_run_names_its_refusing_step_only_in_its_outcome(cli: Cli, client: Client) -> None:
    run = Run(client, "1")
    run.send("votes", participant="a", vote="abort")
    run.send("acks", participant="a")
    said(cli, "forget", "--yes")
    assert row(cli) == f"1 {KEY} finished abort (vote); a refused"
    details = "details deleted to save memory; only the above is left"
    assert shown(cli)[-2:] == ["outcome abort (a refused)", details]
    assert "has no details left" in said(cli, "forget", "--yes", code=StateError.exit_code)
