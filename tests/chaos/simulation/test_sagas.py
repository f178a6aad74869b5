"""The saga workload reaches the hard cases, and its judges notice wrong outcomes."""

from typing import Any

import pytest

from chaos.history import Result
from chaos.simulation.observer import Observer
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.simulate import simulate

SAGAS = replace(PROFILES["sagas"], seconds=12.0, faults={"kill_leader": 1}, pause=4.0)


class Recorder(Observer):
    """Collector of the services and of the errors that clients received."""

    def began(self, world: Any) -> None:
        self.services = world.services
        self.slugs: set[str | None] = set()

    def completed(self, time: float, line: Result) -> None:
        self.slugs.add(line.slug)


def test_every_misbehaviour_and_outcome_occurs() -> None:
    run = Recorder()
    outcome = simulate(1, SAGAS, observers=[run])
    assert (outcome.broken, outcome.undecided) == (None, {})
    assert all(run.services.seen.values()), run.services.seen
    assert {"own vote", "step after undo", "undo without step"} <= set(run.services.seen)
    assert {"done", "confirmed", "undone"} <= set(run.services.effects.values())


@pytest.mark.slow
@pytest.mark.parametrize("level", [1, 3])
def test_new_requests_are_rejected_until_the_upgrade_is_finished(level: int) -> None:
    run, profile = Recorder(), replace(SAGAS, old=(level,), faults={"upgrade": 1}, pause=1.5)
    outcome = simulate(1, profile, observers=[run])
    assert (outcome.broken, outcome.undecided) == (None, {})
    assert "upgrade-unfinished" in run.slugs
    assert "done" in run.services.effects.values()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("real", "wrong"), [("undone", "done"), ("done", "undone"), ("confirmed", "done")]
)
def test_wrong_final_effect_is_a_violation(real: str, wrong: str) -> None:
    class Tamperer(Observer):
        def ended(self, time: float, world: Any) -> None:
            effects = world.services.effects
            effects.update({key: wrong for key, effect in effects.items() if effect == real})

    broken = simulate(1, replace(SAGAS, seconds=4.0), observers=[Tamperer()]).broken
    assert broken is not None
    assert broken.text.endswith(f"is {wrong}")
