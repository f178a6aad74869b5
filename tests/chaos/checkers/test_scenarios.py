"""Runs the hand-written histories through all checkers."""

from __future__ import annotations

import pytest

from chaos.history import History, Operation
from tests.chaos.checkers.histories import history, violations
from tests.chaos.checkers.scenarios import (
    elections,
    etcd,
    keys,
    leases,
    locks,
    native,
    partitions,
    queues,
    rings,
    transactions,
    whole_history,
)

Scenario = History | list[Operation]
SUBJECTS = (
    locks,
    queues,
    elections,
    leases,
    rings,
    partitions,
    transactions,
    keys,
    etcd,
    native,
    whole_history,
)
VALID = [
    pytest.param(scenario, id=name)
    for subject in SUBJECTS
    for name, scenario in subject.VALID.items()
]
INVALID = [
    pytest.param(rule, scenario, id=name)
    for subject in SUBJECTS
    for rule, scenarios in subject.INVALID.items()
    for name, scenario in scenarios.items()
]


def as_history(scenario: Scenario) -> History:
    return scenario if isinstance(scenario, History) else history(*scenario)


@pytest.mark.parametrize("scenario", VALID)
def test_valid_history_is_accepted(scenario: Scenario) -> None:
    assert violations(as_history(scenario)) == []


@pytest.mark.parametrize(("rule", "scenario"), INVALID)
def test_invalid_history_is_rejected_with_evidence(rule: str, scenario: Scenario) -> None:
    checked = as_history(scenario)
    found = [violation for violation in violations(checked) if violation.rule == rule]
    assert found, violations(checked)
    for violation in found:
        assert len(violation.operations) <= 4
        assert all(item in checked.operations for item in violation.operations)
