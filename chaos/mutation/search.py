"""Run seeds until each mutation is caught, then check that unmodified code passes those seeds."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing

from msgspec import Struct

from chaos.mutation.catalogue import MUTATIONS, Mutation
from chaos.mutation.patching import compile_patch, patched
from chaos.mutation.record import Catch
from chaos.simulation.outcome import Failure, Outcome
from chaos.simulation.runner.pool import Lost, run_each

CPU_LIMIT = 60.0
"""CPU seconds allowed per run."""
CRASH = "crash"


class Attempt(Struct, frozen=True):
    """One seed in a mutation's profile. A `control` run uses the unmodified code."""

    name: str
    seed: int
    control: bool = False


def play(attempt: Attempt) -> Outcome:
    """Run one attempt in this process and undo the patch afterwards."""
    from chaos.simulation.simulate import simulate

    mutation = MUTATIONS[attempt.name]
    if attempt.control:
        return simulate(attempt.seed, mutation.profile)
    with patched(mutation.patch):
        return simulate(attempt.seed, mutation.profile)


def verdict(ended: Outcome | Lost) -> Failure | None:
    """Return the violation of a run, if any.

    An exception counts as a failed assertion in raftcoord; a timeout does not count as a catch.
    """
    if isinstance(ended, Outcome):
        return ended.broken
    if ended.late:
        return None
    lines = ended.why.strip().splitlines()
    return Failure(CRASH, lines[-1] if lines else "the worker exited without a message", 0.0)


class Finding:
    """The progress and the result of the search for one mutation.

    Args:
        recorded: its catch in the record, if any.
        most: maximum number of seeds to try.

    Attributes:
        seeds: the seeds in the order of trial: the recorded one, then 1, 2, and so on.
        verdicts: seed → violation or None, for each finished run.
        catch: the first catch in the order of `seeds`, whichever run finishes first.
        is_final: whether no further run can change `catch`.
    """

    def __init__(self, mutation: Mutation, recorded: Catch | None, most: int) -> None:
        self.mutation = mutation
        self.recorded = recorded
        first = recorded.seed if recorded else 1
        self.seeds = [first, *(seed for seed in range(1, most + 1) if seed != first)][:most]
        self.verdicts: dict[int, Failure | None] = {}
        self.catch: Catch | None = None
        self.is_final = False

    def add(self, seed: int, broken: Failure | None) -> None:
        """Take the verdict of a finished run."""
        self.verdicts[seed] = broken
        for earliest in self.seeds:
            if earliest not in self.verdicts:
                return
            if failure := self.verdicts[earliest]:
                self.catch = Catch(failure.judge, earliest)
                break
        self.is_final = True


def search(findings: Sequence[Finding], jobs: int, on_final: Callable[[Finding], None]) -> None:
    """Run each mutation until it is caught or out of seeds, and then call `on_final`.

    Raises:
        CannotPatch: a patch is outdated. In a worker, the exception would count as a catch.
    """
    by_name = {finding.mutation.name: finding for finding in findings}
    for finding in findings:
        compile_patch(finding.mutation.patch)
    for attempt, ended in _ended(_attempts(findings), jobs):
        finding = by_name[attempt.name]
        was_final = finding.is_final
        finding.add(attempt.seed, verdict(ended))
        if finding.is_final and not was_final:
            on_final(finding)


def control(findings: Iterable[Finding], jobs: int) -> list[tuple[Attempt, Failure]]:
    """Run the catching seeds on unmodified code and return the violations; none is expected."""
    attempts: dict[tuple[str, int], Attempt] = {}  # one for each profile and seed
    for finding in findings:
        if finding.catch:
            mutation, seed = finding.mutation, finding.catch.seed
            attempts[repr(mutation.profile), seed] = Attempt(mutation.name, seed, control=True)
    return [
        (attempt, broken)
        for attempt, ended in _ended(attempts.values(), jobs)
        if (broken := verdict(ended))
    ]


def _ended(attempts: Iterable[Attempt], jobs: int) -> Iterator[tuple[Attempt, Outcome | Lost]]:
    with closing(run_each(play, attempts, jobs=jobs, cpu_limit=CPU_LIMIT)) as ended:
        yield from ended


def _attempts(findings: Iterable[Finding]) -> Iterator[Attempt]:
    """Yield seeds round-robin and lazily, so that a caught mutation gets no further seeds."""
    waiting = deque((finding, 0) for finding in findings)
    while waiting:
        finding, given = waiting.popleft()
        if given < len(finding.seeds) and not any(finding.verdicts.values()):
            waiting.append((finding, given + 1))
            yield Attempt(finding.mutation.name, finding.seeds[given])
