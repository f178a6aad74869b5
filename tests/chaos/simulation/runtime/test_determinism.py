"""A simulated run uses no real clock and no unseeded randomness."""

from __future__ import annotations

import os
import random
import sys
import time
from collections.abc import Callable
from typing import Any

import pytest

from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.simulate import simulate

REAL = (
    *((time, name) for name in ("time", "time_ns", "monotonic", "monotonic_ns", "perf_counter")),
    (os, "urandom"),
    *((random, name) for name in ("random", "randint", "uniform", "choice", "getrandbits")),
)
OURS = {("chaos.simulation.simulate", "monotonic")}
"""Measures the real duration of the run."""
SEEDED = {
    ("raftcoord.client.transport.cluster", "uniform"),
    ("raftcoord.client.transport.retries", "uniform"),
}
"""Seeded by `chaos.simulation.runtime.determinism`."""


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> set[tuple[str, str]]:
    """Record (module, function) for each use of a real clock or random source."""
    seen: set[tuple[str, str]] = set()

    def watched(name: str, real: Callable[..., Any]) -> Callable[..., Any]:
        def look(*arguments: Any) -> Any:
            seen.add((sys._getframe(1).f_globals["__name__"], name))
            return real(*arguments)

        return look

    for module, name in REAL:
        monkeypatch.setattr(module, name, watched(name, getattr(module, name)))
    return seen


@pytest.mark.parametrize(("seed", "way"), [(20, "direct"), (61, "http"), (21, "stream")])
def test_run_uses_no_real_clock_or_randomness(
    seed: int, way: str, calls: set[tuple[str, str]]
) -> None:
    outcome = simulate(seed, replace(PROFILES["three"], seconds=6.0))
    assert outcome.broken is None
    assert outcome.way == way
    assert calls - SEEDED == OURS
