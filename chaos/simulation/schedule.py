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
from chaos.simulation.faults.context import Act
from chaos.simulation.outcome import Step
from chaos.simulation.profiles import Profile

if TYPE_CHECKING:
    from chaos.simulation.cluster.world import World

BEGIN = 1.5
"""Virtual seconds without faults at the start, to elect a leader and append some entries."""
LONGEST = 86_400.0
_MOODS = (0, 0, 1, 1, 1, 3)
"""Factors by which a seed scales each fault's weight (Groce et al., "Swarm Testing", ISSTA 2012). A
fault that is left out cannot mask a bug that another would expose.
"""
_RARE = (0, 0, 0, 0, 0, 0, 0, 1)
_HURRY = (0.4, 0.7, 1.0, 1.0, 2.0)


def weights(rng: Random, profile: Profile) -> dict[str, int]:
    """Return each fault's weight for one run: the profile's weights, or else a random mix.

    Raises ValueError if the profile names an unknown fault.
    """
    unknown = [name for name in {**profile.faults, **profile.further} if name not in FAULTS]
    if unknown:
        raise ValueError(f"there is no fault {unknown[0]!r}; there are {', '.join(sorted(FAULTS))}")
    if profile.faults:
        return {name: weight for name, weight in profile.faults.items() if weight > 0}
    drawn = {
        name: fault.weight * rng.choice(_RARE if fault.rare else _MOODS)
        for name, fault in FAULTS.items()
        if fault.weight
    }
    kept = {name: weight for name, weight in drawn.items() if weight > 0}
    return {**(kept or {"kill": 1}), **profile.further}


def draw(seed: int, profile: Profile) -> tuple[Step, ...]:
    """Generate a seed's schedule, with fault times from a Poisson process.

    Raises ValueError if the profile names an unknown fault.
    """
    rng = Random(f"{seed}/schedule")
    weighed = weights(rng, profile)
    if not weighed:
        return ()
    pause = profile.pause * (1.0 if profile.faults else rng.choice(_HURRY))
    names, shares = list(weighed), list(weighed.values())
    steps = []
    at = BEGIN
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
    if not 0 <= step.at <= LONGEST:
        return f"`at` is seconds, 0 to {LONGEST:g}"
    if before and step.at < before[-1].at:
        return f"`at` {step.at:g} is before the step above, at {before[-1].at:g}"
    if step.fault not in FAULTS:
        return f"there is no fault {step.fault!r}; there are {', '.join(sorted(FAULTS))}"
    if step.seed < 0:
        return "`seed` is a number from 0 on"
    return None


class Trouble:
    """Injector of a schedule's faults. Step times count from its creation.

    Args:
        report: called with name and details when a fault starts or ends; by default the world's
            observers are notified.

    Attributes:
        done: fault → number of injections.
        cuts: (source, target) → number of faults that currently cut this direction.
    """

    def __init__(
        self,
        world: World,
        steps: Sequence[Step],
        said: Callable[[str, str], None] | None = None,
    ) -> None:
        self.done = Counter[str]()
        self.cuts = Counter[tuple[str, str]]()
        self._world = world
        self._said = world.note_fault if said is None else said
        self._over = False
        self._number = 0
        self._undone: dict[int, Callable[[], object]] = {}
        began = world.loop.time()
        for step in steps:
            world.loop.later(began + step.at, self._do, step)

    def _do(self, step: Step) -> None:
        if self._over:
            return
        act = Act(self, self._world, Random(step.seed), step.fault)
        if FAULTS[step.fault].do(act):
            self.done[step.fault] += 1

    def end(self) -> None:
        """Stop injecting faults and undo the active ones, oldest first."""
        self._over = True
        while self._undone:
            self._undone.pop(next(iter(self._undone)))()

    # The FaultScheduler interface.

    def later(
        self, seconds: float, what: Callable[..., object], *args: object, at_end: bool
    ) -> None:
        """Schedule a call. If the nemesis stops first, run it then (`at_end`) or drop it."""
        if self._over:
            if at_end:
                what(*args)
            return
        loop = self._world.loop
        self._number += 1
        number = self._number
        if at_end:
            self._undone[number] = lambda: what(*args)
            loop.later(loop.time() + seconds, self._undo, number)
        else:
            loop.later(loop.time() + seconds, self._go_on, what, args)

    def _undo(self, number: int) -> None:
        undo = self._undone.pop(number, None)
        if undo is not None:
            undo()

    def _go_on(self, what: Callable[..., object], args: tuple[object, ...]) -> None:
        if not self._over:
            what(*args)

    def note(self, name: str, detail: str) -> None:
        """Report a fault to the observers."""
        self._said(name, detail)
