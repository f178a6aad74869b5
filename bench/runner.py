"""A benchmark run: start the systems, measure them alternately, and stop them."""

from __future__ import annotations

import os
import resource
import shlex
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from time import monotonic, sleep

from msgspec import structs

from bench.machine_info import busy_share, describe, processor_times, sync_floor
from bench.parts import PARTS
from bench.report.results import Figure, Results, Sample, Scope
from bench.scenarios import Case, Plan, Scenario
from bench.scenarios.stages import STAGES, stages
from bench.systems import KINDS, System
from bench.systems.nodes import running
from raftcoord.local.errors import ClusterError

Say = Callable[[str], None]
Save = Callable[[], None]
_IDLE = 1.0
ROUNDS = 0.4
"""Share of a run's time for the scenarios that are repeated in rounds."""
BEFORE_FILLING = 0.65
"""Share after which the scenarios with a million locks begin, if the run includes them."""
FAILURES = 2
"""Failures after which a case is given up for a system, because each can take a minute."""


def measure(
    results: Results,
    plan: Plan,
    scenarios: Sequence[Scenario],
    against: Sequence[str],
    folder: Path,
    say: Say,
    with_stages: bool = False,
    save: Save = lambda: None,
) -> None:
    """Add the scenarios' figures to the results, with the data of all systems under `folder`.

    Args:
        save: as for `run`.

    Raises:
        BenchError: a system does not start, or the stages cannot be measured.
    """
    systems: dict[str, System] = {}
    for name in against:
        missing = KINDS[name].missing()
        if missing is None:
            systems[name] = KINDS[name](folder / name)
        else:
            results.skipped[name] = missing
            say(missing)
    run(results, plan, scenarios, systems, say, save)
    if with_stages:
        say(f"stages: {STAGES}")
        begun = monotonic()
        results.stages = stages(plan, folder / "stages")
        results.took += monotonic() - begun
        save()


def measure_part(results: Results, name: str, scope: Scope, data: Path, say: Say) -> None:
    """Add a benchmark of `bench.parts` to the results, or record why it failed."""
    begun = monotonic()
    try:
        results.parts[name] = PARTS[name].run(scope, data, say)
    except (ClusterError, OSError) as error:
        results.failed[name] = str(error)
        say(f"failed: {name}: {error}")
    results.spent[name] = monotonic() - begun
    results.took += results.spent[name]


def describe_run(scenarios: Sequence[Scenario], folder: Path) -> Results:
    """Return results without figures: the command, the machine and its disk."""
    return Results(
        command=shlex.join(["python3", "-m", "bench", *sys.argv[1:]]),
        started=datetime.now(UTC).isoformat(timespec="seconds"),
        surroundings=describe(folder),
        busy_before=busy_share(),
        floor=sync_floor(folder),
        titles={scenario.name: scenario.title for scenario in scenarios},
    )


def run(
    results: Results,
    plan: Plan,
    scenarios: Sequence[Scenario],
    systems: Mapping[str, System],
    say: Say,
    save: Save = lambda: None,
) -> None:
    """Start the systems, add a figure for each label and case to the results, and stop them.

    Args:
        systems: label in the results → system. Two systems may be of the same kind.
        save: called after each scenario of each round, so that a killed run keeps its figures.

    A failed measurement is recorded in `results.failed`, and the run continues. Raises BenchError
    if a system does not start.
    """
    begun, results.window = monotonic(), plan.seconds
    say(f"starting {', '.join(systems) or 'nothing'}")
    with running(list(systems.values())):
        for label, system in systems.items():
            results.versions[label] = system.version()
            system.idle = results.idle[label] = _idle(system)
        course = _Scheduler(results, plan, systems, say, save, begun)
        course.rounds([scenario for scenario in scenarios if scenario.repeats])
        filling = any(scenario.fills for scenario in scenarios)
        for scenario in scenarios:
            if not scenario.repeats:
                share = BEFORE_FILLING if filling and not scenario.fills else 1.0
                with course.timed(scenario), closing(scenario):
                    course.once(scenario, share)


def _idle(system: System) -> float:
    before = system.cpu_seconds()
    sleep(_IDLE)
    return (system.cpu_seconds() - before) / _IDLE


class _Scheduler:
    """Scheduler that takes samples until the run's time budget is spent."""

    def __init__(
        self,
        results: Results,
        plan: Plan,
        systems: Mapping[str, System],
        say: Say,
        save: Save,
        begun: float,
    ) -> None:
        self._results = results
        self._plan = plan
        self._systems = systems
        self._say = say
        self._save = save
        self._begun = begun
        self._failures: Counter[str] = Counter()

    def _over(self, share: float = 1.0) -> bool:
        """Return whether this share of the time budget is spent."""
        return monotonic() > self._begun + self._plan.minutes * 60 * share

    def rounds(self, scenarios: Sequence[Scenario]) -> None:
        """Measure each scenario once per round, so that changes in machine speed affect all
        alike."""
        for number in range(self._plan.repeat if scenarios else 0):
            # Assume that the next round takes the average time of the previous ones.
            if number and self._over(ROUNDS * number / (number + 1)):
                fitting = f"only {number} of {self._plan.repeat} rounds"
                reason = f"{fitting} fit into --minutes {self._plan.minutes:g}"
                self._results.skipped["rounds"] = reason
                self._say(reason)
                return
            for scenario in scenarios:
                self._say(f"round {number + 1} of {self._plan.repeat}: {scenario.name}")
                with self.timed(scenario):
                    for case in scenario.cases(self._plan):
                        self._measure(scenario, case, number)

    @contextmanager
    def timed(self, scenario: Scenario) -> Iterator[None]:
        """Add the duration of the block to the scenario's time and the run's, and save the run."""
        begun = monotonic()
        yield
        spent = self._results.spent
        spent[scenario.name] = spent.get(scenario.name, 0.0) + monotonic() - begun
        self._results.took = monotonic() - self._begun
        self._save()

    def once(self, scenario: Scenario, share: float = 1.0) -> None:
        """Measure a scenario outside the rounds.

        Args:
            share: share of the time budget after which no repetition starts.
        """
        cases = list(scenario.cases(self._plan))
        for number in range(max(case.times for case in cases)):
            if self._over(share):
                if not number:
                    self._results.skipped[scenario.name] = f"{scenario.name}: there was no time"
                return
            for case in cases:
                if number < case.times:
                    self._say(f"{scenario.name}: {case.label}, {number + 1} of {case.times}")
                    self._measure(scenario, case, number)

    def _measure(self, scenario: Scenario, case: Case, number: int) -> None:
        # All systems back to back, so that a pair sees the same machine; in every second round in
        # reverse, so that a machine that grows slower does not always hit the same system.
        turns = list(self._systems.items())
        for label, system in reversed(turns) if number % 2 else turns:
            if system.name in case.measures:
                measure = partial(case.measures[system.name], system, number)
                self._add(scenario, case, label, number, measure)
        if self._systems:
            for name, take in case.libraries.items():
                self._add(scenario, case, name, number, take)

    def _add(
        self, scenario: Scenario, case: Case, system: str, number: int, take: Callable[[], Sample]
    ) -> None:
        """Add the sample of one round to the results, or record why it could not be taken."""
        where = f"{system}, {scenario.name}, {case.label}"
        if self._failures[where] >= FAILURES:
            return
        ours, (busy, ticks) = self._own_seconds(scenario), processor_times()
        try:
            sample = take()
        except (ClusterError, OSError) as error:
            self._failures[where] += 1
            # Later failures are mostly consequences of the first.
            self._results.failed.setdefault(where, str(error))
            self._say(f"failed: {where}: {error}")
            return
        now_busy, now_ticks = processor_times()
        foreign = now_busy - busy - (self._own_seconds(scenario) - ours) * os.sysconf("SC_CLK_TCK")
        others = max(0.0, foreign / (now_ticks - ticks)) if now_ticks > ticks else 0.0
        figure = Figure(
            scenario.name, case.label, system, scenario.unit, scenario.more_is_better, []
        )
        self._results.add(figure, structs.replace(sample, others=others, round=number))

    def _own_seconds(self, scenario: Scenario) -> float:
        """Return the processor seconds of the nodes, the generators and the runner."""
        mine = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
        return sum(usage.ru_utime + usage.ru_stime for usage in mine) + sum(
            system.cpu_seconds() for system in (*self._systems.values(), *scenario.own_systems())
        )
