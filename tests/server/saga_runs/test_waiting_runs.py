"""A run that only waits for its retry costs a node nothing, and health finds it afterwards."""

from typing import Any

import pytest

from bench.cost.tracer import counting
from raftcoord.commands import CallbackNote, NoteCallbacks
from raftcoord.server.saga_callbacks.notes import CLUSTER_CALLER
from tests.server.saga_runs.helpers import Cluster, in_cluster

HOOK = "(on_commit) mail"
URL = "http://service.example/"
PATIENT = {"retry_interval": 1_000}
RUNS = 110
"""More than the node examines for the ages of transactions."""


async def begin_waiting(cluster: Cluster, kind: str, count: int) -> None:
    """Begin transactions whose step, undo, hook or callback has failed, or whose step waits."""
    for _ in range(count):
        if kind == "callback":
            number = await cluster.begin(path="/v1/transactions", key=None, callbacks={"a": URL})
            note = CallbackNote(number, "a", 3, 1_000_000, "down", voting=True)
            await cluster.server.gateway.submit(NoteCallbacks((note,)), caller=CLUSTER_CALLER)
            continue
        number = await cluster.begin(["a", HOOK] if kind == "hook" else "a", **PATIENT)
        path = f"/v1/transactions/{number}"
        report: dict[str, Any] = {"participant": "a", "error": "down"}
        if kind == "wait":
            report |= {"pause": 1_000}
        if kind == "undo":
            await cluster.post(f"{path}/rollback")
            report |= {"decision": "abort"}
        if kind == "hook":
            await cluster.step(run := await cluster.claim(id=number), "a")
            await cluster.release(run)
            report |= {"participant": HOOK, "decision": "commit"}
        assert "type" not in await cluster.post(f"{path}/failures", report)


async def idle_bytecodes(cluster: Cluster) -> int:
    """Return the cost of three seconds with an idle worker and a monitor."""

    async def second() -> None:
        assert await cluster.claim(wait=1) is None
        await cluster.request("GET", "/v1/cluster")

    await second()
    with counting() as counts:
        for _ in range(3):
            await second()
    return sum(count for name, count in counts.items() if name.startswith("raftcoord."))


@pytest.mark.parametrize("kind", ["step", "undo", "hook", "callback", "wait"])
@in_cluster()
async def test_idle_cost_does_not_grow_with_the_waiting_runs(cluster: Cluster, kind: str) -> None:
    cluster.server.allow(URL)
    costs = []
    for _ in range(2):
        await begin_waiting(cluster, kind, RUNS)
        costs.append(await idle_bytecodes(cluster))
    assert costs[1] < costs[0] + RUNS


async def problems(cluster: Cluster, after: float) -> dict[str, Any]:
    cluster.node.advance(round(after * 1000))
    records = (await cluster.request("GET", "/v1/cluster"))["problem_records"]
    return {it["code"]: it["figures"]["count"] for it in records if "count" in it["figures"]}


@in_cluster()
async def test_health_notices_each_change_of_a_waiting_run(cluster: Cluster) -> None:
    await begin_waiting(cluster, "step", 3)
    assert await problems(cluster, after=0) == {}
    await cluster.post("/v1/transactions/1/retry")
    await cluster.claim(id=2)
    assert await problems(cluster, after=301) == {"run-unattended": 1, "step-overdue": 1}
    assert (await problems(cluster, after=1_000))["run-unattended"] == 2
    for _ in range(2):
        await cluster.report_failure(3)
    assert (await problems(cluster, after=0))["callbacks-fail"] == 1


@pytest.mark.parametrize(("path", "expected"), [("/v1/runs", None), ("/v1/transactions", 1)])
@in_cluster()
async def test_queued_run_behind_new_runs_is_unattended_only_without_a_worker(
    cluster: Cluster, path: str, expected: int | None
) -> None:
    await cluster.begin(queued=True)
    for _ in range(3):
        number = await cluster.begin(path=path)
        await cluster.step(await cluster.claim(id=number), "a")
        found = await problems(cluster, after=200)
    assert found.get("run-unattended") == expected
    assert (await problems(cluster, after=101))["run-unattended"] == 1
