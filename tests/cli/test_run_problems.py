"""`raftcoord tx` marks and selects the runs that fail, hang or lack a worker."""

import pytest

from raftcoord.client import Client
from raftcoord.client.extensions import request
from raftcoord.machine.transactions import listing
from raftcoord.server.operations.health import sagas
from raftcoord.server.routes.transactions import problems
from tests.cli.fixtures import admin, cli, client, credential_of
from tests.cli.helpers import Cli, lines
from tests.server.operations.saga_runs import Run
from tests.server.operations.sick_runs import TOO_LONG, begin_runs, load_snapshot, sick_runs
from tests.server.operations.stuck_sagas import begin_working_saga, stuck_sagas

__all__ = ["admin", "cli", "client"]


def listed(cli: Cli, *words: str) -> list[str]:
    return [run["key"].rpartition("/")[2] for run in cli.json("tx", "ls", *words)]


def test_last_column_marks_every_sick_run(cli: Cli, client: Client) -> None:
    sick_runs(cli.here, client)
    rows = [line.split() for line in cli.run("tx", "ls").splitlines()]
    assert [row[-1] for row in rows] == [
        "problem",
        "overdue",
        "overdue",
        "-",
        "unattended",
        "failing",
    ]
    assert "problem overdue" in lines(cli.run("tx", "show", "steps/order/hung-2"))


def test_filters_combine_across_pages(
    cli: Cli, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing, "MAX_SCANNED", 1)
    monkeypatch.setattr(problems, "MAX_SCANNED", 1)
    runs = sick_runs(cli.here, client)
    assert listed(cli, "--problem", "any") == ["hung-1", "hung-2", "left", "failing"]
    assert listed(cli, "--problem", "overdue") == ["hung-1", "hung-2"]
    assert listed(cli, "--problem", "unattended") == listed(cli, "--saga", "refund") == ["left"]
    assert listed(cli, "--problem", "any", "--saga", "order") == ["hung-1", "hung-2", "failing"]
    assert listed(cli, "--saga", "ord") == listed(cli, "--problem", "any", "--state", "lost") == []
    assert listed(cli, "--problem", "any", "shop/") == ["left"]
    runs["hung-1"].send("rollback")
    assert listed(cli, "--problem", "any", "--state", "undoing") == ["hung-1"]
    assert "the name alone" in cli.run("tx", "ls", "--saga", "steps/order/", code=64)


def test_list_says_once_that_it_may_miss_runs(
    cli: Cli, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing, "MAX_SCANNED", 1)
    sick_runs(cli.here, client)
    load_snapshot(cli.here, has_notes=True)
    assert "may miss" not in cli.run("tx", "ls", "--problem", "any")
    load_snapshot(cli.here, has_notes=False)
    for words in [], ["--problem", "any"], ["--problem", "unattended"]:
        assert cli.run("tx", "ls", *words).count("may miss") == 1
    assert "may miss" not in cli.run("tx", "ls", "--problem", "failing")


def test_show_says_that_a_run_may_have_stalled_unnoticed(cli: Cli, client: Client) -> None:
    def doubts(key: str) -> bool:
        return "may be overdue or unattended" in cli.run("tx", "show", key)

    Run(client, "2", saga="steps/refund/").take()
    Run(client, "1").succeed("a")
    begin = {"participants": ["db"], "timeout": 900, "key": "plain"}
    request(client, "POST", "/v1/transactions", begin)
    cli.here.advance(TOO_LONG)
    assert not doubts("steps/order/1")
    load_snapshot(cli.here, has_notes=False)
    assert doubts("steps/order/1")
    assert not doubts("steps/refund/2"), "the time of its grant proves that it is overdue"
    assert not doubts("plain")


def test_run_behind_a_backlog_is_not_marked(cli: Cli, client: Client) -> None:
    first, _ = Run(client, "1"), Run(client, "2")
    cli.here.advance(TOO_LONG)
    assert listed(cli, "--problem", "any") == ["1", "2"]
    first.take()
    assert listed(cli, "--problem", "any") == []


def test_run_in_a_long_backoff_waits_for_a_worker_from_its_first_retry(
    cli: Cli, client: Client
) -> None:
    def marks_after(seconds: int) -> list[str]:
        cli.here.advance(seconds)
        return cli.json("tx", "ls")[0]["problems"]

    run = Run(client, "1", retry_interval=10 * TOO_LONG, max_retry_interval=10 * TOO_LONG)
    for _ in range(2):
        run.fail("a")
        assert marks_after(TOO_LONG) == ["failing"]
        run.send("retry")
        assert marks_after(TOO_LONG - 10) == ["failing"]
        run.send("retry")
        assert marks_after(10) == ["failing", "unattended"]


def test_list_waits_for_a_scan_that_health_does_not_wait_for(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sagas, "MAX_WAIT", 0)
    monkeypatch.setattr(sagas, "RUNS_PER_BATCH", 1)
    begin_runs(cli.here, "steps/order/", range(50))
    cli.here.advance(TOO_LONG)
    assert len(listed(cli, "--problem", "unattended")) == 50


def test_run_that_has_finished_since_the_survey_is_not_listed(
    cli: Cli, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sagas, "RUNS_PER_SECOND", 0.001)
    run = Run(client, "1")
    cli.here.advance(TOO_LONG)
    assert listed(cli, "--problem", "any") == ["1"]
    run.finish()
    assert listed(cli, "--problem", "any") == []


def test_run_is_not_failing_after_the_operator_has_given_up(cli: Cli, client: Client) -> None:
    run = Run(client, "1")
    run.send("rollback")
    run.fail("a", "abort")
    assert cli.json("tx", "ls")[0]["problems"] == ["failing"]
    run.send("forget")
    assert "problems" not in cli.json("tx", "ls")[0]


def test_callback_is_failing_unless_it_asks_for_more_time(cli: Cli) -> None:
    cli.here.do(stuck_sagas)
    cli.here.do(begin_working_saga)
    assert listed(cli, "--problem", "failing") == ["open", "undo"]


def test_retry_selects_by_saga(cli: Cli, client: Client) -> None:
    for saga in "steps/order/", "shop/steps/order/", "steps/refund/":
        Run(client, "1", saga=saga).fail("a")
    assert cli.json("tx", "retry", "--saga", "order") == {"retried": 2}


def test_saga_is_named_by_the_first_marker_of_a_key(cli: Cli, client: Client) -> None:
    Run(client, "steps/order/1", saga="steps/refund/").fail("a")
    Run(client, "order/2", saga="steps/steps/").fail("a")
    Run(client, "3", saga="eu/steps/order/").fail("a")
    Run(client, "4", saga="shop-steps/order/").fail("a")
    for saga, keys in {"refund": ["1"], "steps": ["2"], "order": ["3", "4"]}.items():
        assert listed(cli, "--saga", saga) == keys
        assert cli.json("tx", "retry", "--saga", saga) == {"retried": len(keys)}


def test_retry_works_within_a_narrow_rule_or_names_the_missing_one(
    cli: Cli, admin: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    for saga in "steps/order/", "eu/steps/order/":
        Run(admin, "1", saga=saga).fail("a")
    reader = credential_of(admin, "reader", "read transactions steps/order/")
    writer = credential_of(admin, "writer", "write transactions steps/order/")
    for words in ["--saga", "order"], ["--all"]:
        monkeypatch.setenv("RAFTCOORD_CREDENTIAL", reader)
        assert "ask for the rule `write transactions`" in cli.run("tx", "retry", *words, code=77)
        monkeypatch.setenv("RAFTCOORD_CREDENTIAL", writer)
        assert "Retried 1 transaction." in cli.run("tx", "retry", *words)


def test_steps_are_done_refused_or_undone(cli: Cli, client: Client) -> None:
    def steps() -> list[str]:
        shown = cli.run("tx", "show", "steps/order/1")
        assert "vote" not in shown
        assert "acknowledged" not in shown
        return [line[3:] for line in lines(shown) if line[1:3] == ": "]

    run = Run(client, "1")
    run.succeed("a")
    assert steps() == ["done", "not done", "not started"]
    run.fail("b")
    assert steps() == ["done", "failing", "not started"]
    run.send("votes", participant="b", vote="abort")
    assert steps() == ["done, not undone", "refused, not undone", "not started"]
    assert "undo them by hand: a, b." in " ".join(lines(cli.run("tx", "forget", "1", code=64)))
    for step in "ba":
        run.send("acks", participant=step)
    assert steps() == ["undone", "refused", "not started"]
    assert "outcome abort (b refused)" in lines(cli.run("tx", "show", "1"))
    assert "abort (vote); b refused" in cli.run("tx", "ls")
