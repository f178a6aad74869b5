"""Claims, steps and reads name the next functions of a run, and lists name its saga."""

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from raftcoord.commands import Envelope, RollbackTransaction, VoteTransaction, encode
from raftcoord.server.routes.transactions import runs
from tests.server.saga_runs.helpers import PREFIX, Cluster, in_cluster

ON_ABORT, ON_COMMIT = "(on_abort) z", "(on_commit) m"


def due(name: str, **fields: Any) -> dict[str, Any]:
    return {"participant": name, "due_in": 0, **fields}


async def read(cluster: Cluster, number: int, at: int = 0) -> Any:
    return await cluster.request("GET", f"/v1/transactions/{number}", at=at)


async def acknowledge(cluster: Cluster, run: Any, name: str, decision: str = "abort") -> Any:
    return await cluster.step(run, name, vote=None, decision=decision)


@in_cluster()
async def test_each_response_names_the_next_step(cluster: Cluster) -> None:
    number = await cluster.begin("ab")
    run = await cluster.claim()
    assert run["transaction"]["calls"] == (await read(cluster, number))["calls"] == [due("a")]
    assert (await cluster.step(run, "a"))["calls"] == [due("b", last=True)]
    assert "calls" not in await cluster.step(run, "b")
    assert "calls" not in await read(cluster, number)


@in_cluster()
async def test_hooks_follow_the_commit(cluster: Cluster) -> None:
    other = "(on_commit) n"
    await cluster.begin(participants=[ON_ABORT, "a", ON_COMMIT, other])
    run = await cluster.claim()
    assert run["transaction"]["calls"] == [due("a")]
    assert (await cluster.step(run, "a"))["calls"] == [due(ON_COMMIT), due(other)]
    assert (await acknowledge(cluster, run, other, "commit"))["calls"] == [
        due(ON_COMMIT, last=True)
    ]


@pytest.mark.parametrize(("undo", "names"), [("overtake", "ba"), ("in_order", "b")])
@in_cluster()
async def test_undos_go_backwards_and_precede_the_hook(
    cluster: Cluster, undo: str, names: str
) -> None:
    await cluster.begin(participants=[ON_ABORT, *"abc", ON_COMMIT], undo=undo)
    run = await cluster.claim()
    await cluster.step(run, "a")
    assert (await cluster.step(run, "b", vote="abort"))["calls"] == [*map(due, names)]
    assert (await acknowledge(cluster, run, "b"))["calls"] == [due("a")]
    assert (await acknowledge(cluster, run, "a"))["calls"] == [due(ON_ABORT, last=True)]


@in_cluster()
async def test_all_nodes_count_down_one_backoff_until_a_retry(cluster: Cluster) -> None:
    async def wait(at: int = 0) -> float:
        (call,) = (await read(cluster, number, at))["calls"]
        return call["due_in"]

    number = await cluster.begin(retry_interval=100)
    await cluster.report_failure(number)
    first = await wait(at=1)
    assert 75 <= first <= 100
    assert (await cluster.claim(id=number))["transaction"]["calls"][0]["due_in"] == first
    cluster.node.advance(10_000)
    assert await wait() == await wait(at=1) == pytest.approx(first - 10)
    await cluster.post(f"/v1/transactions/{number}/retry")
    assert await wait() == 0


@in_cluster()
async def test_a_run_that_the_node_has_chosen_is_due(cluster: Cluster) -> None:
    await cluster.report_failure(await cluster.begin(retry_interval=100))
    claim = await cluster.waiting()
    cluster.due_runs.skip(100)  # only the clock of the queues
    assert (await asyncio.wait_for(claim, 1))["transaction"]["calls"] == [due("a", last=True)]


@in_cluster()
async def test_an_undo_does_not_inherit_the_backoff_of_its_step(cluster: Cluster) -> None:
    """A timeout shows in the record before the state machine deletes the step's failures."""
    number = await cluster.begin(retry_interval=100)
    await cluster.report_failure(number)
    timed_out = replace(cluster.machine.transactions.require(number), decision="abort")
    schedule = cluster.server.gateway.saga_runs.schedule
    assert schedule.calls(number, timed_out) == [due("a", last=True)]


@pytest.mark.parametrize("command", [RollbackTransaction(1), VoteTransaction(1, {"b": "commit"})])
@in_cluster()
async def test_a_step_names_nothing_if_another_command_precedes_its_response(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, command: Any
) -> None:
    async def overtaken(*arguments: Any, **options: Any) -> Any:
        result = await submit(*arguments, **options)
        cluster.node.append(encode(Envelope("rival", 1, 0, 0, "", command)))
        return result

    await cluster.begin("abc")
    run, submit = await cluster.claim(), runs.submit
    monkeypatch.setattr(runs, "submit", overtaken)
    response = await cluster.step(run, "a")
    assert (response["decision"], response["exact"], "calls" in response) == (None, True, False)


@in_cluster()
async def test_lists_and_reads_name_the_saga_and_the_lock_of_each_run(cluster: Cluster) -> None:
    await cluster.begin(key=f"shop/{PREFIX}1")
    await cluster.begin(key=f"{PREFIX}steps/inner/1")
    await cluster.begin(key="other")
    await cluster.begin(ask="at_once")
    listed = (await cluster.request("GET", "/v1/transactions"))["transactions"]
    for views in listed, [await read(cluster, one["id"]) for one in listed]:
        assert [(one.get("saga"), one.get("locks")) for one in views] == [
            ("order", [f"shop/{PREFIX}1"]),
            ("order", [f"{PREFIX}2", f"{PREFIX}steps/inner/2"]),
            (None, None),
            (None, None),
        ]
