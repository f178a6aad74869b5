"""A cluster beyond its budget hands out only the runs that can lose a result."""

import asyncio
from typing import Any

import pytest

from raftcoord.server.runs import due_runs
from raftcoord.server.runs.due_runs import FULL_RECHECK
from raftcoord.server.runs.lanes import FULL_PERCENT
from tests.server.harness import sent
from tests.server.saga_runs.helpers import PREFIX, Cluster, in_cluster, number_of

BALLAST = 2 << 20
PLAIN = "/v1/transactions"
NEW = {"participants": ["a"], "timeout": 60, "ask": "in_order", "key": f"{PREFIX}new"}


async def fill(cluster: Cluster, percent: float) -> None:
    """Set the budget so that the state takes this share of it."""
    while cluster.machine.budget.used < BALLAST:
        await cluster.begin(key=None, ask=None, meta={"ballast": "x" * 60_000}, path=PLAIN)
    budget = round(cluster.machine.budget.used * 100 / percent)
    assert "type" not in await cluster.post("/v1/budget", {"memory": budget})


async def first_steps(cluster: Cluster) -> list[int]:
    """Begin a run of each kind that has completed no step."""
    started, failing = await cluster.begin(["(on_abort) z", "a"]), await cluster.begin()
    await cluster.release(await cluster.claim(id=started))  # the claim votes for the hook
    await cluster.report_failure(failing)
    cluster.node.advance(2_000)
    return [started, failing, await cluster.begin(), await cluster.begin(queued=True)]


async def claimed(cluster: Cluster) -> list[int]:
    """Claim all runs that the node hands out."""
    numbers: list[int] = []
    while (run := await cluster.claim(f"w{len(numbers)}")) is not None:
        numbers.append(number_of(run))
    return sorted(numbers)


@pytest.mark.parametrize("percent", [FULL_PERCENT - 1, FULL_PERCENT + 1])
@in_cluster()
async def test_only_runs_with_a_completed_step_or_a_decision_go_on(
    cluster: Cluster, percent: int
) -> None:
    begun = healthy, failing, undoing = [await cluster.begin("ab") for _ in range(3)]
    for number in healthy, failing:
        await cluster.post(f"{PLAIN}/{number}/votes", {"participant": "a", "vote": "commit"})
    await cluster.report_failure(failing, "b")
    await cluster.post(f"{PLAIN}/{undoing}/rollback")
    others = await first_steps(cluster)
    await fill(cluster, percent)
    assert await claimed(cluster) == (begun if percent > FULL_PERCENT else begun + others)


@in_cluster()
async def test_neither_a_claim_by_id_nor_a_last_step_gets_a_held_run(cluster: Cluster) -> None:
    held = await first_steps(cluster)
    run = await cluster.claim(id=(number := await cluster.begin()))
    await fill(cluster, 110)
    assert [await cluster.claim("caller", id=one) for one in held] == [None] * len(held)
    assert (await cluster.claim(id=number))["token"] == run["token"], "a claim is safe to repeat"
    assert (await cluster.step(run, "a", next=True))["next"] is None


@in_cluster()
async def test_waiting_claim_is_idle_until_there_is_room(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await first_steps(cluster)
    await fill(cluster, 110)
    claim = await cluster.waiting()
    checks: list[Any] = []
    take = due_runs.DueRuns.take
    monkeypatch.setattr(due_runs.DueRuns, "take", lambda *it: checks.append(it) or take(*it))
    cluster.node.entries.clear()
    await asyncio.sleep(10 * FULL_RECHECK)
    assert (claim.done(), len(sent(cluster.node.entries)), len(checks)) == (False, 0, 10)
    await fill(cluster, 100)
    assert await cluster.seconds_until(claim) <= FULL_RECHECK


@in_cluster()
async def test_begin_wakes_no_claim(cluster: Cluster) -> None:
    await fill(cluster, 110)
    await cluster.waiting()
    cluster.node.entries.clear()
    assert (await cluster.post("/v1/runs", NEW))["type"] == "limit-reached"
    await cluster.sleep()
    assert len(sent(cluster.node.entries)) == 1


@in_cluster()
async def test_held_run_is_undone_after_its_timeout(cluster: Cluster) -> None:
    await cluster.begin(timeout=1)
    await fill(cluster, 110)
    claim = await cluster.waiting()
    await cluster.seconds_until(claim)
    assert claim.result()["transaction"]["reason"] == "timeout"


@in_cluster()
async def test_health_blames_the_budget_and_not_the_workers(cluster: Cluster) -> None:
    held = await first_steps(cluster)
    await fill(cluster, 110)
    cluster.node.advance(301_000)
    records = (await cluster.request("GET", "/v1/cluster"))["problem_records"]
    counts = {it["code"]: it["figures"]["count"] for it in records if it["code"].startswith("run")}
    assert counts == {"runs-held-back": len(held)}
