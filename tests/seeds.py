"""Seeds for randomized tests, of which the basic tier runs a sample."""

import pytest

BASIC_SEEDS = 3


def seeds(count: int) -> list[object]:
    """Return `count` seeds as parameters; all but the first few are marked `slow`."""
    return [
        pytest.param(seed, marks=() if seed < BASIC_SEEDS else pytest.mark.slow)
        for seed in range(count)
    ]
