"""Shrinking: reproduce a violation with fewer faults, fewer clients and less time.

This is delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input",
IEEE TSE 28(2), 2002). A candidate is kept if the same judge reports a violation.

Every timer, including a step's, draws from the loop's random generator, so deleting a step changes
the run from the start. A step is therefore first *parked*: moved so late that it never fires. At
the end, the parked steps are deleted if the violation persists without them.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from chaos.simulation.outcome import Failure, Outcome, Step
from chaos.simulation.profiles import Profile
from chaos.simulation.profiles import replace as with_values
from chaos.simulation.schedule import MAX_STEP_TIME
from chaos.workloads import WORKLOADS

RUNS = 160
SECONDS = 150.0
"""Search budget, in runs and in real seconds."""
SLACK = 3.0
"""Virtual seconds by which a candidate's violation may come later."""
RESOLUTION = 0.1
"""Resolution in virtual seconds of the search for the shortest failing prefix."""
PARKED = Step(MAX_STEP_TIME, "kill", 0)
"""A step that never fires."""
Echo = Callable[[str], None]


@dataclass(frozen=True)
class Trial:
    """A candidate run.

    Args:
        steps: the faults.
        until: virtual seconds after which the run stops; None runs it to the end.
        parked: number of parked steps.
    """

    profile: Profile
    steps: tuple[Step, ...]
    until: float | None = None
    parked: int = 0

    @property
    def schedule(self) -> tuple[Step, ...]:
        """All steps, including the parked ones."""
        return (*self.steps, *([PARKED] * self.parked))


Play = Callable[[Trial], Outcome]


@dataclass(frozen=True)
class Shrunk:
    """The result of shrinking.

    Args:
        trial: the smallest failing run found.
        broken: its violation.
        runs: number of candidates tried.
        log: one sentence per reduction.
    """

    trial: Trial
    broken: Failure
    runs: int
    log: tuple[str, ...]


def shrink(trial: Trial, broken: Failure, play: Play, echo: Echo) -> Shrunk:
    """Shrink a trial that has the violation `broken`. `echo` prints each reduction."""
    return _Shrinking(trial, broken, play, echo).run()


class _Shrinking:
    """State of the search. `_best` always reproduces the violation."""

    def __init__(self, trial: Trial, broken: Failure, play: Play, echo: Echo) -> None:
        self._best = trial
        self._broken = broken
        self._play = play
        self._echo = echo
        self._runs = 0
        self._deadline = time.monotonic() + SECONDS
        self._log: list[str] = []

    def run(self) -> Shrunk:
        self._note(
            f"{len(self._best.steps)} faults; {self._broken.judge} at {self._broken.at:.4f} s"
        )
        self._truncate()
        self._fewer_faults()
        self._fewer_clients()
        self._fewer_workloads()
        self._fewer_faults()
        self._truncate()
        self._drop_parked()
        if not self._has_budget():
            self._note("the search budget is exhausted; a smaller run may exist")
        return Shrunk(self._best, self._broken, self._runs, tuple(self._log))

    def _note(self, sentence: str) -> None:
        self._log.append(sentence)
        self._echo(sentence)

    def _has_budget(self) -> bool:
        return self._runs < RUNS and time.monotonic() < self._deadline

    def _fails(self, trial: Trial) -> bool:
        """Run a candidate, and keep it if the same judge reports a violation."""
        if not self._has_budget():
            return False
        self._runs += 1
        broken = self._play(trial).broken
        if broken is None or broken.judge != self._broken.judge:
            return False
        self._best, self._broken = trial, broken
        return True

    # Time.

    def _truncate(self) -> None:
        """Drop everything after the violation, or bisect if it was found only at the end."""
        best, at, whole = self._best, self._broken.at, self._best.profile.seconds
        end = whole if best.until is None else best.until
        if at >= end:
            if best.until is not None or self._fails(replace(best, until=end)):
                self._earlier(end)
            return
        before = tuple(step for step in best.steps if step.at <= at)
        until = min(end, at + SLACK)
        if (before, until) != (best.steps, best.until) and self._fails(
            replace(self._only(before), until=until)
        ):
            self._note(f"truncated after the violation, at {until:.2f} s: {_faults(before)}")

    def _earlier(self, end: float) -> None:
        """Find the shortest prefix of the run in which a history checker finds the violation."""
        low, high = 0.0, end
        while high - low > max(RESOLUTION, end / 32) and self._has_budget():
            middle = (low + high) / 2
            steps = tuple(step for step in self._best.steps if step.at <= middle)
            if self._fails(replace(self._only(steps), until=middle)):
                high = middle
            else:
                low = middle
        self._note(f"seen in the first {high:.2f} s: {_faults(self._best.steps)}")

    # Faults.

    def _fewer_faults(self) -> None:
        before = len(self._best.steps)
        if not before:
            return
        if self._fails(self._only(())):
            self._note("no fault is needed")
            return
        parts = 2
        while len(self._best.steps) > 1 and self._has_budget():
            size = -(-len(self._best.steps) // parts)
            if self._without_a_chunk(size):
                parts = max(parts - 1, 2)
            elif size == 1:
                break
            else:
                parts = min(parts * 2, len(self._best.steps))
        if len(self._best.steps) < before:
            self._note(f"kept {_faults(self._best.steps)} of {before}")

    def _without_a_chunk(self, size: int) -> bool:
        """Park the earliest chunk that is not needed. Return whether there was one."""
        steps = self._best.steps
        for start in range(0, len(steps), size):
            if self._fails(self._only(steps[:start] + steps[start + size :])):
                return True
        return False

    def _only(self, steps: tuple[Step, ...]) -> Trial:
        """Return the best trial with all but these steps parked."""
        parked = self._best.parked + len(self._best.steps) - len(steps)
        return replace(self._best, steps=steps, parked=parked)

    def _drop_parked(self) -> None:
        if self._best.parked and not self._fails(replace(self._best, parked=0)):
            many = _faults((PARKED,) * self._best.parked)
            self._note(
                f"{many} stay parked in the schedule: deleting them changes the random draws"
            )

    # Clients.

    def _fewer_clients(self) -> None:
        before = self._best.profile.clients
        for clients in (1, 2, 3, before // 2):
            if clients < before and self._with(clients=clients):
                self._note(f"kept {clients} of {before} clients")
                return

    def _fewer_workloads(self) -> None:
        before = self._best.profile.workloads or tuple(WORKLOADS)
        for name in before:
            if self._with(workloads=(name,)):
                self._note(f"kept only the workload {name}")
                return
        for name in before:
            kept: Sequence[str] = self._best.profile.workloads or before
            rest = tuple(load for load in kept if load != name)
            if rest and self._with(workloads=rest):
                self._note(f"removed the workload {name}")

    def _with(self, **values: object) -> bool:
        return self._fails(replace(self._best, profile=with_values(self._best.profile, **values)))


def _faults(steps: Sequence[Step]) -> str:
    return f"{len(steps)} fault{'' if len(steps) == 1 else 's'}"
