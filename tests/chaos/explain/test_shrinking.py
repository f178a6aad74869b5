"""Shrinking keeps exactly the faults, clients and workloads that a violation needs."""

from dataclasses import dataclass

import pytest

from chaos.explain import shrinking
from chaos.explain.shrinking import Trial, shrink
from chaos.simulation.outcome import Failure, Outcome, Step
from chaos.simulation.profiles import PROFILES

STEPS = tuple(Step(float(number), "kill", number) for number in range(1, 20))


@dataclass
class Bug:
    """A fake simulation that fails at `at` if it has the `steps`, `clients` and `workload`.

    Args:
        at_end: report the failure at the end of the run, as a history checker does.
        length: a shorter schedule has other random draws and does not fail.
    """

    steps: set[int]
    at: float = 10.5
    clients: int = 1
    workload: str = "locks"
    at_end: bool = False
    length: int = 0

    def __call__(self, trial: Trial) -> Outcome:
        profile = trial.profile
        end = profile.seconds + 3 if trial.until is None else trial.until
        fails = (
            self.steps <= {step.seed for step in trial.steps}
            and end >= self.at
            and profile.clients >= self.clients
            and self.workload in (profile.workloads or [self.workload])
            and len(trial.schedule) >= self.length
        )
        # The violation of another judge must not count.
        broken = Failure("reads" if fails else "leases", "", end if self.at_end else self.at)
        return Outcome(1, profile.name, "", broken, trial.steps, {}, {}, end, 1.0)

    def shrunk(self) -> Trial:
        whole = Trial(PROFILES["three"], STEPS)
        trial = shrink(whole, self(whole).broken, self, lambda _: None).trial
        assert self(trial).broken.judge == "reads"
        return trial


@pytest.mark.parametrize(
    "bug",
    [
        Bug(set()),
        Bug({1, 5, 9}),
        Bug({2, 4, 6, 8}, clients=3, workload="rings"),
        Bug({3, 5}, length=len(STEPS)),
        Bug({3}, at=21.0),  # during the recovery phase
    ],
)
def test_only_what_is_needed_remains(bug: Bug) -> None:
    trial = bug.shrunk()
    assert {step.seed for step in trial.steps} == bug.steps
    assert len(trial.schedule) == max(bug.length, len(bug.steps))
    assert (trial.profile.clients, trial.profile.workloads) == (bug.clients, (bug.workload,))


def test_violation_in_the_history_is_bisected() -> None:
    assert 4.25 <= Bug({3}, at=4.25, at_end=True).shrunk().until < 5


@pytest.mark.parametrize("budget", ["RUNS", "SECONDS"])
def test_search_stops_at_its_budget(budget: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shrinking, budget, 0)
    assert Bug({3}).shrunk().steps == STEPS
