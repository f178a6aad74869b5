"""The figures and the verdict of one phase of `bench.fleet`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from bench.load.fleet_processes import Census
from raftcoord.client.transport.standby import PONG_TIMEOUT
from raftcoord.client.transport.stream import CONNECT_TIMEOUT

LAG_LIMIT = PONG_TIMEOUT
"""Seconds of a generator's lag that can make its holders give up on a healthy node."""
FULL = 0.9
"""Share of a core, or of the machine, from which it counts as full."""
FULL_LIMIT = CONNECT_TIMEOUT
"""Seconds without spare processor time that can make handshakes overdue."""


class Reading(NamedTuple):
    """The state of a run at one time.

    Attributes:
        at: seconds on the monotonic clock.
        nodes: processor seconds of each node so far, the first leader first.
        machine: busy and total ticks of all processors so far.
    """

    at: float
    census: Census
    nodes: Sequence[float]
    machine: tuple[int, int]


@dataclass
class Phase:
    """One part of a run.

    Attributes:
        readings: at least two; the first is the last of the previous phase.
        failures: the expectations that it has missed, besides lost leases.
    """

    name: str
    readings: list[Reading]
    failures: list[str] = field(default_factory=list)

    @property
    def end(self) -> Census:
        return self.readings[-1].census

    @property
    def seconds(self) -> float:
        return self.readings[-1].at - self.readings[0].at

    @property
    def lost(self) -> int:
        """The number of leases that were lost in this phase."""
        return self.end.lost - self.readings[0].census.lost

    @property
    def elections(self) -> int:
        """The number of Raft terms that began."""
        return max(self.end.term - self.readings[0].census.term, 0)

    @property
    def sent(self) -> Counter[str]:
        return self.end.sent - self.readings[0].census.sent

    @property
    def lag(self) -> float:
        return max(reading.census.lag for reading in self.readings[1:])

    def generator_limit(self) -> str | None:
        """Return why the load generator may have changed the outcome, or None."""
        full_core = full_machine = 0.0
        for before, after in pairwise(self.readings):
            seconds = after.at - before.at
            if max(_growth(before.census.cpu, after.census.cpu)) >= FULL * seconds:
                full_core += seconds
            busy, total = _growth(before.machine, after.machine)
            if busy >= FULL * total > 0:
                full_machine += seconds
        reasons = {
            f"it renewed up to {self.lag:.1f} s late": self.lag >= LAG_LIMIT,
            f"it filled a core for {full_core:.0f} s": full_core >= FULL_LIMIT,
            f"the shared cores were full for {full_machine:.0f} s": full_machine >= FULL_LIMIT,
        }
        return "; ".join(reason for reason, applies in reasons.items() if applies) or None

    def describe(self) -> str:
        """Return the verdict and the figures."""
        failures = [*(["leases were lost"] if self.lost else []), *self.failures]
        verdict = f"FAILED: {'; '.join(failures)}" if failures else "passed"
        closest = 0 if self.lost else min(it.census.least_left for it in self.readings[1:])
        leader, *others = (f"{share:.1%}" for share in self._shares(lambda it: it.nodes))
        generator = sum(self._shares(lambda it: it.census.cpu))
        limit = self.generator_limit()
        leases = f"lost leases: {self.lost}; the closest had {closest:.1f} s left"
        nodes = f"first leader {leader}, other nodes {' and '.join(others)}"
        lines = (
            f"{self.name}, {self.seconds:.0f} s: {verdict}",
            f"{self.end.holding} hold; {leases}; elections: {self.elections}",
            f"sent: {dict(self.sent)}",
            f"share of a core: {nodes}, generator {generator:.1%}",
            f"the generator was a limit: {limit}" if limit else "the generator was no limit",
        )
        return "\n  ".join(lines)

    def _shares(self, used: Callable[[Reading], Sequence[float]]) -> list[float]:
        steps = [_growth(used(before), used(after)) for before, after in pairwise(self.readings)]
        return [sum(process) / self.seconds for process in zip(*steps, strict=True)]


def _growth(before: Sequence[float], after: Sequence[float]) -> list[float]:
    """Return by how much each counter has grown. That of a restarted node begins at 0."""
    return [max(new - old, 0) for old, new in zip(before, after, strict=True)]
