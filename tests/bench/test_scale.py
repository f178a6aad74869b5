"""The model of several groups, compared with cases that can be calculated by hand."""

from __future__ import annotations

import pytest

from bench.scale import ASSUMED, CALLERS, HOP, Costs, Model, costs, describe_costs
from tests.bench.samples import figure, results

CHEAP = Costs(leader=10e-6, follower=5e-6, turn=0.0, sync=5e-3)


def test_one_group_is_bound_by_its_leaders_processor() -> None:
    said = Model(3, 1, 0.0, ASSUMED).run()
    most = 1 / ASSUMED.leader
    assert 0.8 * most < said.rate <= 1.02 * most
    assert said.busiest > 0.95
    assert said.p50 == pytest.approx(CALLERS / said.rate, rel=0.1)  # Little's law


def test_where_disks_are_slow_a_write_takes_two_syncs_and_four_hops() -> None:
    said = Model(3, 1, 0.0, CHEAP).run()
    assert said.p50 == pytest.approx(2 * CHEAP.sync + 4 * HOP, rel=0.15)
    assert said.busiest < 0.5


def test_groups_add_up_and_transactions_across_them_cost() -> None:
    one, ten = Model(3, 1, 0.0, ASSUMED).run(), Model(10, 10, 0.0, ASSUMED).run()
    assert 3 * one.rate < ten.rate < 10 * one.rate  # each node follows two others besides
    across = Model(10, 10, 0.5, ASSUMED).run()
    assert across.rate < 0.6 * ten.rate
    assert across.p50 > ten.p50


def test_the_same_seed_is_the_same_history() -> None:
    assert Model(10, 10, 0.1, ASSUMED).run() == Model(10, 10, 0.1, ASSUMED).run()


def test_description_gives_each_cost_in_microseconds_and_its_source() -> None:
    text = describe_costs(Costs(118e-6, 37e-6, 1029e-6, 80e-6, "measured"))
    for value in ("118 µs", "37 µs", "1,029 µs", "80 µs", "100 µs", "measured"):
        assert value in text


def test_costs_come_from_a_run() -> None:
    alone, many = figure("raftcoord", 400, case="leader, 1", cpu=1_000), figure("raftcoord", 3_000)
    found = costs(results(alone, many))
    assert found.leader + 2 * found.follower + 3 * found.turn == pytest.approx(500e-6)
    assert found.leader / found.follower == pytest.approx(300 / 120)
    assert found.sync == pytest.approx(100e-6)
    with pytest.raises(ValueError, match="--only locks,stages"):
        costs(results(many))
