"""Problems and metrics about the runs of a `Saga` that hang, or that no worker takes."""

import asyncio
import json
import re
from collections.abc import Iterator
from typing import Any
from urllib.request import urlopen

import pytest

from raftcoord.client import Client
from raftcoord.server.config.sections import HealthConfig
from raftcoord.server.operations.health import sagas
from raftcoord.server.runs.names import FORGETTING
from tests.client.harness import InspectedCluster
from tests.memory import kept_entries
from tests.server.operations.health_helpers import configure
from tests.server.operations.saga_runs import DAY, Run, RunWithHooks
from tests.server.operations.sick_runs import load_snapshot

LIMIT = 300
OVERDUE, UNATTENDED = "step-overdue", "run-unattended"
GAUGES = {OVERDUE: "saga_steps_overdue", UNATTENDED: "saga_runs_unattended"}


class Node:
    """A cluster in virtual time, and the problems with sagas that it reports."""

    def __init__(self, cluster: InspectedCluster, client: Client) -> None:
        self.cluster, self.client = cluster, client

    def begin(self, key: str = "1", **fields: Any) -> Run:
        return Run(self.client, key, **fields)

    def get(self, path: str) -> str:
        with urlopen(f"http://{self.cluster.address}/{path}") as response:
            return response.read().decode()

    def configure(self, max_step_age: float) -> None:
        health = HealthConfig(max_step_age=max_step_age)
        self.cluster.do(lambda server: configure(server, health=health))

    def uncertain(self) -> int:
        """Return the count in the warning about unknown ages, and check that the list agrees."""
        records = json.loads(self.get("v1/cluster"))["warning_records"]
        count = sum(it["figures"]["count"] for it in records if it["code"] == "run-ages-unknown")
        listed = json.loads(self.get("v1/transactions?problem=any"))
        assert listed.get("incomplete", False) == (count > 0)
        return count

    def after(self, seconds: float) -> dict[str, dict[str, Any]]:
        """Advance the time, check the gauges, and return each problem's values by its code."""
        self.cluster.advance(seconds)
        records = json.loads(self.get("v1/cluster"))["problem_records"]
        found = {
            it["code"]: it["subject"] | it["figures"] for it in records if it["code"] in GAUGES
        }
        metrics = self.get("metrics")
        for code, name in GAUGES.items():
            (gauge,) = re.findall(rf"^raftcoord_{name} (.*)", metrics, re.M)
            assert float(gauge) == found.get(code, {}).get("count", 0)
        return found


@pytest.fixture
def node() -> Iterator[Node]:
    with InspectedCluster() as cluster, cluster.client() as client:
        yield Node(cluster, client)


# A function that runs for long.


def test_hanging_step_is_reported_with_its_process_until_it_ends(node: Node) -> None:
    run = node.begin()
    run.take()
    run.succeed("a")
    assert node.after(LIMIT) == {}
    names = {"transaction": str(run.id), "saga": "steps/order/", "step": "b", "process": "host-7"}
    assert node.after(1) == {OVERDUE: {**names, "count": 1, "seconds": LIMIT + 1}}
    assert json.loads(node.get("v1/status"))["ready"]
    run.succeed("b")
    assert node.after(0) == {}


def test_each_step_and_undo_has_its_own_time(node: Node) -> None:
    run = node.begin()
    run.take()
    for action, body in (
        ("votes", {"participant": "a", "vote": "commit"}),
        ("votes", {"participant": "b", "vote": "commit"}),
        ("votes", {"participant": "c", "vote": "abort"}),
        ("acks", {"participant": "c"}),
        ("failures", {"participant": "b", "decision": "abort", "error": "down"}),
    ):
        assert node.after(LIMIT - 1) == {}
        run.send(action, **body)
    assert node.after(LIMIT) == {}
    assert node.after(1)[OVERDUE]["step"] == "a"  # it has overtaken the failed undo


def test_step_counts_from_the_grant_and_not_from_its_wait(node: Node) -> None:
    run = node.begin()
    node.cluster.advance(LIMIT - 1)
    run.take()
    assert node.after(LIMIT) == {}


@pytest.mark.parametrize("end", [lambda run: run.succeed("a"), lambda run: run.fail("a")])
def test_step_that_kills_each_of_its_workers_is_reported(node: Node, end: Any) -> None:
    run = node.begin()
    for _ in range(3):
        run.take(ttl=LIMIT / 3)
        assert node.after(LIMIT / 3 + 1) == {}
    assert list(node.after(LIMIT / 3 + 1)) == [OVERDUE]
    run.take()
    assert node.after(1)[OVERDUE]["process"] == "host-7"
    end(run)
    assert node.after(1) == {}


def test_workers_that_lack_a_step_and_release_its_run_are_no_problem(node: Node) -> None:
    run = node.begin()
    for _ in range(5):
        run.take()
        run.release()
        assert node.after(LIMIT / 3) == {}


def test_rollback_does_not_hide_a_hanging_step(node: Node) -> None:
    run = node.begin()
    run.take()
    node.cluster.advance(LIMIT + 1)
    run.send("rollback")
    assert node.after(1)[OVERDUE]["seconds"] == LIMIT + 2


@pytest.mark.parametrize(
    ("attempt_timeout", "limit"), [(5, 5), (900.5, 900.5), ("5", LIMIT), (True, LIMIT), (-1, LIMIT)]
)
def test_valid_attempt_timeout_replaces_the_threshold(
    node: Node, attempt_timeout: Any, limit: float
) -> None:
    node.begin().take(attempt_timeout=attempt_timeout)
    assert node.after(limit) == {}
    assert list(node.after(1)) == [OVERDUE]


def test_run_is_found_although_its_prefix_and_key_contain_the_marker(node: Node) -> None:
    node.begin("steps/x/1", saga="next-steps/steps/order/").take()
    problems = node.after(LIMIT + 1)
    assert (list(problems), problems[OVERDUE]["saga"]) == ([OVERDUE], "next-steps/steps/order/")


# A run that no worker takes.


def test_due_runs_are_reported_until_a_worker_takes_one(node: Node) -> None:
    first = node.begin("1")
    node.cluster.advance(1)
    node.begin("2")
    assert node.after(LIMIT - 1) == {}
    names = {"transaction": str(first.id), "saga": "steps/order/", "step": "a"}
    assert node.after(2) == {UNATTENDED: {**names, "count": 2, "seconds": LIMIT + 2}}
    first.take()
    assert node.after(0) == {}


def test_run_of_a_dead_process_counts_from_the_end_of_its_lock(node: Node) -> None:
    node.begin().take(ttl=LIMIT)
    node.cluster.advance(LIMIT)
    assert node.after(LIMIT) == {}
    assert list(node.after(1)) == [UNATTENDED]


@pytest.mark.parametrize("end", [lambda run: run.succeed("a"), lambda run: run.fail("a")])
@pytest.mark.parametrize(("meta", "ttl"), [({}, LIMIT + 1), ({"attempt_timeout": 5}, 6)])
def test_step_stays_overdue_after_its_worker_has_died(
    node: Node, meta: dict[str, int], ttl: int, end: Any
) -> None:
    run = node.begin()
    run.take(ttl, **meta)
    assert node.after(ttl)[OVERDUE]["process"] == "a process that has died"
    load_snapshot(node.cluster, has_notes=True)
    assert [list(node.after(LIMIT / 2)) for _ in range(2)] == [[OVERDUE]] * 2
    assert set(node.after(1)) == {OVERDUE, UNATTENDED}
    run.take(**meta)
    assert node.after(1)[OVERDUE]["seconds"] == ttl + LIMIT + 2
    end(run)
    assert node.after(1) == {}


def test_death_within_a_long_attempt_timeout_is_no_problem(node: Node) -> None:
    node.begin().take(2 * LIMIT, attempt_timeout=3 * LIMIT)
    assert node.after(2 * LIMIT) == {}


@pytest.mark.parametrize("decision", [None, "abort"])
def test_run_is_not_due_during_its_backoff(node: Node, decision: str | None) -> None:
    run = node.begin(retry_interval=1_000, max_retry_interval=DAY)
    if decision:
        run.send("rollback")
    for _ in range(2):
        run.send("failures", participant="a", decision=decision, error="down")
    assert node.after(2_000 + LIMIT) == {}
    assert list(node.after(1)) == [UNATTENDED]


def test_rollback_ends_the_backoff_of_a_step(node: Node) -> None:
    run = node.begin(retry_interval=DAY)
    run.send("failures", participant="a", error="down")
    node.cluster.advance(1_000)
    run.send("rollback")
    assert node.after(LIMIT) == {}
    assert list(node.after(1)) == [UNATTENDED]


@pytest.mark.parametrize(
    "fields",
    [{"saga": "approval/"}, {"saga": "steps/"}, {"ask": "at_once"}, {"decide": "on_request"}],
    ids=str,
)
def test_transaction_that_waits_for_a_person_is_no_problem(
    node: Node, fields: dict[str, str]
) -> None:
    node.begin(**fields)
    assert node.after(3 * LIMIT) == {}


def test_saga_with_web_steps_needs_no_worker(node: Node) -> None:
    node.cluster.enable_callbacks()
    node.begin(callbacks={"c": f"http://{node.cluster.address}/never-reached"})
    assert node.after(3 * LIMIT) == {}


def test_backlog_is_reported_only_after_its_workers_have_stopped(node: Node) -> None:
    runs = [node.begin(str(number)) for number in range(5)]
    for run in runs[:3]:
        assert node.after(LIMIT - 1) == {}
        run.finish()
    assert node.after(LIMIT) == {}
    assert node.after(1)[UNATTENDED]["count"] == 2


def test_backlog_behind_one_long_run_is_reported_only_if_that_hangs(node: Node) -> None:
    first, _ = node.begin("1"), node.begin("2")
    first.take()
    for step in "ab":
        assert node.after(LIMIT - 1) == {}
        first.succeed(step)
    assert set(node.after(LIMIT + 1)) == {OVERDUE, UNATTENDED}


def test_runs_that_their_callers_execute_do_not_hide_a_missing_worker(node: Node) -> None:
    stranded = node.begin("stranded")
    node.cluster.advance(LIMIT)
    node.begin("done").finish()
    node.begin("running").take()
    assert node.after(1)[UNATTENDED]["transaction"] == str(stranded.id)


def test_neither_another_sagas_worker_nor_an_operator_hides_a_missing_worker(node: Node) -> None:
    _, forgotten, other = node.begin("1"), node.begin("2"), node.begin(saga="steps/refund/")
    node.cluster.advance(LIMIT)
    other.finish()
    forgotten.take(**FORGETTING)
    assert node.after(1)[UNATTENDED]["count"] == 2


# Both.


@pytest.mark.parametrize(("max_step_age", "expected"), [(1_000, {OVERDUE, UNATTENDED}), (0, set())])
def test_threshold_can_be_raised_or_disabled(
    node: Node, max_step_age: float, expected: set[str]
) -> None:
    node.configure(max_step_age)
    node.begin("1").take()
    node.begin("2")
    assert node.after(1_000) == {}
    assert set(node.after(1)) == expected


def test_changes_in_a_snapshot_without_notes_count_from_its_time(node: Node) -> None:
    run = node.begin("1")
    run.take()
    run.succeed("a")
    node.begin("2")
    node.cluster.advance(LIMIT - 1)
    load_snapshot(node.cluster, has_notes=False)
    assert (node.after(1), node.uncertain()) == ({}, 0)  # no run is old enough to have stalled
    assert (node.after(1), node.uncertain()) == ({}, 2)
    for query in "", "problem=failing":
        assert "incomplete" not in json.loads(node.get(f"v1/transactions?{query}"))
    assert (node.after(LIMIT - 2), node.uncertain()) == ({}, 2)
    assert (set(node.after(1)), node.uncertain()) == ({OVERDUE, UNATTENDED}, 0)


def test_run_that_advances_after_a_snapshot_without_notes_is_certain(node: Node) -> None:
    run = node.begin()
    run.take()
    run.succeed("a")
    node.cluster.advance(LIMIT)
    load_snapshot(node.cluster, has_notes=False)
    assert (node.after(1), node.uncertain()) == ({}, 1)
    run.succeed("b")
    assert node.uncertain() == 0


def test_first_step_counts_from_its_grant_even_without_notes(node: Node) -> None:
    run = RunWithHooks(node.client)
    run.take()
    run.send("votes", participant=run.HOOKS["abort"], vote="commit")
    node.cluster.advance(LIMIT)
    load_snapshot(node.cluster, has_notes=False)
    assert (node.after(1)[OVERDUE]["seconds"], node.uncertain()) == (LIMIT + 1, 0)


def test_snapshot_keeps_the_deaths_of_workers(node: Node) -> None:
    run = node.begin()
    for _ in range(3):
        run.take(ttl=LIMIT / 3)
        node.cluster.advance(LIMIT / 3 + 1)
    load_snapshot(node.cluster, has_notes=True)
    assert list(node.after(LIMIT / 3 + 1)) == [OVERDUE]


def test_snapshot_keeps_that_workers_serve_a_backlog(node: Node) -> None:
    first, _ = node.begin("1"), node.begin("2")
    node.cluster.advance(LIMIT - 1)
    first.finish()
    # A restarted node has only what the snapshot says.
    chunks = node.cluster.do(lambda server: list(server.machine.pack()))
    node.cluster.do(lambda server: server.gateway.saga_runs._served.clear())
    node.cluster.do(lambda server: (server.machine.restore(chunks), server.gateway.resync()))
    assert node.after(LIMIT) == {}
    assert list(node.after(1)) == [UNATTENDED]


def test_all_batches_are_counted(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sagas, "RUNS_PER_BATCH", 2)
    for number in range(5):
        node.begin(str(number))
    assert node.after(LIMIT + 1)[UNATTENDED]["count"] == 5


def test_large_survey_is_reused(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sagas, "RUNS_PER_SECOND", 1 / DAY)
    node.begin()
    assert node.after(0) == {}
    assert node.after(LIMIT + 1) == {}


def test_request_gets_the_previous_result_while_a_slow_scan_continues(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    resume, refresh = asyncio.Event(), sagas.RunSurveyor._refresh

    async def delayed(*arguments: Any) -> None:
        await resume.wait()
        await refresh(*arguments)

    node.begin()
    with monkeypatch.context() as patch:
        patch.setattr(sagas.RunSurveyor, "_refresh", delayed)
        patch.setattr(sagas, "MAX_WAIT", 0.001)
        assert node.after(LIMIT + 1) == {}
    node.cluster.do(lambda server: resume.set())
    assert list(node.after(0)) == [UNATTENDED]


def test_node_keeps_nothing_about_finished_or_forgotten_runs(node: Node) -> None:
    node.begin("finished").finish()
    for key, steps in (("committed", "abc"), ("undoing", "a")):
        run = node.begin(key)
        run.take()
        run.succeed(steps)
        if key == "undoing":
            run.send("rollback")
        run.send("forget")
        run.release()
    assert node.cluster.do(lambda server: kept_entries(server.gateway.saga_runs)) == 0
    assert node.after(3 * LIMIT) == {}


# Hooks.


def test_new_run_waits_at_its_first_step_and_not_at_a_hook(node: Node) -> None:
    RunWithHooks(node.client)
    assert node.after(LIMIT + 1)[UNATTENDED]["step"] == "a"


@pytest.mark.parametrize("decision", RunWithHooks.HOOKS)
def test_hook_that_waits_hangs_or_fails_is_reported(node: Node, decision: str) -> None:
    run = RunWithHooks(node.client)
    hook = run.reach_hook(decision)
    assert node.after(LIMIT + 1)[UNATTENDED]["step"] == hook
    run.take()
    assert node.after(LIMIT + 1)[OVERDUE]["step"] == hook
    run.fail(hook, decision, times=3)
    assert f"at participant {hook}" in node.get("v1/cluster")
    assert "\nraftcoord_transactions_failing 1" in node.get("metrics")
