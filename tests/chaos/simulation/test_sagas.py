"""The saga workload reaches the hard cases, and its judges notice wrong outcomes."""

from functools import partial
from typing import Any
from unittest.mock import patch

import pytest

from chaos.history import Result
from chaos.simulation.judges.service.sagas import SagaRequests
from chaos.simulation.observer import Observer
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.simulate import simulate
from chaos.simulation.violation import Violation

SAGAS = replace(PROFILES["sagas"], seconds=12.0, faults={"kill_leader": 1}, pause=4.0)


class Recorder(Observer):
    """Collector of the services and of the errors that clients received."""

    def began(self, world: Any) -> None:
        self.services = world.services
        self.slugs: set[str | None] = set()

    def completed(self, time: float, line: Result) -> None:
        self.slugs.add(line.slug)


@pytest.fixture(scope="module")
def run() -> Recorder:
    """Return the record of a valid run. Its `judge_effects` repeats the final check of sagas."""
    run, judge = Recorder(), SagaRequests.ended
    with patch.object(SagaRequests, "ended", autospec=True, side_effect=judge) as ended:
        outcome = simulate(1, SAGAS, observers=[run])
    assert (outcome.broken, outcome.undecided) == (None, {})
    run.judge_effects = partial(judge, *ended.call_args.args)
    return run


def test_every_misbehaviour_and_outcome_occurs(run: Recorder) -> None:
    assert all(run.services.seen.values()), run.services.seen
    assert {"own vote", "step after undo", "undo without step"} <= set(run.services.seen)
    assert {"done", "confirmed", "undone"} <= set(run.services.effects.values())


@pytest.mark.parametrize(
    ("real", "wrong"), [("undone", "done"), ("done", "undone"), ("confirmed", "done")]
)
def test_wrong_final_effect_is_a_violation(run: Recorder, real: str, wrong: str) -> None:
    effects = run.services.effects
    tampered = {key: wrong for key, effect in effects.items() if effect == real}
    with patch.dict(effects, tampered), pytest.raises(Violation, match=f"is {wrong}$"):
        run.judge_effects()
