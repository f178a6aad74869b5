"""Tests of the accuracy and cost of the linearizability checkers on generated histories."""

from __future__ import annotations

import time
from dataclasses import replace
from random import Random

import pytest

from chaos import checkers
from chaos.checkers import linear
from chaos.checkers.linear import search
from chaos.checkers.violation import Undecided
from tests.chaos.checkers.corruptions import CORRUPTIONS
from tests.chaos.checkers.generated import generate
from tests.chaos.checkers.histories import acquire, history, holder, read, release

CAUGHT = 0.85
"""Minimum fraction of corrupted histories to reject. The rest are still valid, or no later
operation observes the corruption.
"""
RARE = frozenset(("vote never made", "vote executed though refused"))
"""Corruptions that mostly hit a repeated vote, which has no effect."""


@pytest.mark.parametrize("seed", range(12))
def test_generated_history_is_valid(seed: int) -> None:
    verdict = checkers.check_history(generate(seed, 700, unknown=0.03))
    del verdict.violations["coverage"]
    assert verdict.good, verdict.violations
    assert verdict.undecided == {}


def test_a_history_is_good_in_the_order_of_time_too() -> None:
    checked = generate(99, 700, unknown=0.03)
    bare = history(*(replace(item, revision=None) for item in checked.operations))
    assert [item for ask in linear.CHECKERS.values() for item in ask(bare)] == []


def test_most_corrupted_histories_are_rejected() -> None:
    spoiled = caught = 0
    for seed in range(3):
        checked = generate(seed, 700)
        for name, corrupt in CORRUPTIONS.items():
            bad = corrupt(checked, Random(f"{seed}/{name}"))
            if bad is None or name in RARE:
                continue
            spoiled += 1
            caught += any(list(ask(bad)) for ask in linear.CHECKERS.values())
    assert spoiled >= 60
    assert caught >= CAUGHT * spoiled, f"{caught} of {spoiled}"


@pytest.mark.parametrize(("calm", "broken"), [(10, False), (40, True)])
def test_a_request_of_unknown_outcome_does_not_take_effect_for_ever(
    calm: int, broken: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "PRUNE_INTERVAL", 1)
    end = 2 + calm
    writes = [acquire(n / 5, n / 5 + 0.01, "w", n + 2, lock=f"W{n}", ttl=900) for n in range(400)]
    found = linear.check_locks(
        history(
            acquire(0, 1, "a", 1, ttl=900),
            release(1, None, "a", 1),
            read(end, end + 1, holder("a", 1)),
            read(end + 2, end + 3),
            *writes,
        )
    )
    assert [item.of if isinstance(item, Undecided) else item.rule for item in found] == (
        ["not linearizable"] if broken else []
    )


@pytest.mark.parametrize("name", CORRUPTIONS)
def test_each_corruption_is_detected(name: str) -> None:
    for seed in range(12):
        bad = CORRUPTIONS[name](generate(seed % 3, 700), Random(f"{seed}/{name}"))
        if bad is not None and not checkers.check_history(bad).good:
            return
    pytest.fail("in none of twelve histories")


def test_cost_is_roughly_linear_in_history_length() -> None:
    """Measure CPU time, because the machine may be busy."""
    costs = []
    for operations in (5_000, 20_000):
        checked = generate(7, operations)
        began = time.process_time()
        verdict = checkers.check_history(checked)
        costs.append(time.process_time() - began)
        assert verdict.good, verdict.violations
        assert verdict.undecided == {}
    assert costs[1] < 12.0
    assert costs[1] < 12 * costs[0]


def test_undecided_search_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "VISITS_PER_STEP", 20)
    scenario = history(
        *(acquire(0, None, f"c{number}") for number in range(40)),
        acquire(0, 1, "a", 1),
        read(2, 3),
    )
    assert [type(item) for item in linear.check_locks(scenario)] == [Undecided]
    verdict = checkers.check_history(scenario)
    assert list(verdict.undecided) == ["linear locks"]
    assert verdict.violations["linear locks"] == []
