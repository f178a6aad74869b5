"""Tests of the accuracy and cost of the checkers on generated histories."""

from __future__ import annotations

import time
from dataclasses import replace
from random import Random

import pytest

from chaos.checkers import CHECKERS
from chaos.history import History
from tests.chaos.checkers.corruptions import CORRUPTIONS
from tests.chaos.checkers.generated import generate
from tests.chaos.checkers.histories import history, violations

MODELS = ("locks", "rings", "transactions", "simple transactions")
CAUGHT = 0.75
"""Minimum fraction of corrupted histories to reject. The rest are still valid, or no later
operation observes the corruption.
"""


@pytest.fixture(scope="module")
def valid() -> list[History]:
    return [generate(seed, 500) for seed in range(3)]


@pytest.mark.parametrize("seed", range(6))
def test_generated_history_is_valid(seed: int) -> None:
    assert violations(generate(seed, 700, unknown=0.03)) == []


def test_generated_history_is_valid_without_revisions() -> None:
    operations = generate(99, 700, unknown=0.03).operations
    assert violations(history(*(replace(item, revision=None) for item in operations))) == []


def test_models_reject_each_kind_of_corruption_and_most_instances(valid: list[History]) -> None:
    caught: dict[str, list[bool]] = {name: [] for name in CORRUPTIONS}
    for name, corrupt in CORRUPTIONS.items():
        # Some corruptions mostly hit a repeated request, which has no effect.
        for seed in range(12):
            bad = corrupt(valid[seed % len(valid)], Random(f"{seed}/{name}"))
            if bad is not None:
                caught[name].append(any(list(CHECKERS[model](bad)) for model in MODELS))
            if any(caught[name]):
                break
    assert [name for name, results in caught.items() if not any(results)] == []
    assert sum(results[0] for results in caught.values()) >= CAUGHT * len(caught)


def test_cost_is_roughly_linear_in_history_length() -> None:
    """Measure CPU time, because the machine may be busy."""
    costs = []
    for operations in (2_500, 10_000):
        checked = generate(7, operations)
        began = time.process_time()
        assert violations(checked) == []
        costs.append(time.process_time() - began)
    assert costs[1] < 8.0
    assert costs[1] < 10 * costs[0]
