"""A short run of each fuzz target."""

import pytest

from tests.fuzz.main import play
from tests.fuzz.targets import TARGETS

INPUTS = 40
SLOW = 2.0
"""Limit on processor seconds per input. The slowest take 0.05 s."""


@pytest.mark.parametrize("name", TARGETS)
def test_target_survives_malformed_input(name: str) -> None:
    count, slowest = play(TARGETS[name], INPUTS)
    assert count >= INPUTS / 2
    assert slowest < SLOW
