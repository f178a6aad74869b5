"""Campaigns: run many seeds in parallel and summarize the outcomes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field

from msgspec import Struct

from chaos.simulation.outcome import Outcome, Step
from chaos.simulation.profiles import CLIENT, MIXED, PROFILES, Profile
from chaos.simulation.programs.profile import client_profile
from chaos.simulation.runner.pool import Lost, run_each
from chaos.simulation.runner.results import Results, kind_hash
from chaos.simulation.situations import Situation, expected_in
from chaos.simulation.swarm import swarm_profile

CPU_LIMIT = 120.0
"""CPU seconds allowed per seed; the slowest seed observed took a tenth of this."""
CHOICES = (MIXED, *PROFILES, "both")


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


def play(job: Job) -> Outcome:
    """Run one job in this process."""
    from chaos.simulation.simulate import simulate

    return simulate(job.seed, job.profile, steps=job.steps)


def run_campaign(
    jobs: Sequence[Job], processes: int, results: Results | None
) -> Generator[Run, None, None]:
    """Yield the runs that `results` has, then run, record and yield the others.

    Closing the generator kills the workers. Raises OSError if the results cannot be written.
    """
    waiting = []
    for job in jobs:
        known = results.known(kind_hash(job.profile, job.steps), job.seed) if results else None
        if known is None:
            waiting.append(job)
        else:
            yield Run(job, known, known=True)
    with closing(run_each(play, waiting, jobs=processes, cpu_limit=CPU_LIMIT)) as ended:
        for job, outcome in ended:
            if results and isinstance(outcome, Outcome):
                results.add(kind_hash(job.profile, job.steps), outcome)
            yield Run(job, outcome)


def profiles_of(seed: int, choice: str) -> list[Profile]:
    """Return the profiles in which a seed runs. `choice` is one of `CHOICES`."""
    if choice in (MIXED, CLIENT):
        return [swarm_profile(seed) if choice == MIXED else client_profile(seed)]
    return [PROFILES[name] for name in (("three", "five") if choice == "both" else (choice,))]


def command_for(seed: int, profile: Profile) -> str:
    """Return the `simulate` command that gives a seed this profile, without the seed."""
    (usual,) = profiles_of(seed, profile.name)
    words = ["python3 -m chaos simulate --profile", profile.name]
    if profile.seconds != usual.seconds:
        words.append(f"--seconds {profile.seconds}")
    if profile.clients != usual.clients:
        words.append(f"--clients {profile.clients}")
    if profile.workloads != usual.workloads:
        words.append(f"--workloads {','.join(profile.workloads)}")
    return " ".join(words)


@dataclass
class Summary:
    """Totals over the runs of a campaign."""

    runs: int = 0
    known: int = 0
    lost: int = 0
    wanted: set[Situation] = field(default_factory=set)
    violations: Counter[str] = field(default_factory=Counter)
    seconds: float = 0.0
    took: float = 0.0
    counts: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    traces: Counter[str] = field(default_factory=Counter)
    ways: Counter[str] = field(default_factory=Counter)
    undecided: Counter[str] = field(default_factory=Counter)
    situations: Counter[str] = field(default_factory=Counter)

    def add(self, run: Run) -> None:
        self.runs += 1
        self.wanted.update(expected_in(run.job.profile))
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
        self.situations.update(outcome.situations)
        self.traces[outcome.trace] += 1
        if outcome.broken is not None:
            self.violations[outcome.broken.judge] += 1

    @property
    def bad(self) -> int:
        """Number of runs that found a violation or produced no result."""
        return self.lost + self.violations.total()

    @property
    def expected(self) -> list[Situation]:
        """The situations that runs of these kinds must reach."""
        return [it for it in Situation if it in self.wanted]

    @property
    def missed(self) -> list[Situation]:
        """The expected situations that no run has reached."""
        return [situation for situation in self.expected if not self.situations[situation]]

    def lines(self, wall: float) -> Iterator[str]:
        """Yield the summary for the terminal. `wall` is the elapsed real time in seconds."""
        from_file = f" ({self.known} from the results file)" if self.known else ""
        ways = f"{self.ways['http']} of them over HTTP, {self.ways['stream']} over the stream"
        yield f"{self.runs} runs{from_file} in {wall:.0f} s, {ways}"
        yield f"virtual seconds: {self.seconds:.0f}, {self._speed():.1f} per second and core"
        yield f"operations: {_counted(self.counts)}"
        yield f"faults: {_counted(self.faults)}"
        reached = ", ".join(f"{it} {self.situations[it]}" for it in self.expected)
        yield f"runs by rare situation: {reached}"
        same = self.traces.total() - len(self.traces)
        yield f"traces: {len(self.traces)} distinct" + (f", {same} duplicates" if same else "")
        if self.undecided:
            yield f"objects with an unknown verdict: {_counted(self.undecided)}"
        if self.bad == 0:
            yield "no violations" + (", but VALIDITY UNKNOWN" if self.undecided else "")
            return
        lost = [f"{self.lost} lost"] if self.lost else []
        found = [f"{judge} {count}" for judge, count in sorted(self.violations.items())]
        yield f"VIOLATIONS in {self.bad} runs: {', '.join(found + lost)}"

    def _speed(self) -> float:
        return self.seconds / self.took if self.took else 0.0


def _counted(counter: Counter[str]) -> str:
    each = [f"{name} {count}" for name, count in sorted(counter.items())]
    return f"{counter.total()} ({', '.join(each)})" if each else "none"
