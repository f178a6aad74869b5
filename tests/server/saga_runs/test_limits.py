"""The limits of the queues of runs, and invalid requests."""

import asyncio
from typing import Any

import pytest

from raftcoord.server.routes.transactions.runs import MAX_PREFIX, MAX_STEPS
from raftcoord.server.runs import due_runs
from raftcoord.server.runs.due_runs import IDLE_QUEUE, MAX_VERSIONS
from raftcoord.server.runs.lanes import Due
from raftcoord.server.runs.queue import RunQueue
from tests.server.saga_runs.helpers import PREFIX, Cluster, in_cluster, number_of


@in_cluster()
async def test_queue_is_dropped_when_idle_and_filled_again(cluster: Cluster) -> None:
    for _ in range(3):
        assert await cluster.claim(wait=IDLE_QUEUE) is None
        assert cluster.due_runs.places.used == 1
    number = await cluster.begin()
    await asyncio.sleep(2 * IDLE_QUEUE + 1)
    assert cluster.due_runs.places.used == 0
    assert not cluster.due_runs._freeing
    assert number_of(await cluster.claim()) == number


@in_cluster()
async def test_further_set_of_steps_replaces_only_an_unused_queue(cluster: Cluster) -> None:
    claims = [await cluster.waiting(str(n), steps=[str(n)]) for n in range(MAX_VERSIONS)]
    rejected = await cluster.claim(steps=["a"])
    assert (rejected["type"], rejected["field"]) == ("limit-reached", "steps")
    claims[0].cancel()
    await cluster.sleep()
    assert await cluster.claim(steps=["a"]) is None
    assert cluster.due_runs.places.used == 2 * MAX_VERSIONS - 1


@in_cluster(max_waiting=2)
async def test_full_node_rejects_claims_but_not_a_step(cluster: Cluster) -> None:
    run = await cluster.claim(id=await cluster.begin())
    await cluster.waiting("v", prefix="steps/other/")
    assert (await cluster.claim("u", prefix="steps/other/", wait=1))["type"] == "overloaded"
    assert (await cluster.claim("u"))["type"] == "overloaded"
    stepped = await cluster.step(run, "a", next=True)
    assert (stepped["state"], stepped["next"]) == ("finished", None)


@in_cluster()
async def test_claim_without_a_wait_finds_a_run_behind_many_that_others_took(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(due_runs, "SKIPPED_PER_TURN", 2)
    assert await cluster.claim() is None
    *taken, last = [await cluster.begin() for _ in range(8)]
    for number in taken:
        await cluster.claim(str(number), at=1, id=number)
    assert number_of(await cluster.claim()) == last


@in_cluster()
async def test_new_queues_share_one_scan_in_short_turns(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(due_runs, "SCANNED_PER_TURN", 10)
    await asyncio.gather(*(cluster.begin() for _ in range(50)))
    scanned, unfinished = [], cluster.machine.runs.unfinished
    cluster.machine.runs.unfinished = lambda number: scanned.append(number) or unfinished(number)
    queues = [cluster.due_runs.queue(f"steps/{number}/", None, "") for number in range(20)]
    while not all(queue.is_filled for queue in queues):
        before = len(scanned)
        await asyncio.sleep(0)
        assert len(scanned) - before <= 10
    assert len(scanned) == 50


def test_queue_keeps_one_entry_for_each_run_and_frees_them_in_steps() -> None:
    queue, numbers = RunQueue(PREFIX, None, ""), range(1, 5_000)
    for time in (1.0, 3.0):
        for number in numbers:
            queue.put(Due(time + 1 / number, number, "a", 0))
    queue.discard(numbers[-1])
    assert [*queue.firsts(is_full=False).values()] == [
        Due(3 + 1 / numbers[-2], numbers[-2], "a", 0)
    ]
    freeing = queue.clear()
    assert (queue.firsts(is_full=False), 1 in queue) == ({}, False)
    assert len(list(freeing)) > 10


@pytest.mark.parametrize(
    "fields",
    [
        *({"prefix": one} for one in ("", "order/", "steps/order", "steps//", "steps/a/b/", 7)),
        {"prefix": PREFIX.rjust(MAX_PREFIX + 1, "a")},
        {"session": None},
        {"owner": ""},
        {"steps": [""]},
        {"steps": ["a"] * (MAX_STEPS + 1)},
        {"meta": {"a": "a" * 5_000}},
        {"wait": 61},
        {"id": -1},
        {"vote": None},
        {"vote": "maybe"},
        {"token": -1},
    ],
    ids=lambda fields: str(fields)[:30],
)
@in_cluster()
async def test_invalid_field_is_named_and_costs_no_entry(
    cluster: Cluster, fields: dict[str, Any]
) -> None:
    run = await cluster.claim(id=await cluster.begin())
    cluster.node.entries.clear()
    for error in (await cluster.claim(**fields), await cluster.step(run, "a", **fields)):
        assert (error["status"], error["field"]) == (400, *fields)
    assert (cluster.node.entries, cluster.due_runs.places.used) == ([], 0)


@in_cluster()
async def test_step_with_both_a_vote_and_a_decision_is_rejected(cluster: Cluster) -> None:
    run = await cluster.claim(id=await cluster.begin())
    assert (await cluster.step(run, "a", decision="commit"))["type"] == "malformed"
