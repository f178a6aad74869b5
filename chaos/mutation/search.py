"""Run seeds until each mutation is caught, then check that unmodified code passes those seeds."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from math import inf

from msgspec import Struct

from chaos.mutation.catalogue import MUTATIONS, Mutation
from chaos.mutation.patching import compile_patch, patched
from chaos.mutation.record import Catch
from chaos.simulation.observer import Observer, World
from chaos.simulation.outcome import Failure
from chaos.simulation.runner.pool import Lost, run_each

CPU_LIMIT = 60.0
"""CPU seconds allowed per run."""
CRASH = "crash"


class Attempt(Struct, frozen=True):
    """One seed in a mutation's profile.

    Args:
        control: run the unmodified code.
        until: virtual seconds after which a control run has passed.
    """

    name: str
    seed: int
    control: bool = False
    until: float = inf


class _Passed(Exception):
    """Raised when a control run reaches its deadline without a violation."""


class _Deadline(Observer):
    """Observer that ends a run at its first tick after `seconds`."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds

    def tick(self, time: float, world: World) -> None:
        if time - world.began > self._seconds:
            raise _Passed


def play(attempt: Attempt) -> Failure | None:
    """Run one attempt in this process, undo the patch, and return the violation, if any."""
    from chaos.simulation.simulate import simulate

    mutation = MUTATIONS[attempt.name]
    if not attempt.control:
        with patched(mutation.patch):
            return simulate(attempt.seed, mutation.profile).broken
    try:
        return simulate(attempt.seed, mutation.profile, observers=[_Deadline(attempt.until)]).broken
    except _Passed:
        return None


def verdict(ended: Failure | Lost | None) -> Failure | None:
    """Return the violation of a run, if any.

    An exception counts as a failed assertion in raftcoord; a timeout does not count as a catch.
    """
    if not isinstance(ended, Lost):
        return ended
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


def control(attempts: Iterable[Attempt], jobs: int) -> Iterator[tuple[Attempt, Failure]]:
    """Yield the violations of control runs; none is expected. A timeout counts as one."""
    for attempt, ended in _ended(attempts, jobs):
        if isinstance(ended, Lost) and ended.late:
            yield attempt, Failure("timeout", ended.why, 0.0)
        elif broken := verdict(ended):
            yield attempt, broken


def recorded_attempts(findings: Iterable[Finding]) -> list[Attempt]:
    """Return one whole control run for each profile and recorded seed.

    If a mutation's bug enters the product, this run is the most likely to show it.
    """
    names = {(repr(one.mutation.profile), one.seeds[0]): one.mutation.name for one in findings}
    return [Attempt(name, seed, control=True) for (_, seed), name in names.items()]


def control_attempts(findings: Iterable[Finding]) -> Iterator[Attempt]:
    """Yield one control run for each profile and seed with a catch.

    Runs are deterministic, so a violation that the patch did not cause recurs at the same virtual
    time, and the control run can end there. It runs to its end if that time is unknown (0), or lies
    after the random faults: the later phases and the final checks have no fixed times.
    """
    shared: dict[tuple[str, int], list[Attempt]] = defaultdict(list)
    for finding in findings:
        if finding.catch and (broken := finding.verdicts[finding.catch.seed]):
            mutation, seed = finding.mutation, finding.catch.seed
            until = broken.at if 0 < broken.at < mutation.profile.seconds else inf
            attempt = Attempt(mutation.name, seed, control=True, until=until)
            shared[repr(mutation.profile), seed].append(attempt)
    for attempts in shared.values():
        yield max(attempts, key=lambda attempt: attempt.until)


def _ended(
    attempts: Iterable[Attempt], jobs: int
) -> Iterator[tuple[Attempt, Failure | Lost | None]]:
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
