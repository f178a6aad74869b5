"""Fault schedules, generated from a seed or read from a file, and the nemesis that runs them.

A schedule is an explicit list so that it can be shrunk. Each step has its own random generator. A
schedule file has one JSON line per step:

    {"at": 2.51, "fault": "kill_leader", "seed": 1804289383}
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

import msgspec

from chaos.history import read_checked
from chaos.simulation.faults import FAULTS
from chaos.simulation.faults.context import FaultContext
from chaos.simulation.outcome import Step
from chaos.simulation.profiles import Profile

if TYPE_CHECKING:
    from chaos.simulation.cluster.world import World

WARMUP = 1.5
"""Virtual seconds without faults at the start, to elect a leader and append some entries."""
MAX_STEP_TIME = 86_400.0
_SWARM_FACTORS = (0, 0, 1, 1, 1, 3)
"""Factors by which a seed scales each fault's weight (Groce et al., "Swarm Testing", ISSTA 2012). A
fault that is left out cannot mask a bug that another would expose.
"""
_RARE_FACTORS = (0, 0, 0, 0, 0, 0, 0, 1)
_PAUSE_FACTORS = (0.4, 0.7, 1.0, 1.0, 2.0)


def weights(rng: Random, profile: Profile) -> dict[str, int]:
    """Return each fault's weight for one run: the profile's weights, or else a random mix.

    Raises ValueError if the profile names an unknown fault.
    """
    unknown = [name for name in {**profile.faults, **profile.extra_faults} if name not in FAULTS]
    if unknown:
        raise ValueError(f"unknown fault {unknown[0]!r}; choose from {', '.join(sorted(FAULTS))}")
    if profile.faults:
        return {name: weight for name, weight in profile.faults.items() if weight > 0}
    drawn = {
        name: fault.weight * rng.choice(_RARE_FACTORS if fault.rare else _SWARM_FACTORS)
        for name, fault in FAULTS.items()
        if fault.weight
    }
    kept = {name: weight for name, weight in drawn.items() if weight > 0}
    return {**(kept or {"kill": 1}), **profile.extra_faults}


def draw(seed: int, profile: Profile) -> tuple[Step, ...]:
    """Generate a seed's schedule, with fault times from a Poisson process.

    Raises ValueError if the profile names an unknown fault.
    """
    rng = Random(f"{seed}/schedule")
    weighed = weights(rng, profile)
    if not weighed or profile.crowd:
        return ()
    pause = profile.pause * (1.0 if profile.faults else rng.choice(_PAUSE_FACTORS))
    names, shares = list(weighed), list(weighed.values())
    steps = []
    at = WARMUP
    while (at := at + rng.expovariate(1 / pause)) < profile.seconds:
        fault = rng.choices(names, shares)[0]
        steps.append(Step(round(at, 4), fault, rng.randrange(1 << 31)))
    return tuple(steps)


def write(file: Path, steps: Iterable[Step]) -> None:
    """Save a schedule. Raises OSError."""
    lines = [msgspec.json.encode(step) + b"\n" for step in steps]
    file.write_bytes(b"".join(lines))


def read(file: Path) -> tuple[Step, ...]:
    """Read a schedule. Raises OSError, or Unreadable for an invalid line."""
    return tuple(read_checked(file, Step, _reason))


def _reason(step: Step, before: list[Step]) -> str | None:
    """Return why a step is invalid, or None."""
    if not 0 <= step.at <= MAX_STEP_TIME:
        return f"`at` must be between 0 and {MAX_STEP_TIME:g}"
    if before and step.at < before[-1].at:
        return f"`at` {step.at:g} is before the previous step, at {before[-1].at:g}"
    if step.fault not in FAULTS:
        return f"unknown fault {step.fault!r}; choose from {', '.join(sorted(FAULTS))}"
    if step.seed < 0:
        return "`seed` must not be negative"
    return None


class Nemesis:
    """Injector of a schedule's faults. Step times count from its creation.

    Attributes:
        done: fault → number of injections.
        cuts: (source, target) → number of faults that currently cut this direction.
    """

    def __init__(self, world: World, steps: Sequence[Step]) -> None:
        self.done = Counter[str]()
        self.cuts = Counter[tuple[str, str]]()
        self._world = world
        self._stopped = False
        self._number = 0
        self._pending_undos: dict[int, Callable[[], object]] = {}
        began = world.loop.time()
        for step in steps:
            world.loop.later(began + step.at, self._do, step)

    def _do(self, step: Step) -> None:
        if self._stopped:
            return
        ctx = FaultContext(self, self._world, Random(step.seed), step.fault)
        if FAULTS[step.fault].do(ctx):
            self.done[step.fault] += 1

    def freeze(self) -> None:
        """Stop injecting faults, and let the active ones last until `end`."""
        self._stopped = True

    def end(self) -> None:
        """Stop injecting faults and undo the active ones, oldest first."""
        self._stopped = True
        while self._pending_undos:
            self._pending_undos.pop(next(iter(self._pending_undos)))()

    # The FaultScheduler interface.

    def later(
        self, seconds: float, callback: Callable[..., object], *args: object, at_end: bool
    ) -> None:
        """Schedule a call. If the nemesis stops first, run it then (`at_end`) or drop it."""
        if self._stopped:
            if at_end:
                callback(*args)
            return
        loop = self._world.loop
        self._number += 1
        number = self._number
        if at_end:
            self._pending_undos[number] = lambda: callback(*args)
            loop.later(loop.time() + seconds, self._undo, number)
        else:
            loop.later(loop.time() + seconds, self._follow_up, callback, args)

    def _undo(self, number: int) -> None:
        if not self._stopped:
            self._pending_undos.pop(number)()

    def _follow_up(self, callback: Callable[..., object], args: tuple[object, ...]) -> None:
        if not self._stopped:
            callback(*args)
