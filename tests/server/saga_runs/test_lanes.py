"""How the workers of a saga are divided between healthy, failing and queued runs."""

import asyncio
from collections import Counter
from typing import Any

import pytest

from raftcoord.server.runs.lanes import HUNG
from tests.server.saga_runs.helpers import Cluster, in_cluster, number_of

HOOK = "(on_commit) mail"
SECONDS = {"healthy": 0.5, "step": 1.0, "hook": 2.0}
"""Duration of a function of each kind."""
SPAN = 24


async def begin(cluster: Cluster, kind: str, count: int = 1) -> list[int]:
    """Begin runs that are healthy, or whose step or hook has failed, and let their backoff pass."""
    numbers = []
    for _ in range(count):
        steps = ["a", HOOK] if kind == "hook" else ["a"]
        numbers.append(await cluster.begin(steps, meta={"kind": kind}, max_retry_interval=0.1))
        if kind != "healthy":
            run = await cluster.claim("caller", id=numbers[-1])
            if kind == "hook":
                await cluster.step(run, "a", owner="caller")
            await fail(cluster, run, "caller")
    await cluster.sleep(0.1)
    return numbers


def kind_of(run: Any) -> str:
    return run["transaction"]["meta"]["kind"]


async def fail(cluster: Cluster, run: Any, owner: str) -> None:
    report = {"participant": HOOK, "decision": "commit"} if kind_of(run) == "hook" else {}
    path = f"/v1/transactions/{number_of(run)}/failures"
    assert "type" not in await cluster.post(path, {"participant": "a", "error": "down"} | report)
    await cluster.release(run, owner)


async def shares(cluster: Cluster, workers: list[dict[str, Any]]) -> dict[str, float]:
    """Let workers with these fields of a claim work, and return each kind's share of their time."""
    spent = Counter[str]()

    async def work(owner: str, fields: dict[str, Any]) -> None:
        run, end = None, cluster.due_runs.now() + SPAN
        while cluster.due_runs.now() < end:
            run = run or await cluster.claim(owner, wait=1, **fields)
            kind = kind_of(run)
            spent[kind] += SECONDS[kind]
            await asyncio.sleep(SECONDS[kind])
            if kind == "healthy":
                await cluster.begin(meta={"kind": kind})
                run = (await cluster.step(run, "a", owner=owner, next=True, **fields))["next"]
            else:
                run = await fail(cluster, run, owner)

    await asyncio.gather(*(work(str(number), one) for number, one in enumerate(workers)))
    return {kind: seconds / spent.total() for kind, seconds in spent.items()}


@pytest.mark.parametrize(
    "workers",
    [
        [{}],
        [{}] * 2,
        [{}] * 3,
        [{}] * 4,
        [{"at": 0}, {"at": 1}, {"at": 1}],
        [{"steps": ["a", HOOK]}, {"steps": ["a", "b", HOOK]}],
    ],
    ids=["1", "2", "3", "4", "two nodes", "two versions"],
)
@in_cluster()
async def test_failing_steps_and_hooks_each_get_a_quarter_of_the_workers(
    cluster: Cluster, workers: list[dict[str, Any]]
) -> None:
    for kind in "hook", "step", "healthy":
        await begin(cluster, kind, 8)
    found = await shares(cluster, workers)
    assert found == pytest.approx({"healthy": 0.5, "step": 0.25, "hook": 0.25}, abs=0.09)


@in_cluster()
async def test_retries_get_all_workers_while_nothing_else_is_due(cluster: Cluster) -> None:
    numbers = await begin(cluster, "hook", 3)
    assert sorted([number_of(await cluster.claim(owner)) for owner in "uvw"]) == numbers


@in_cluster()
async def test_run_that_shares_the_entry_of_its_begin_occupies_a_worker(cluster: Cluster) -> None:
    claim = await cluster.waiting("u")
    await begin(cluster, "healthy")
    assert kind_of(await claim) == "healthy"
    await begin(cluster, "step", 2)
    await begin(cluster, "healthy")
    assert [kind_of(await cluster.claim(owner)) for owner in "vw"] == ["step", "step"]


@in_cluster()
async def test_run_of_a_failed_claim_occupies_no_worker(cluster: Cluster) -> None:
    assert await cluster.claim() is None  # creates the queue
    await begin(cluster, "step", 2)
    run = await cluster.claim("caller", id=(await begin(cluster, "healthy", 2))[0])
    rejected = await cluster.step(run, "z", owner="caller", next=True)
    assert (rejected["type"], kind_of(await cluster.claim())) == ("unknown-participant", "step")


@in_cluster()
async def test_healthy_runs_that_hang_do_not_starve_the_other_healthy_ones(
    cluster: Cluster,
) -> None:
    await begin(cluster, "healthy", 4)
    for owner in "vw":
        await cluster.claim(owner)
    await begin(cluster, "step", 4)
    cluster.due_runs.skip(HUNG)
    assert (await shares(cluster, [{}]))["healthy"] == pytest.approx(0.5, abs=0.05)


@in_cluster()
async def test_run_whose_holder_has_reported_nothing_counts_as_failing(cluster: Cluster) -> None:
    for number in await begin(cluster, "healthy", 2):
        await cluster.release(await cluster.claim(id=number))
    await cluster.sleep(1)
    (healthy,) = await begin(cluster, "healthy")
    assert healthy in [number_of(await cluster.claim(owner)) for owner in "vw"]


@pytest.mark.parametrize(("interval", "pauses"), [(0.25, (0.25, 0.5)), (60, (1, 2))])
@in_cluster()
async def test_run_without_a_report_rests_for_the_shorter_backoff(
    cluster: Cluster, interval: float, pauses: tuple[float, ...]
) -> None:
    await cluster.begin(retry_interval=interval)
    run = await cluster.claim()
    for pause in pauses:
        await cluster.release(run)
        claim = await cluster.waiting()
        assert await cluster.seconds_until(claim) == pytest.approx(pause, abs=0.06)
        run = claim.result()


@in_cluster()
async def test_queued_run_waits_only_for_due_runs_with_a_timeout(cluster: Cluster) -> None:
    queued = await cluster.begin(queued=True)
    started = await cluster.begin()
    await cluster.begin(path="/v1/transactions")  # left to its caller
    assert [number_of(await cluster.claim(owner)) for owner in "vw"] == [started, queued]


@in_cluster()
async def test_queued_run_gets_its_half_beside_retries(cluster: Cluster) -> None:
    await begin(cluster, "step", 2)
    queued = await cluster.begin(queued=True)
    assert queued in [number_of(await cluster.claim(owner)) for owner in "vw"]


@pytest.mark.parametrize("has_next", [False, True])
@in_cluster()
async def test_retries_that_succeed_overtake_queued_runs(cluster: Cluster, has_next: bool) -> None:
    await begin(cluster, "step", 12)
    for _ in range(12):
        await cluster.begin(meta={"kind": "queued"}, queued=True)
    runs = {owner: await cluster.claim(owner) for owner in "uvwx"}
    assert sorted(map(kind_of, runs.values())) == ["queued", "queued", "step", "step"]
    for owner in "uvwxuvwx":
        following = (await cluster.step(runs[owner], "a", owner=owner, next=has_next))["next"]
        runs[owner] = following or await cluster.claim(owner)
    assert set(map(kind_of, runs.values())) == {"step"}
    await fail(cluster, runs["u"], "u")
    assert kind_of(await cluster.claim("u")) == "queued"
