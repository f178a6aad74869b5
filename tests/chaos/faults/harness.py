"""A small simulated cluster into which tests inject faults by name."""

from __future__ import annotations

from chaos.simulation.cluster.recovery import settle
from chaos.simulation.cluster.world import World
from chaos.simulation.observer import Observer
from chaos.simulation.outcome import Step
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.schedule import Nemesis


class Lifecycle(Observer):
    """Record of process starts, opens and stops, with the reasons for the stops."""

    def __init__(self) -> None:
        self.lives: list[tuple[str, str, int]] = []
        self.why: list[str] = []

    def started(self, time: float, member: str, life: int) -> None:
        self.lives.append(("started", member, life))

    def opened(
        self, time: float, member: str, life: int, log: list[tuple[int, int, bytes]]
    ) -> None:
        self.lives.append(("opened", member, life))

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self.lives.append(("stopped", member, life))
        self.why.append(why)


class FaultHarness:
    """A running cluster with helpers for injecting faults.

    Args:
        profile: name of a profile.
        load: operations per virtual second.
        warmup: virtual seconds to run before the test starts.

    Attributes:
        reports: (fault, detail) of each reported fault event.
    """

    def __init__(
        self, profile: str = "three", *, seed: int = 1, load: float = 10.0, warmup: float = 2.0
    ) -> None:
        self.seen = Lifecycle()
        self.reports: list[tuple[str, str]] = []
        self.nemeses: list[Nemesis] = []
        self.world = World(
            seed, profile=replace(PROFILES[profile], load=load), observers=(self.seen,)
        )
        self.net = self.world.loop.net
        self.world.begin()
        self.run(warmup)
        assert self.world.leader() is not None

    def run(self, seconds: float) -> None:
        """Advance virtual time. Raises the first violation."""
        self.world.run(seconds)

    def try_inject(self, fault: str, *seeds: int) -> bool:
        """Inject the fault once per seed. Return whether all injections applied."""
        steps = [Step(0.0, fault, seed) for seed in seeds]
        nemesis = Nemesis(self.world, steps, lambda *report: self.reports.append(report))
        self.nemeses.append(nemesis)
        self.run(0.0)
        return nemesis.done[fault] == len(steps)

    def inject(self, fault: str, seed: int = 0) -> str:
        """Inject the fault with the first seed from `seed` on that applies; return its report."""
        before = len(self.reports)
        assert any(self.try_inject(fault, tried) for tried in range(seed, seed + 100)), fault
        return next((detail for name, detail in self.reports[before:] if name == fault), "")

    def end(self) -> None:
        """Undo all faults."""
        for nemesis in self.nemeses:
            nemesis.end()

    def settle(self) -> None:
        """Undo all faults and check that the cluster recovers."""
        self.end()
        settle(self.world)

    def blocked(self) -> set[tuple[str, str]]:
        """Return all blocked (source, target) pairs."""
        hosts = [*self.world.hosts, *(f"c{n}" for n in range(1, 9))]
        return {(a, b) for a in hosts for b in hosts if self.net.is_cut(a, b)}
