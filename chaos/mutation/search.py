"""Run seeds until each mutation is caught, then check that unmodified code passes those seeds."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass

from msgspec import Struct

from chaos.mutation.catalogue import MUTATIONS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import CannotPatch, patched
from chaos.simulation.outcome import Failure, Outcome
from chaos.simulation.runner.pool import Lost, Pool

CPU_LIMIT = 60.0
"""CPU seconds allowed per run."""
CRASH = "crash"
PRELOAD = ("chaos.simulation.simulate",)


class Attempt(Struct, frozen=True):
    """One seed in a mutation's profile. A `control` run uses the unmodified code."""

    name: str
    seed: int
    control: bool = False


Play = Callable[[Attempt], Outcome]


def play(attempt: Attempt) -> Outcome:
    """Run one attempt in this process and undo the patch afterwards."""
    from chaos.simulation.simulate import simulate

    mutation = MUTATIONS[attempt.name]
    if attempt.control:
        return simulate(attempt.seed, mutation.profile)
    with patched(mutation.changes):
        return simulate(attempt.seed, mutation.profile)


def verdict(ended: Outcome | Lost) -> Failure | None:
    """Return the violation of a run, if any.

    An exception counts as a failed assertion in raftcoord; a timeout does not count as a catch.
    Raises CannotPatch if the mutation could not be applied.
    """
    if isinstance(ended, Outcome):
        return ended.broken
    if ended.late:
        return None
    lines = ended.why.strip().splitlines()
    if lines and CannotPatch.__name__ in lines[-1]:
        raise CannotPatch(lines[-1])
    return Failure(CRASH, lines[-1] if lines else "the worker exited without a message", 0.0)


@dataclass
class Finding:
    """The result of the search for one mutation.

    Args:
        most: maximum number of seeds to try.
        tried: number of finished runs.
        seed: the lowest seed that caught the mutation.
        broken: that seed's violation.
    """

    mutation: Mutation
    most: int
    tried: int = 0
    seed: int | None = None
    broken: Failure | None = None

    def record(self, seed: int, broken: Failure | None) -> None:
        """Record a finished run."""
        self.tried += 1
        if broken is not None and (self.seed is None or seed < self.seed):
            self.seed, self.broken = seed, broken


@dataclass
class Search:
    """Search that runs each mutation from seed 1 until it is caught or out of seeds.

    Args:
        processes: number of parallel workers.
        most: seeds per mutation; overrides `Mutation.within`.
    """

    mutations: Iterable[Mutation]
    processes: int
    most: int | None = None
    play: Play = play

    def run(self, on_result: Callable[[Finding], None] = lambda finding: None) -> list[Finding]:
        """Run the search, calling `on_result` once a mutation is caught or out of seeds."""
        findings = {
            mutation.name: Finding(mutation, self.most or mutation.within)
            for mutation in self.mutations
        }
        for attempt, ended in self._ended(_attempts(findings)):
            finding = findings[attempt.name]
            before = finding.seed
            finding.record(attempt.seed, verdict(ended))
            over = finding.seed is None and finding.tried == finding.most
            if over or (before is None and finding.seed is not None):
                on_result(finding)
        return list(findings.values())

    def control(self, findings: Iterable[Finding]) -> list[tuple[Attempt, Failure]]:
        """Run the catching seeds on unmodified code and return the violations; none is expected."""
        seen: list[tuple[object, int]] = []
        attempts = []
        for finding in findings:
            if finding.seed is None:
                continue
            world = (finding.mutation.profile, finding.seed)
            if world not in seen:
                seen.append(world)
                attempts.append(Attempt(finding.mutation.name, finding.seed, True))
        found = []
        for attempt, ended in self._ended(attempts):
            broken = verdict(ended)
            if broken is not None:
                found.append((attempt, broken))
        return found

    def _ended(self, attempts: Iterable[Attempt]) -> Iterator[tuple[Attempt, Outcome | Lost]]:
        pool: Pool[Attempt, Outcome] = Pool(
            self.play, jobs=self.processes, cpu_limit=CPU_LIMIT, fresh=True, preload=PRELOAD
        )
        with closing(pool.run(attempts)) as ended:
            yield from ended


def _attempts(findings: Mapping[str, Finding]) -> Iterator[Attempt]:
    """Yield seeds round-robin and lazily, so that a caught mutation gets no further seeds."""
    waiting = deque((finding, 0) for finding in findings.values())
    while waiting:
        finding, given = waiting.popleft()
        if finding.seed is None and given < finding.most:
            waiting.append((finding, given + 1))
            yield Attempt(finding.mutation.name, given + 1)
