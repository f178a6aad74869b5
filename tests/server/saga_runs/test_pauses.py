"""Waits and second undos as a node schedules and reports them, and the runs with a gate."""

from typing import Any

import pytest
from msgspec.structs import replace

from raftcoord.server.gateway.transaction_ages import SCANNED
from raftcoord.server.runs.lanes import BEGUN
from raftcoord.server.runs.names import FORGETTING
from raftcoord.shared.saga_hooks import GATE, ON_ABORT
from tests.server.handling.access_helpers import identity, locked_down
from tests.server.harness import in_loop, raise_level
from tests.server.saga_runs.helpers import DAY, PREFIX, Cluster, in_cluster, number_of

HOOK = f"{ON_ABORT}mail"
HOUR = 3_600


async def report(cluster: Cluster, number: int, name: str, **fields: Any) -> Any:
    body = {"participant": name, "error": "down", **fields}
    return await cluster.post(f"/v1/transactions/{number}/failures", body)


async def view(cluster: Cluster, number: int = 1) -> Any:
    return await cluster.request("GET", f"/v1/transactions/{number}")


async def calls(cluster: Cluster) -> list[tuple[str, int, bool]]:
    found = (await view(cluster))["calls"]
    return [(it["participant"], round(it["due_in"]), it.get("last", False)) for it in found]


async def signal(cluster: Cluster, number: int = 1) -> None:
    vote = {"participant": "w", "vote": "commit"}
    assert "type" not in await cluster.post(f"/v1/transactions/{number}/votes", vote)


async def begin_wait(cluster: Cluster, seconds: float = HOUR) -> int:
    number = await cluster.begin("awb", timeout=30 * DAY)
    await cluster.step(run := await cluster.claim(id=number), "a")
    assert "type" not in await report(cluster, number, "w", pause=seconds)
    await cluster.release(run)
    return number


async def begin_second_undo(cluster: Cluster, seconds: float = 120) -> Any:
    """Return a claimed run whose step "b" has been undone once, and "a" not yet."""
    await cluster.begin([HOOK, "a", "b"], undo="in_order")
    await cluster.step(run := await cluster.claim(), "a")
    await cluster.step(run, "b", vote="abort")
    await report(cluster, 1, "b", decision="abort", pause=seconds)
    return run


async def undo(cluster: Cluster, run: Any, *names: str) -> None:
    for name in names:
        assert "type" not in await cluster.step(run, name, vote=None, decision="abort")


async def problems(cluster: Cluster, after: float) -> dict[str, Any]:
    cluster.node.advance(round(after * 1000))
    records = (await cluster.request("GET", "/v1/cluster"))["problem_records"]
    return {it["code"]: it["subject"].get("transaction") for it in records}


# Waits.


@in_cluster()
async def test_wait_is_due_at_its_end_despite_a_retry(cluster: Cluster) -> None:
    await begin_wait(cluster, 2)
    await cluster.post("/v1/transactions/1/retry")
    assert (await view(cluster))["participants"]["w"] == {"vote": None, "acked": False, "pause": 2}
    assert await calls(cluster) == [("w", 2, False)]
    assert await cluster.seconds_until(await cluster.waiting(at=1)) == pytest.approx(2, abs=0.05)


@pytest.mark.parametrize("end", ["signal", "rollback", "advance"])
@in_cluster()
async def test_end_of_a_wait_wakes_a_worker_at_once(cluster: Cluster, end: str) -> None:
    await begin_wait(cluster)
    claim = await cluster.waiting()
    if end == "advance":  # as `MemoryCluster.advance` does
        cluster.node.advance(1000 * HOUR)
    else:
        await (signal(cluster) if end == "signal" else cluster.post("/v1/transactions/1/rollback"))
    assert await cluster.seconds_until(claim) < 0.05
    pause = claim.result()["transaction"]["participants"]["w"].get("pause")
    assert pause == (0 if end == "advance" else None)


@pytest.mark.parametrize("is_before_pause", [False, True])
@in_cluster()
async def test_signal_for_a_locked_run_is_not_lost(cluster: Cluster, is_before_pause: bool) -> None:
    await cluster.begin("wb")
    run = await cluster.claim()
    claim = await cluster.waiting("other")
    if is_before_pause:
        await signal(cluster)
    await report(cluster, 1, "w", pause=HOUR)
    await signal(cluster)
    await cluster.release(run)
    assert await cluster.seconds_until(claim) < 0.05
    assert claim.result()["due"] == "b"


@in_cluster()
async def test_run_is_healthy_after_failures_and_a_needless_claim(cluster: Cluster) -> None:
    await begin_wait(cluster)
    await cluster.report_failure(1, "w")
    await report(cluster, 1, "w", pause=HOUR)
    await cluster.release(await cluster.claim(id=1))
    await cluster.waiting()
    assert list(cluster.due_runs.queue(PREFIX, None, "").firsts(is_full=False)) == [BEGUN]


@in_cluster()
async def test_late_failure_of_a_wait_is_retried_after_its_backoff(cluster: Cluster) -> None:
    await begin_wait(cluster)
    claim = await cluster.waiting()
    await cluster.report_failure(1, "w")
    assert 0.7 < await cluster.seconds_until(claim) < 1.05


@in_cluster()
async def test_full_cluster_hands_out_a_first_step_that_is_a_wait(cluster: Cluster) -> None:
    while cluster.machine.budget.used < 1_200_000:
        await cluster.begin("wb", timeout=DAY, meta={"x": "y" * 30_000})
    await report(cluster, 2, "w", pause=HOUR)
    await cluster.post("/v1/budget", {"memory": round(cluster.machine.budget.used / 1.06)})
    cluster.node.advance(1000 * HOUR)
    assert number_of(await cluster.claim(wait=1)) == 2
    assert [cluster.due_runs.is_held_back(number) for number in (1, 2)] == [True, False]


@in_cluster()
async def test_retry_that_reaches_a_wait_lets_others_overtake(cluster: Cluster) -> None:
    for _ in range(4):
        await cluster.report_failure(await cluster.begin("aw", timeout=DAY))
    for _ in range(4):
        await cluster.begin("aw", queued=True)
    cluster.node.advance(60_000)
    order = []
    for _ in range(5):
        order.append(number_of(run := await cluster.claim(wait=1)))
        await cluster.step(run, "a")
        await report(cluster, order[-1], "w", pause=HOUR)
        await cluster.release(run)
    assert {1, 2, 3, 4} < set(order)


# Second undos.


@in_cluster()
async def test_second_undo_delays_no_other_function(cluster: Cluster) -> None:
    run = await begin_second_undo(cluster)
    assert await calls(cluster) == [("a", 0, False), ("b", 120, False)]
    assert (await view(cluster))["step"] == "a"
    await undo(cluster, run, "a")
    assert await calls(cluster) == [(HOOK, 0, False), ("b", 120, False)]
    await undo(cluster, run, HOOK)
    assert await calls(cluster) == [("b", 120, True)]


@in_cluster()
async def test_second_undo_that_fails_stays_the_second(cluster: Cluster) -> None:
    await begin_second_undo(cluster)
    cluster.node.advance(120_000)
    await report(cluster, 1, "b", decision="abort")
    assert await calls(cluster) == [("a", 0, False), ("b", 1, False)]
    part = (await view(cluster))["participants"]["b"]
    assert (part["pause"], part["failure"]["attempts"]) == (0, 1)


@in_cluster()
async def test_late_failure_and_retry_do_not_hasten_a_second_undo(cluster: Cluster) -> None:
    await begin_second_undo(cluster)
    await report(cluster, 1, "b", decision="abort")
    assert (await calls(cluster))[1] == ("b", 120, False)
    await cluster.post("/v1/transactions/1/retry")
    assert (await calls(cluster))[1] == ("b", 120, False)


@in_cluster()
async def test_choice_from_before_a_pause_is_not_due(cluster: Cluster) -> None:
    await cluster.post(f"/v1/transactions/{await cluster.begin()}/rollback")
    await cluster.release(await cluster.claim(at=1))
    await cluster.post("/v1/transactions/1/retry")
    queue = cluster.gateways[1].due_runs.queue(PREFIX, None, "")
    choice = cluster.gateways[1].due_runs.take(queue)
    assert choice is not None
    await report(cluster, 1, "a", decision="abort", pause=120)
    assert not cluster.gateways[1].due_runs.is_current(choice)


# Health.


@in_cluster()
async def test_wait_is_a_problem_only_once_no_worker_takes_it(cluster: Cluster) -> None:
    await begin_wait(cluster, DAY)
    assert await problems(cluster, after=DAY - 1) == {}
    assert cluster.gateways[0].ages.longest("open") == 0
    assert await problems(cluster, after=300) == {}
    assert await problems(cluster, after=2) == {"run-unattended": "1"}


@pytest.mark.parametrize("has_snapshot", [False, True])
@in_cluster()
async def test_age_counts_from_the_end_of_a_wait(cluster: Cluster, has_snapshot: bool) -> None:
    await begin_wait(cluster, DAY)
    assert await problems(cluster, after=HOUR) == {}
    await signal(cluster)
    if has_snapshot:
        gateway = cluster.gateways[0]
        gateway.ages.snapshot_installed(gateway.saga_runs.notes(gateway.ages.entered))
    assert await problems(cluster, after=1_799) == {"run-unattended": "1"}
    assert (await problems(cluster, after=2))["transaction-stays-open"] == "1"


@in_cluster()
async def test_waiting_runs_hide_no_stuck_transaction(cluster: Cluster) -> None:
    for _ in range(SCANNED):
        await report(cluster, await cluster.begin("w"), "w", pause=HOUR)
    stuck = await cluster.begin(path="/v1/transactions", key=None)
    assert await problems(cluster, after=1_801) == {"transaction-stays-open": str(stuck)}


@in_cluster()
async def test_second_undo_counts_as_undoing_only_once_it_is_due(cluster: Cluster) -> None:
    run = await begin_second_undo(cluster, 2 * HOUR)
    assert "transaction-stays-undoing" in await problems(cluster, after=HOUR)
    await undo(cluster, run, "a", HOOK)
    await cluster.release(run)
    assert await problems(cluster, after=HOUR) == {}
    assert list(await problems(cluster, after=1_801)) == [
        "run-unattended",
        "transaction-stays-undoing",
    ]


@pytest.mark.parametrize("is_seen_before", [False, True])
@in_cluster()
async def test_age_counts_from_the_end_of_a_pause(cluster: Cluster, is_seen_before: bool) -> None:
    await cluster.begin("wb", timeout=DAY)
    if is_seen_before:
        assert await problems(cluster, after=1) == {}
    await report(cluster, 1, "w", pause=HOUR)
    assert await problems(cluster, after=HOUR + 1_799) == {"run-unattended": "1"}
    assert (await problems(cluster, after=2))["transaction-stays-open"] == "1"
    await report(cluster, 1, "w", pause=HOUR)
    assert await problems(cluster, after=1) == {}


@in_cluster()
async def test_second_undos_hide_no_stuck_undo(cluster: Cluster) -> None:
    for _ in range(SCANNED):
        await cluster.post(f"/v1/transactions/{(number := await cluster.begin('a'))}/rollback")
        await report(cluster, number, "a", decision="abort", pause=2 * HOUR)
    stuck = await cluster.begin(path="/v1/transactions", key=None)
    await cluster.post(f"/v1/transactions/{stuck}/rollback")
    assert await problems(cluster, after=HOUR) == {"transaction-stays-undoing": str(stuck)}


# Runs with a gate.


@pytest.mark.parametrize("steps", [["a"], ["a", GATE]])
@pytest.mark.parametrize("waited", [11, 301])
@in_cluster()
async def test_only_runs_with_a_gate_show_a_worker_for_another(
    cluster: Cluster, steps: list[str], waited: int
) -> None:
    await cluster.begin(["a", GATE], timeout=DAY)
    cluster.node.advance(301_000)
    other = await cluster.begin(steps, timeout=DAY)
    cluster.node.advance(1000 * waited)
    await cluster.claim(id=other, steps=steps)
    assert await problems(cluster, after=1) == ({} if GATE in steps else {"run-unattended": "1"})


@in_loop
async def test_guard_of_a_gate_reveals_no_key_and_spares_other_locks() -> None:
    async def acquire(client: Any, name: str) -> Any:
        path = f"/v1/locks/{name.replace('/', '%2F')}/acquire"
        return (await client("POST", path, {"owner": "w", "ttl": 10})).status

    async with locked_down() as (_, admin):
        body = {"participants": ["a", GATE], "timeout": 600, "ask": "in_order"}
        await admin("POST", "/v1/runs", {**body, "key": "shop/steps/order/ann"})
        bank = await identity(admin, "bank", "write * bank/")
        shop = await identity(admin, "shop", "write * shop/")
        assert await acquire(bank, "shop/steps/order/1") == 403
        assert await acquire(shop, "shop/steps/order/1") == 400
        assert await acquire(shop, "shop/steps/order/ann1") == 200
        assert await acquire(shop, "shop/steps/1") == 200


@pytest.mark.parametrize("steps", [None, ["a"]])
@in_cluster()
async def test_only_a_worker_that_names_the_gate_gets_its_run(cluster: Cluster, steps: Any) -> None:
    waiting = await cluster.waiting("old", steps=steps)
    gated = await cluster.begin(["a", GATE])
    await cluster.post(f"/v1/transactions/{gated}/rollback")
    cluster.node.advance(60_000)
    assert await cluster.claim(id=gated, steps=steps) is None
    plain = await cluster.claim(id=await cluster.begin(path="/v1/transactions"))
    assert (await cluster.step(plain, "a", next=True, steps=steps))["next"] is None
    assert not waiting.done()
    assert cluster.locked() == []
    await cluster.release(await cluster.claim(id=gated, steps=[GATE]))
    cluster.node.advance(1_000)
    assert number_of(await cluster.claim(steps=["a", GATE], wait=1)) == gated


@in_cluster()
async def test_only_an_operator_acquires_the_lock_of_a_run_with_a_gate(cluster: Cluster) -> None:
    gated, plain = await cluster.begin(["a", GATE]), await cluster.begin()

    async def acquire(number: int, **fields: Any) -> Any:
        path = f"/v1/locks/steps%2Forder%2F{number}/acquire"
        return await cluster.post(path, {"owner": "w", "ttl": 10, **fields})

    assert "upgrade the worker" in (await acquire(gated))["detail"]
    await acquire(plain)
    await acquire(gated, meta=FORGETTING)
    assert cluster.locked() == [gated, plain]


@in_cluster(level=9)
async def test_node_that_is_behind_learns_the_level_before_a_claim(cluster: Cluster) -> None:
    def catch_up(done: Any) -> None:
        raise_level(cluster.server)
        read_barrier(done)

    number = await cluster.begin(["a", "b"])
    record = cluster.machine.transactions.table[number]
    first, second = record.participants
    gated = replace(record, participants=(first, replace(second, name=GATE)))
    cluster.machine.transactions.table.rows[number] = gated
    read_barrier, cluster.node.read_barrier = cluster.node.read_barrier, catch_up
    assert number_of(await cluster.claim(id=number, steps=[GATE])) == number
    assert cluster.machine.level == 10
