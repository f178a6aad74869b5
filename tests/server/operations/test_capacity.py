"""Estimates, problems, log lines and metrics about the memory budget."""

import asyncio
from math import inf

import pytest

from raftcoord.commands import BudgetBounds, SetBudget
from raftcoord.server.operations.health import capacity
from raftcoord.server.operations.health.capacity import QUIET
from raftcoord.server.operations.timers import Timers
from tests.server.harness import in_loop, served, until
from tests.server.operations.helpers import (
    LIMIT,
    MIB,
    Slots,
    problems,
    samples,
    value,
)
from tests.server.operations.stuck_sagas import apply, stuck_sagas


@in_loop
async def test_sustained_growth_is_reported_early_with_the_time_left() -> None:
    async with served() as server:
        last = Slots(server).run(1_500, lambda seconds: 470 + seconds / 15)[-1]
        assert last.seconds_left == pytest.approx((800 - 570) * 15, rel=0.001)
        (problem,) = await problems(server)
        assert problem.startswith("slots use 63 % of their space; at the recent growth, the rest")
        assert "lasts for 57 min" in problem
        assert "`raftcoord budget set --slots SIZE`" in problem
        found = await samples(server)
        assert value(found, "raftcoord_memory_low", feature="slots") == 1
        assert value(found, "raftcoord_memory_left_seconds", feature="slots") == last.seconds_left


@pytest.mark.parametrize("begin", range(1_200, 1_500, 45))
@in_loop
async def test_ramp_of_ten_minutes_is_no_problem(begin: int) -> None:
    async with served() as server:
        outlooks = Slots(server).run(3_600, lambda at: 300 + min(max(at - begin, 0), 600) * 2 / 3)
        assert any(outlook.seconds_left for outlook in outlooks)
        assert not any(outlook.is_low for outlook in outlooks)
        assert outlooks[-1].seconds_left is None


@in_loop
async def test_steady_state_with_noise_has_no_estimate() -> None:
    async with served() as server:
        outlooks = Slots(server).run(15_000, lambda seconds: 690 + seconds % 300 / 300)
        assert {(it.seconds_left, it.is_low) for it in outlooks} == {(None, False)}


@in_loop
async def test_slow_growth_is_estimated_from_a_long_window() -> None:
    async with served() as server:
        last = Slots(server).run(14_400, lambda seconds: 300 + seconds / 576)[-1]
        assert last.seconds_left == pytest.approx((800 - 325) * 576, rel=0.001)
        assert not last.is_low


@in_loop
async def test_changed_limit_discards_the_estimate() -> None:
    async with served() as server:
        slots = Slots(server)
        assert slots.run(120, lambda seconds: seconds)[-1].seconds_left
        apply(server, SetBudget({"slots": LIMIT - MIB}))
        assert slots.outlook().seconds_left is None
        assert slots.run(0, lambda seconds: 135)[-1].seconds_left is None


@in_loop
async def test_shortage_is_logged_once_until_it_has_been_over_for_a_while(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with served() as server:
        slots = Slots(server)
        slots.run(2 * QUIET, lambda seconds: 700 + seconds % 60)  # crosses 80 % every minute
        assert len(caplog.messages) == 1
        slots.run(QUIET, lambda seconds: 100)
        slots.run(0, lambda seconds: 730)
        assert caplog.messages[1:] == await problems(server)


@in_loop
async def test_timer_samples_only_while_the_node_is_ready(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with served() as server:
        Slots(server).account.bytes = LIMIT
        monkeypatch.setattr(capacity, "INTERVAL", 0.001)
        monkeypatch.setattr(capacity, "WINDOWS", ())
        answers = iter([False])
        timers = Timers()
        server.context.capacity.open(timers, server.machine, lambda: next(answers, True))
        assert not caplog.messages
        await until(lambda: bool(caplog.messages))
        timers.close()


@in_loop
async def test_full_budget_is_one_problem_about_the_largest_feature() -> None:
    async with served() as server:
        apply(server, SetBudget({"memory": MIB}))
        server.machine.once.table.account.bytes = server.machine._store.bytes = MIB
        (problem,) = await problems(server)
        assert problem.startswith("slots use 100 % of their space; new ones can be rejected now")
        assert "`raftcoord budget set --memory SIZE`" in problem


@in_loop
async def test_missing_budget_is_a_warning_until_the_operator_chooses() -> None:
    async with served() as server:
        view = (await server.get("/v1/cluster")).json()
        assert view["problems"] == []
        assert "`raftcoord budget set --memory SIZE`" in view["warnings"][0]
        server.machine._store.bytes = BudgetBounds.MEMORY_LIMITS["memory"] + 1
        assert "outgrown the default memory budget" in (await problems(server))[0]
        await server.post("/v1/budget", {"memory": "none"})
        view = (await server.get("/v1/cluster")).json()
        assert view["problems"] == view["warnings"] == []


@in_loop
async def test_metrics_show_each_account() -> None:
    async with served() as server:
        stuck_sagas(server)
        await server.post("/v1/sessions", {"ttl": 60})
        await server.post("/v1/budget", {"memory": "1GiB", "transactions": "5MiB"})
        found, used = await samples(server), server.machine.budget.used
    sizes = [size for (name, _), size in found.items() if name == "raftcoord_memory_used_bytes"]
    assert sum(sizes) == used
    assert value(found, "raftcoord_memory_budget_bytes") == 1 << 30
    assert value(found, "raftcoord_memory_rows", feature="sessions") == 1
    assert value(found, "raftcoord_memory_limit_bytes", feature="sessions") == inf
    assert value(found, "raftcoord_memory_free_bytes", feature="sessions") == (1 << 30) - used
    transactions = value(found, "raftcoord_memory_used_bytes", feature="transactions")
    assert value(found, "raftcoord_transaction_bytes") == transactions > 0
    assert value(found, "raftcoord_transaction_limit_bytes") == 5 * MIB


@in_loop
async def test_many_owners_are_scanned_in_slices_and_the_result_is_reused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(capacity, "SCAN_BATCH", 10)
    monkeypatch.setattr(capacity, "ROWS_PER_SECOND", 1)
    async with served() as server:
        owners = Slots(server).account.by_owner
        owners.update({str(number): 1 + (number == 777) for number in range(1_000)})
        scan = asyncio.create_task(server.context.capacity.largest_owners(server.machine))
        await asyncio.sleep(0)
        assert not scan.done()
        owners["new"] = 9
        assert (await scan)["slots"] == ("777", 2)
        assert await server.context.capacity.largest_owners(server.machine) == await scan
