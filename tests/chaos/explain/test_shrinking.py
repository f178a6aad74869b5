"""Shrinking of failing schedules."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest

from chaos.explain.shrinking import RUNS, Shrunk, Trial, shrink
from chaos.simulation.outcome import Failure, Outcome, Step
from chaos.simulation.profiles import PROFILES, replace

PROFILE = replace(PROFILES["three"], seconds=20.0, clients=6)


def steps(*numbers: int) -> tuple[Step, ...]:
    return tuple(Step(float(number), "kill", number) for number in numbers)


@dataclass
class FakeSimulation:
    """Fake simulation that fails at `at` if the `needed` steps, `clients` and `load` are present.

    With `only_history`, the failure is reported at the end of the run. A schedule with fewer than
    `min_steps` steps has different random draws and does not fail.
    """

    needed: set[int]
    at: float
    clients: int = 1
    load: str | None = None
    only_history: bool = False
    judge: str = "reads"
    min_steps: int = 0
    other: set[int] = field(default_factory=set)
    played: list[Trial] = field(default_factory=list)

    def __call__(self, trial: Trial) -> Outcome:
        self.played.append(trial)
        return outcome(trial, self._broken(trial))

    def _broken(self, trial: Trial) -> Failure | None:
        end = trial.until if trial.until is not None else trial.profile.seconds + 3
        done = {step.seed for step in trial.steps if step.at <= end}
        if self.other and not self.other <= done:
            return Failure("leases", "another rule", self.at)
        loads = trial.profile.workloads
        fits = trial.profile.clients >= self.clients and (not loads or self.load in (None, *loads))
        if len(trial.schedule) < self.min_steps:
            return None
        if not (self.needed <= done and fits and end >= self.at):
            return None
        return Failure(self.judge, "broken", end if self.only_history else self.at)


def outcome(trial: Trial, broken: Failure | None) -> Outcome:
    return Outcome(1, "three", "", broken, trial.steps, {}, {}, 1.0, 1.0)


def shrunk(fake: FakeSimulation, numbers: range, runs: int = RUNS) -> Shrunk:
    trial = Trial(PROFILE, steps(*numbers))
    broken = fake(trial).broken
    assert broken is not None
    output: list[str] = []
    found = shrink(trial, broken, fake, output.append, runs=runs)
    assert list(found.log) == output
    again = fake(found.trial).broken
    assert again == found.broken
    assert again is not None
    assert again.judge == broken.judge
    return found


@pytest.mark.parametrize("needed", [set(), {1}, {9}, {2, 3}, {1, 5, 9}, {2, 4, 6, 8}])
def test_only_the_faults_that_are_needed_are_left(needed: set[int]) -> None:
    found = shrunk(FakeSimulation(needed, at=10.5), range(1, 20))
    assert {step.seed for step in found.trial.steps} == needed
    assert found.trial.profile.clients == 1
    assert found.runs < 60


def test_steps_after_the_violation_are_dropped_first() -> None:
    fake = FakeSimulation({3}, at=4.25)
    shrunk(fake, range(1, 20))
    assert [step.seed for step in fake.played[1].steps] == [1, 2, 3, 4]
    assert fake.played[1].until == 7.25


def test_history_violation_is_bisected() -> None:
    found = shrunk(FakeSimulation({3}, at=4.25, only_history=True), range(1, 20))
    assert [step.seed for step in found.trial.steps] == [3]
    assert found.trial.until is not None
    assert 4.25 <= found.trial.until < 5


def test_recovery_violation_keeps_the_whole_run() -> None:
    found = shrunk(FakeSimulation({3}, at=21.0), range(1, 20))
    assert [step.seed for step in found.trial.steps] == [3]
    assert found.trial.until is None


def test_clients_and_loads_that_are_needed_stay() -> None:
    found = shrunk(FakeSimulation({1}, at=2.0, clients=3, load="rings"), range(1, 4))
    assert found.trial.profile.clients == 3
    assert found.trial.profile.workloads == ("rings",)


def test_steps_stay_parked_if_deleting_them_changes_the_run() -> None:
    found = shrunk(FakeSimulation({3, 5}, at=9.5, min_steps=19), range(1, 20))
    assert [step.seed for step in found.trial.steps] == [3, 5]
    assert len(found.trial.schedule) == 19
    assert all(step.at > 80_000 for step in found.trial.schedule[2:])
    assert "17 faults stay" in found.log[-1]
    free = shrunk(FakeSimulation({3, 5}, at=9.5), range(1, 20))
    assert free.trial.schedule == free.trial.steps


def test_another_judge_does_not_count() -> None:
    found = shrunk(FakeSimulation({1}, at=9.0, other={5}), range(1, 8))
    assert {step.seed for step in found.trial.steps} == {1, 5}


def test_search_is_bounded_and_says_so() -> None:
    fake = FakeSimulation({2, 4, 6, 8}, at=10.5)
    found = shrunk(fake, range(1, 20), runs=5)
    assert found.runs == 5
    assert "budget" in found.log[-1]
    assert {2, 4, 6, 8} <= {step.seed for step in found.trial.steps}
    ticks = iter(range(1000))
    trial = Trial(PROFILE, steps(*range(1, 20)))
    broken = Failure("reads", "broken", 10.5)
    timed = shrink(trial, broken, fake, lambda line: None, limit=7.0, clock=lambda: next(ticks))
    assert timed.runs < 8
