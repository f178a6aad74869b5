"""Simulated runs reach the hard cases, and report crashes, hangs and bugs."""

import asyncio
import gc
from collections import Counter
from typing import Any

import pytest

from chaos.simulation.judges.service.bounds import Bounds
from chaos.simulation.observer import AppliedEntry, Observer
from chaos.simulation.outcome import Step
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.simulate import simulate
from raftcoord.commands import Batch
from raftcoord.server.process import Process

THREE = PROFILES["three"]
TINY = replace(THREE, seconds=2.0, clients=1, workloads=("rings",))


class Batches(Observer):
    """Counter of the features of batches that contain several commands."""

    def __init__(self) -> None:
        self.seen = Counter[str]()

    def applied(self, entry: AppliedEntry) -> None:
        envelope = entry.result.envelope
        if envelope and isinstance(envelope.command, Batch) and len(envelope.command.parts) > 1:
            parts = envelope.command.parts
            self.seen[envelope.gateway.partition("#")[0]] += 1
            self.seen["mixed priorities"] += len({part.command.priority for part in parts}) == 2
            self.seen["keyed"] += any(part.key is not None for part in parts)
            self.seen.update(type(part.command).__name__ for part in parts)


def test_load_without_faults_is_answered_and_batched() -> None:
    batches, profile = Batches(), replace(THREE, seconds=8.0, sizes={"in_flight": 4096})
    outcome = simulate(1, profile, steps=(), observers=[batches])
    assert (outcome.broken, outcome.undecided) == (None, {})
    answered = outcome.counts["ok"] + outcome.counts["refused"]
    assert answered > 0.95 * sum(outcome.counts.values())
    assert answered > 0.75 * profile.load * profile.seconds
    wanted = {"n1", "n2", "n3", "mixed priorities", "keyed"}
    assert set(+batches.seen) >= wanted | {"AcquireLock", "ReleaseLock", "KeepAlive"}


def test_low_limits_are_reached_and_the_cluster_recovers() -> None:
    sizes, limits = {"in_flight": 2, "waiting": 2, "queue": 2, "window": 8}, Bounds()
    profile = replace(THREE, seconds=6.0, load=80.0, sizes=sizes)
    outcome = simulate(5, profile, observers=[limits])
    assert (outcome.broken, outcome.undecided) == (None, {})
    assert limits.met >= {"pending commands", "acquires", "reads", "proposals"}


def test_unexpected_exit_is_a_violation() -> None:
    class FailingDisk(Observer):
        def tick(self, time: float, world: Any) -> None:
            world.hosts["n1"].disk.fail_next_sync = True

    assert simulate(1, TINY, steps=(), observers=[FailingDisk()]).broken.judge == "crash"


def test_hanging_shutdown_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Process, "stop", lambda _: asyncio.sleep(60))
    broken = simulate(1, replace(TINY, seconds=10.0, load=2.0), steps=[Step(1.0, "stop", 1)]).broken
    assert broken.judge == "liveness"
    assert "SIGTERM" in broken.text


def test_bug_in_an_observer_is_raised() -> None:
    class Faulty(Observer):
        def resolved(self, *_: Any) -> None:
            raise KeyError("planted")

    with pytest.raises(KeyError, match="planted"):
        simulate(1, TINY, observers=[Faulty()])


def test_run_leaks_no_objects() -> None:
    """Shrinking repeats up to 160 runs in one process."""
    simulate(1, TINY)
    gc.collect()
    gc.freeze()  # objects of earlier tests are neither counted nor collected
    try:
        for seed in (2, 3):
            simulate(seed, TINY)
        assert len(gc.get_objects()) < 1_000
    finally:
        gc.unfreeze()
