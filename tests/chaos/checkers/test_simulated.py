"""Accuracy and cost of the checkers on the histories of simulated clusters.

Any change to the product changes every seed's run. Each test therefore tries `SEEDS` in order until
a history fits. A false alarm on any of them fails the test.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from itertools import islice
from random import Random
from typing import Any

import pytest

from chaos.checkers import CHECKERS, Checker, Violation
from chaos.history import History
from chaos.simulation.cluster.sizes import Sizes
from chaos.simulation.observer import Observer, World
from chaos.simulation.outcome import Step
from chaos.simulation.profiles import Profile
from chaos.simulation.simulate import simulate
from tests.chaos.checkers.corruptions import CORRUPTIONS, PARTITION_CORRUPTIONS
from tests.chaos.checkers.histories import violations

SEEDS = range(20)
SECONDS = 5
"""Virtual seconds of a short run, which has about 600 operations and one kill of the leader."""
PROFILE = Profile(
    "histories",
    seconds=4 * SECONDS,
    load=150.0,
    clients=8,
    way="direct",
    workloads=("locks", "rings", "transactions", "simple"),
    # Some seeds would draw limits that reject most requests, or that forget transactions.
    sizes={
        name: getattr(Sizes(), name)
        for name in ("in_flight", "waiting", "queue", "window", "retention")
    },
)
MODELS = ("locks", "rings", "transactions", "simple transactions")
CAUGHT = 0.75
"""Minimum fraction of corrupted histories to reject. The rest are still valid, or no later
operation observes the corruption.
"""
LINES_PER_OPERATION = 2_000
"""Maximum lines of Python that all checkers together execute per operation; they need about 700."""


class Recorder(Observer):
    def began(self, world: World) -> None:
        self.history = world.history


@cache
def simulated(seed: int, seconds: int) -> History:
    """Return the history of a run, in which no checker has found a violation."""
    recorder = Recorder()
    kills = [Step(at, "kill_leader", seed + at) for at in range(2, seconds, SECONDS)]
    assert simulate(seed, PROFILE, steps=kills, observers=[recorder], until=seconds).broken is None
    return recorder.history()


@cache
def with_partitions(seed: int) -> History:
    """Return the history of a run without faults, in which no checker has found a violation."""
    recorder = Recorder()
    profile = Profile("dealt", load=100.0, clients=3, way="direct", workloads=("partitions",))
    assert simulate(seed, profile, steps=[], observers=[recorder], until=SECONDS).broken is None
    return recorder.history()


def is_rejected(history: History) -> bool:
    return any(isinstance(it, Violation) for model in MODELS for it in CHECKERS[model](history))


def short_histories() -> Iterator[History]:
    return (simulated(seed, SECONDS) for seed in SEEDS)


def corrupted(name: str) -> Iterator[History]:
    """Yield an instance of a corruption in each history that has a suitable operation."""
    random = Random(name)
    for history in short_histories():
        if (instance := CORRUPTIONS[name](history, random)) is not None:
            yield instance


def lines_per_operation(checker: Checker, history: History) -> float:
    """Count the lines that a checker executes, which unlike its time do not depend on the load."""
    lines = 0

    def trace(*_: object) -> Any:
        nonlocal lines
        lines += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        list(checker(history))
    finally:
        sys.settrace(before)
    return lines / len(history.operations)


def test_histories_with_unknown_outcomes_are_valid_with_and_without_revisions() -> None:
    fitting = (
        history
        for history in short_histories()
        if sum(item.outcome == "unknown" for item in history.operations) >= 10
    )
    for _ in range(3):
        history = next(fitting, None)
        assert history is not None, "too few runs have ten operations with an unknown outcome"
        unnumbered = tuple(replace(item, revision=None) for item in history.operations)
        assert violations(history) == []
        assert violations(replace(history, operations=unnumbered)) == []


@pytest.mark.parametrize("name", CORRUPTIONS)
def test_models_reject_corruption(name: str) -> None:
    assert any(map(is_rejected, corrupted(name)))


@pytest.mark.parametrize("rule", PARTITION_CORRUPTIONS)
def test_checker_of_partitions_rejects_corruption(rule: str) -> None:
    corrupt, random = PARTITION_CORRUPTIONS[rule], Random(rule)
    instances = (corrupt(with_partitions(seed), random) for seed in SEEDS for _ in range(10))
    found = (each for it in instances if it is not None for each in CHECKERS["partitions"](it))
    assert any(isinstance(each, Violation) and each.rule == rule for each in found)


def test_models_reject_most_corrupted_histories() -> None:
    rejected = [is_rejected(it) for name in CORRUPTIONS for it in islice(corrupted(name), 3)]
    assert sum(rejected) >= CAUGHT * len(rejected)


def test_cost_of_each_checker_is_linear_in_history_length() -> None:
    """A quadratic checker exceeds the bound in every run, an unlucky search only in a few."""
    suspects = set(CHECKERS)
    for seed in SEEDS[:4]:
        histories = simulated(seed, SECONDS), simulated(seed, 4 * SECONDS)
        if len(histories[1].operations) < 3 * len(histories[0].operations):
            continue  # long elections have left too few operations to compare
        short, long = (
            {name: lines_per_operation(checker, history) for name, checker in CHECKERS.items()}
            for history in map(replace, histories)  # copies, for which no checker has a cache
        )
        suspects &= {name for name in CHECKERS if long[name] > 1.5 * short[name]}
        if not suspects and sum(long.values()) < LINES_PER_OPERATION:
            return
    pytest.fail(f"superlinear: {sorted(suspects)}" if suspects else "too many lines per operation")
