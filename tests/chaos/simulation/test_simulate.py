"""Complete simulated runs."""

from __future__ import annotations

import gc

import pytest

from chaos.checkers.linear import search
from chaos.simulation.cluster.world import World
from chaos.simulation.observer import Observer
from chaos.simulation.outcome import Outcome
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.runner.campaign import profile_of
from chaos.simulation.simulate import client_mode, simulate
from chaos.simulation.violation import Violation

THREE = PROFILES["three"]
CALM = replace(THREE, seconds=4.0)


def assert_valid(outcome: Outcome) -> Outcome:
    """Assert that the run is valid and not trivial."""
    assert outcome.broken is None, outcome.broken
    assert outcome.counts["ok"] > 100, "too few operations were acknowledged"
    assert sum(outcome.done.values()) > 5
    return outcome


@pytest.mark.parametrize("name", ["three", "five"])
def test_run_under_all_faults(name: str) -> None:
    assert_valid(simulate(1, PROFILES[name]))


@pytest.mark.parametrize(("seed", "way"), [(61, "http"), (21, "stream")])
@pytest.mark.slow
def test_http_and_stream_clients(seed: int, way: str) -> None:
    assert assert_valid(simulate(seed, THREE)).way == way


@pytest.mark.parametrize("way", ["http", "stream"])
def test_http_and_stream_seeds_are_spread_over_both_profiles(way: str) -> None:
    coming = [seed for seed in range(1, 401) if client_mode(seed, THREE) == way]
    assert len(coming) == 200 // THREE.http_every
    played = [profile_of(seed, "mixed") for seed in coming]
    assert played.count(("three",)) == played.count(("five",)) == len(coming) // 2
    assert {client_mode(seed, replace(THREE, http_every=0)) for seed in range(100)} == {"direct"}


def test_unknown_verdicts_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "VISITS_PER_STEP", 0)
    outcome = simulate(1, CALM, steps=())
    assert sum(outcome.undecided.values()) > 5
    assert outcome.broken is None


def test_without_faults_nearly_everything_is_answered() -> None:
    outcome = simulate(1, CALM, steps=())
    assert outcome.broken is None
    assert outcome.counts.get("unknown", 0) < 0.05 * sum(outcome.counts.values())
    assert outcome.counts.get("never-sent", 0) < 0.02 * sum(outcome.counts.values())


def test_run_that_is_cut_off_does_not_settle() -> None:
    outcome = simulate(1, THREE, until=2.5)
    assert outcome.broken is None
    assert outcome.seconds == pytest.approx(2.5)


def test_run_leaks_no_objects() -> None:
    simulate(1, CALM)
    gc.collect()
    gc.freeze()  # objects of earlier tests are neither counted nor collected
    try:
        for seed in (2, 3):
            simulate(seed, CALM)
        assert len(gc.get_objects()) < 1_000
    finally:
        gc.unfreeze()


def test_observer_ends_a_run_at_once() -> None:
    class Strict(Observer):
        def tick(self, time: float, world: World) -> None:
            if time - world.began > 1.9:
                raise Violation("bounds", "enough")

    outcome = simulate(1, CALM, steps=(), observers=(Strict(),))
    assert outcome.broken is not None
    assert (outcome.broken.judge, outcome.broken.text) == ("bounds", "enough")
    assert outcome.broken.at == pytest.approx(2.0)


def test_bug_of_an_observer_is_no_violation() -> None:
    class Wrong(Observer):
        def resolved(self, time: float, member: str, payload: bytes, kind: str, index: int) -> None:
            raise KeyError("wrong")

    with pytest.raises(KeyError, match="wrong"):
        simulate(1, CALM, steps=(), observers=(Wrong(),))
