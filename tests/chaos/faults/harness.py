"""A small simulated cluster into which tests inject faults by name."""

from __future__ import annotations

from chaos.simulation.observer import Observer
from chaos.simulation.outcome import Step
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.schedule import Trouble
from chaos.simulation.cluster.recovery import settle
from chaos.simulation.cluster.world import World


class Seen(Observer):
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


class Scene:
    """A running cluster with helpers for injecting faults.

    Args:
        profile: name of a profile.
        load: operations per virtual second.
        warmup: virtual seconds to run before the test starts.

    Attributes:
        reports: (fault, detail) of each reported fault event.
    """

    def __init__(
        self, profile: str = "three", *, seed: int = 1, load: float = 10.0, peace: float = 2.0
    ) -> None:
        self.seen = Seen()
        self.told: list[tuple[str, str]] = []
        self.troubles: list[Trouble] = []
        self.world = World(
            seed, profile=replace(PROFILES[profile], load=load), observers=(self.seen,)
        )
        self.net = self.world.loop.net
        self.world.begin()
        self.run(peace)
        assert self.world.leader() is not None

    def run(self, seconds: float) -> None:
        """Advance virtual time. Raises the first violation."""
        self.world.run(seconds)

    def does(self, fault: str, *seeds: int) -> bool:
        """Inject the fault once per seed. Return whether all injections applied."""
        steps = [Step(0.0, fault, seed) for seed in seeds]
        trouble = Trouble(self.world, steps, lambda *said: self.told.append(said))
        self.troubles.append(trouble)
        self.run(0.0)
        return trouble.done[fault] == len(steps)

    def do(self, fault: str, seed: int = 0) -> str:
        """Inject the fault with the first seed from `seed` on that applies; return its report."""
        before = len(self.told)
        assert any(self.does(fault, tried) for tried in range(seed, seed + 100)), fault
        return next((detail for name, detail in self.told[before:] if name == fault), "")

    def end(self) -> None:
        """Undo all faults."""
        for trouble in self.troubles:
            trouble.end()

    def settle(self) -> None:
        """Undo all faults and check that the cluster recovers."""
        self.end()
        settle(self.world)

    def silent(self) -> set[tuple[str, str]]:
        """Return all blocked (source, target) pairs."""
        hosts = [*self.world.hosts, *(f"c{n}" for n in range(1, 9))]
        return {(a, b) for a in hosts for b in hosts if self.net.is_cut(a, b)}
