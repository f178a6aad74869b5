"""Runs reach the rare situations when their cause is present, and only then."""

from typing import Any

import pytest

from chaos.simulation.profiles import CLIENT, PROFILES, RUNS, replace
from chaos.simulation.runner.campaign import Job, Run, Summary
from chaos.simulation.simulate import simulate
from chaos.simulation.situations import OF_PROGRAMS, Situation

CALM = replace(
    PROFILES["three"],
    seconds=5.0,
    load=25.0,
    pause=0.4,
    workloads=("locks",),
    faults={"snapshot": 1},
    sizes={"in_flight": 4_096, "waiting": 4_096, "queue": 4_096},
)
CAUSES: dict[Situation, dict[str, Any]] = {
    Situation.FOUNDED: {"start": "auto"},
    Situation.RESTORED: {"start": "restore"},
    Situation.START_REJECTED: {"sizes": {"starts": 1, "start_bytes": 1}},
    Situation.WAITER_ACROSS_SNAPSHOT: {"faults": {"snapshot_for_entries": 1}},
    Situation.SNAPSHOT_KEEPS_ENTRIES: {"faults": {"snapshot_of_held_entries": 1}},
    Situation.CLAIM_BY_STEP: {"workloads": (RUNS,)},
    Situation.CLAIM_CANCELLED: {"workloads": (RUNS,), "sync": (0.005, 0.05)},
    Situation.BACKUP: {"faults": {"back_up": 1}},
    Situation.WATCH_TOO_OLD: {"workloads": ("watching",), "sizes": {"feed": 8}},
    Situation.RESTART_FROM_SNAPSHOT: {"faults": {"restart_from_snapshots": 1}, "pause": 1.0},
}
pytestmark = [  # a run that is cut short leaves coroutines behind
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited"),
]


def test_calm_run_reaches_no_situation_that_needs_a_fault() -> None:
    outcome = simulate(1, CALM, until=CALM.seconds)
    assert set(outcome.situations) <= {Situation.GRANT_AFTER_EXPIRY}


@pytest.mark.parametrize("situation", CAUSES)
def test_cause_leads_to_its_situation(situation: Situation) -> None:
    profile, summary = replace(CALM, **CAUSES[situation]), Summary()
    for seed in range(1, 10):
        summary.add(Run(Job(seed, profile), simulate(seed, profile, until=profile.seconds)))
        if situation not in summary.missed:
            break
    assert situation not in summary.missed
    assert not summary.bad


CAUSES_IN_PROGRAMS = {
    Situation.STANDBY_USED: (("keeper",), "kill_leader"),
    Situation.STALE_STANDBY: (("keeper",), "stale_standbys"),
    Situation.WORKER_CONTINUES: (("saga-starter",) * 3 + ("saga-worker",), "kill_leader"),
}


@pytest.mark.parametrize("situation", OF_PROGRAMS)
def test_programs_reach_their_situation(situation: Situation) -> None:
    programs, fault = CAUSES_IN_PROGRAMS[situation]
    profile = replace(PROFILES[CLIENT], seconds=15.0, programs=programs, faults={fault: 1})
    summary = Summary()
    for seed in range(1, 4):
        summary.add(Run(Job(seed, profile), simulate(seed, profile, until=profile.seconds)))
        if summary.situations[situation]:
            break
    assert situation in set(summary.expected) - set(summary.missed)
    assert not summary.bad
