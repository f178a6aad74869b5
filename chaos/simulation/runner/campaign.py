"""Campaigns: run many seeds in parallel and summarize the outcomes."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from msgspec import Struct

from chaos.simulation.outcome import Outcome, Step
from chaos.simulation.profiles import PROFILES, Profile
from chaos.simulation.runner.pool import Lost, Pool
from chaos.simulation.runner.results import Results, kind_hash

CPU_LIMIT = 120.0
"""CPU seconds allowed per seed; the slowest seed observed took a tenth of this."""
FIVE_EVERY = 4
"""In the `mixed` profile, every Nth seed runs with five members."""
UPGRADE_EVERY = 20
"""In the `mixed` profile, every Nth seed runs a rolling upgrade."""
SAGAS_EVERY = 10
"""In the `mixed` profile, every Nth seed runs sagas, and as many run with a low budget."""
PROGRESS = 0.5
CHOICES = ("mixed", *PROFILES, "both")


class Job(Struct, frozen=True):
    """A seed and profile to run. If `steps` is None, the seed generates the schedule."""

    seed: int
    profile: Profile
    steps: tuple[Step, ...] | None = None


@dataclass(frozen=True)
class Run:
    """A job and its outcome. `known` is true if the outcome came from a results file."""

    job: Job
    outcome: Outcome | Lost
    known: bool = False

    @property
    def bad(self) -> bool:
        """Whether the run found a violation or produced no result."""
        return isinstance(self.outcome, Lost) or self.outcome.broken is not None


Play = Callable[[Job], Outcome]


def play(job: Job) -> Outcome:
    """Run one job in this process."""
    from chaos.simulation.simulate import simulate

    return simulate(job.seed, job.profile, steps=job.steps)


PRELOAD = ("chaos.simulation.simulate",)


def profile_of(seed: int, choice: str) -> tuple[str, ...]:
    """Return the names of the profiles in which a seed runs."""
    if choice == "both":
        return ("three", "five")
    if choice == "mixed" and seed % UPGRADE_EVERY == UPGRADE_EVERY - 1:
        return ("upgrade",)
    if choice == "mixed" and seed % SAGAS_EVERY == SAGAS_EVERY // 2:
        return ("sagas",)
    if choice == "mixed" and seed % SAGAS_EVERY == 3:
        return ("budget",)
    if choice == "mixed":
        return ("five",) if seed % FIVE_EVERY == 0 else ("three",)
    return (choice,)


@dataclass
class Summary:
    """Totals over the runs of a campaign."""

    runs: int = 0
    known: int = 0
    lost: int = 0
    violations: Counter[str] = field(default_factory=Counter)
    seconds: float = 0.0
    took: float = 0.0
    counts: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    traces: Counter[str] = field(default_factory=Counter)
    ways: Counter[str] = field(default_factory=Counter)
    undecided: Counter[str] = field(default_factory=Counter)

    def add(self, run: Run) -> None:
        self.runs += 1
        outcome = run.outcome
        if isinstance(outcome, Lost):
            self.lost += 1
            return
        self.known += run.known
        self.ways[outcome.way] += 1
        self.seconds += outcome.seconds
        self.took += outcome.took
        self.undecided.update(outcome.undecided)
        self.counts.update(outcome.counts)
        self.faults.update(outcome.done)
        self.traces[outcome.trace] += 1
        if outcome.broken is not None:
            self.violations[outcome.broken.judge] += 1

    @property
    def bad(self) -> int:
        """Number of runs that found a violation or produced no result."""
        return self.lost + self.violations.total()

    def lines(self, wall: float) -> Iterator[str]:
        """Yield the summary for the terminal. `wall` is the elapsed real time in seconds."""
        from_file = f" ({self.known} from the results file)" if self.known else ""
        ways = f"{self.ways['http']} of them over HTTP, {self.ways['stream']} over the stream"
        yield f"{self.runs} runs{from_file} in {wall:.0f} s, {ways}"
        yield f"virtual seconds: {self.seconds:.0f}, {self._speed():.1f} per second and core"
        yield f"operations: {_counted(self.counts)}"
        yield f"faults: {_counted(self.faults)}"
        same = self.traces.total() - len(self.traces)
        yield f"traces: {len(self.traces)} distinct" + (f", {same} duplicates" if same else "")
        if self.undecided:
            yield f"objects with an unknown verdict: {_counted(self.undecided)}"
        if self.bad == 0:
            yield "no violations"
            return
        lost = [f"{self.lost} lost"] if self.lost else []
        found = [f"{judge} {count}" for judge, count in sorted(self.violations.items())]
        yield f"VIOLATIONS in {self.bad} runs: {', '.join(found + lost)}"

    def _speed(self) -> float:
        return self.seconds / self.took if self.took else 0.0


def _counted(counter: Counter[str]) -> str:
    each = [f"{name} {count}" for name, count in sorted(counter.items())]
    return f"{counter.total()} ({', '.join(each)})" if each else "none"


@dataclass(frozen=True)
class Campaign:
    """A list of jobs and the settings for running them.

    Args:
        jobs: the jobs, in starting order.
        processes: number of parallel workers.
        results: file that records the outcomes, or None.
        play: module-level function that runs one job.
        cpu_limit: CPU seconds allowed per job.
    """

    jobs: Sequence[Job]
    processes: int
    results: Path | None = None
    play: Play = play
    cpu_limit: float = CPU_LIMIT

    def run(self, on_result: Callable[[Run, Summary], None], summary: Summary) -> None:
        """Run all jobs, adding each to `summary` and then calling `on_result`.

        Raises:
            CannotRead, Unreadable: the results file cannot be read.
            OSError: the results file cannot be written.
            KeyboardInterrupt: all workers are stopped, and `summary` covers the finished runs.
        """
        results = Results(self.results)
        try:
            waiting = []
            for job in self.jobs:
                outcome = results.known(kind_hash(job.profile, job.steps), job.seed)
                if outcome is None:
                    waiting.append(job)
                    continue
                run = Run(job, outcome, known=True)
                summary.add(run)
                on_result(run, summary)
            for job, ended in self._played(waiting):
                run = Run(job, ended)
                if isinstance(ended, Outcome):
                    results.add(kind_hash(job.profile, job.steps), ended)
                summary.add(run)
                on_result(run, summary)
        finally:
            results.close()

    def _played(self, jobs: Iterable[Job]) -> Iterator[tuple[Job, Outcome | Lost]]:
        pool: Pool[Job, Outcome] = Pool(
            self.play, jobs=self.processes, cpu_limit=self.cpu_limit, fresh=True, preload=PRELOAD
        )
        with closing(pool.run(jobs)) as ended:
            yield from ended


def describe(run: Run, options: str = "") -> Iterator[str]:
    """Yield a description of a failed run and the commands that reproduce it.

    Args:
        options: the campaign's other command-line options, with a leading space.
    """
    job, outcome = run.job, run.outcome
    if isinstance(outcome, Lost):
        yield f"seed {job.seed} ({job.profile.name}): LOST: {outcome.why}"
    elif outcome.broken is not None:
        broken = outcome.broken
        where = f"seed {job.seed} ({job.profile.name}), at {broken.at:.3f} s"
        yield f"{where}: {broken.judge}: {broken.text}"
    same = f"--profile {job.profile.name}{options}"
    yield f"    reproduce: python3 -m chaos simulate --seeds {job.seed}..{job.seed} {same}"
    if job.steps is None:
        yield f"    explain:   python3 -m chaos simulate --explain {job.seed} {same}"


class Progress:
    """Progress line.

    Args:
        total: number of runs in the campaign.
        write: writes text to the terminal.
        live: rewrite the line in place; if false, print a new line every 30 seconds.
    """

    def __init__(self, total: int, write: Callable[[str], None], *, live: bool) -> None:
        self._total = total
        self._write = write
        self._live = live
        self._began = time.monotonic()
        self._last = self._began
        self._shown = False

    def tick(self, summary: Summary) -> None:
        """Update the line after a run has finished."""
        now = time.monotonic()
        if now - self._last < (PROGRESS if self._live else 30.0):
            return
        self._last = now
        played = summary.runs - summary.known
        left = (self._total - summary.runs) * (now - self._began) / max(played, 1)
        text = (
            f"{summary.runs}/{self._total} runs, {summary.bad} violations,"
            f" {summary.seconds:.0f} virtual seconds, {left:.0f} s to go"
        )
        if self._live:
            self._write(f"\r\x1b[K{text}")
            self._shown = True
        else:
            self._write(f"{text}\n")

    def clear(self) -> None:
        """Erase the line so that other output can be printed."""
        if self._shown:
            self._write("\r\x1b[K")
            self._shown = False

    @property
    def wall(self) -> float:
        """Elapsed real time in seconds."""
        return time.monotonic() - self._began
