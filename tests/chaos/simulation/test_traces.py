"""A seed gives the same trace under every hash seed and every supported Python."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.machine.compatibility.test_determinism import ROOT, candidates

PROGRAM = """
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.simulate import simulate
for name, seed in (("three", 3), ("three", 21), ("five", 5), ("three", 61), ("three", 3)):
    outcome = simulate(seed, replace(PROFILES[name], seconds=5.0))
    print(name, seed, outcome.trace, outcome.way, sorted(outcome.counts.items()), outcome.broken)
"""


def traces_of(python: str, hash_seed: str) -> list[str]:
    """Run `PROGRAM` in this interpreter and return its output lines."""
    finished = subprocess.run(
        [python, "-c", PROGRAM],
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)},
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=240,
        check=True,
    )
    return finished.stdout.splitlines()


def is_equipped(python: str, minor: int) -> bool:
    """Return whether the interpreter has this version and the required packages."""
    code = "import sys, aiohttp, msgspec, pysyncobj; print(sys.version_info[1])"
    tried = subprocess.run([python, "-c", code], capture_output=True, text=True, timeout=60)
    return tried.stdout.strip() == str(minor)


@pytest.fixture(scope="module")
def here() -> list[str]:
    return traces_of(sys.executable, "0")


def test_runs_are_valid_distinct_and_repeatable(here: list[str]) -> None:
    assert len(here) == 5
    assert all(line.endswith("None") and "('ok', " in line for line in here), here
    assert [line.split()[3] for line in here] == ["direct", "stream", "direct", "http", "direct"]
    assert len({line.split()[2] for line in here}) == 4
    assert here[0] == here[4], "a run depends on earlier runs in the process"


def test_hash_seeds_do_not_matter(here: list[str]) -> None:
    assert traces_of(sys.executable, "4242") == here


@pytest.mark.parametrize("minor", [11, 12, 13, 14, 15])
def test_other_pythons_play_the_same_run(here: list[str], minor: int) -> None:
    if sys.version_info[1] == minor:
        pytest.skip("this is the current interpreter")
    for python in candidates(minor):
        if is_equipped(python, minor):
            assert traces_of(python, "7") == here
            return
    pytest.skip(f"no Python 3.{minor} with all packages is present; see RAFTCOORD_PYTHONS")
