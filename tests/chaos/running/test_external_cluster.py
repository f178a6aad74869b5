"""`chaos run` against a cluster that it did not start."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos import history
from chaos.exit_status import INTERRUPTED, UNAVAILABLE, VALID
from cluster.harness.nodes import Nodes, new_cluster
from cluster.harness.waiting import wait_for
from tests.chaos.running.runs import CONSENT, run, schedule, started
from tests.cluster.load import ask


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with new_cluster(tmp_path_factory.mktemp("external"), size=1) as folder:
        nodes = Nodes(folder)
        nodes.start("n1")
        try:
            nodes.wait_until_ready()
            yield nodes
            assert nodes.unexpected_exit() is None, "a run must not touch these processes"
        finally:
            nodes.kill("n1")


@pytest.fixture
def external(nodes: Nodes) -> tuple[str, ...]:
    """Return the options that select the cluster."""
    return ("--cluster", nodes.place("n1").url, CONSENT)


def test_run_calls_the_users_faults_and_ignores_objects_of_other_clients(
    nodes: Nodes, external: tuple[str, ...], tmp_path: Path
) -> None:
    ask(nodes.port, "POST", "/v1/locks/foreign/acquire", {"owner": "other", "ttl": 600})
    ask(nodes.port, "PUT", "/v1/rings/foreign/members/m", {})
    ask(nodes.port, "POST", "/v1/sessions", {"ttl": 600, "meta": {"of": "foreign"}})
    ask(nodes.port, "POST", "/v1/transactions", {"participants": ["foreign"], "timeout": 600})
    inject = ("--inject", "echo called with", "--kinds", "power-off")
    output = run(tmp_path, VALID, *external, *inject, *schedule(tmp_path, "power-off"))
    calls = [line for line in output.splitlines() if line.startswith("called with")]
    assert calls == ["called with start power-off", "called with stop power-off"]
    file = tmp_path / "run" / "history.jsonl"
    assert any(history.load(file).of("locks.list"))
    assert "foreign" not in file.read_text()


def test_interrupted_run_stops_the_users_fault_after_its_start(
    external: tuple[str, ...], tmp_path: Path
) -> None:
    log, script, proceed = tmp_path / "log", tmp_path / "inject.sh", tmp_path / "proceed"
    script.write_text(
        f'touch {log}; until [ -e {proceed} ]; do sleep 0.02; done; echo "$@" >>{log}'
    )
    faults = ("--kinds", "power-off", *schedule(tmp_path, "power-off", lasts=600))
    with started(tmp_path, *external, "--inject", f"sh {script}", *faults) as screen:
        try:
            wait_for(log.exists, "the start command")
            screen.process.send_signal(signal.SIGINT)
            screen.shows("interrupted")
        finally:
            proceed.touch()
        assert screen.end() == INTERRUPTED, screen.text
    assert log.read_text().splitlines() == ["start power-off", "stop power-off"]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (("--inject", "false", "--kinds", "power-off"), "false start power-off"),
        (("--workloads", "tests.chaos.running.broken_workload:Broken"), "this load is broken"),
    ],
    ids=["the user's command fails", "a workload crashes"],
)
def test_run_that_cannot_continue_gives_the_reason_and_no_verdict(
    external: tuple[str, ...], tmp_path: Path, options: tuple[str, ...], reason: str
) -> None:
    assert reason in run(tmp_path, UNAVAILABLE, *external, *options, "--minutes", "1")


def test_time_limit_ends_the_schedule(external: tuple[str, ...], tmp_path: Path) -> None:
    run(tmp_path, VALID, *external, "--rounds", "1000", "--seconds-max", "1")
