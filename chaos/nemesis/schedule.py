"""The timing of faults, generated from a seed or read from a file.

A schedule file has one JSON line per fault:

    {"fault": "pause-leader", "before": 0.8, "lasts": 1.2, "pick": 0.3}
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from random import Random

import msgspec
from msgspec import Struct

from chaos.history import Unreadable, read_checked
from chaos.nemesis.fault import Fault, Span
from chaos.nemesis.registry import unusable

FIRST = "kill-leader"
"""The fault that starts a schedule, so that even the shortest run tests a failover."""
ALL_EVERY = 11
"""Interval of `kill-all` in rounds, in runs that only kill."""
BEFORE = (0.4, 1.2)
OVERLAPS = 0.25
"""Fraction of faults that overlap the previous one, once every kind has run."""
LONGEST = 600.0


class Step(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One scheduled fault.

    Args:
        fault: name of the fault.
        before: seconds to wait after recovery from the previous fault.
        lasts: duration in seconds.
        pick: number from 0 to 1 that determines all its random choices.
        overlaps: count `before` from the start of the previous fault, which stays active.
    """

    fault: str
    before: float
    lasts: float
    pick: float = 0.0
    overlaps: bool = False


def draw(seed: int, kinds: Mapping[str, type[Fault]]) -> Iterator[Step]:
    """Yield an infinite schedule: `FIRST`, the other kinds in random order, then random kinds.

    If all kinds are kills, every eleventh step kills all nodes.
    """
    random = Random(f"{seed}/schedule")
    kills = all(name.startswith("kill-") for name in kinds) and "kill-all" in kinds
    if kills and len(kinds) > 1:
        yield from _kills(random, kinds)
    names = list(kinds)
    random.shuffle(names)
    once = [_step(random, name, kinds[name].durations[0]) for name in names]
    once.sort(key=lambda step: step.fault != FIRST)
    yield from once
    before, overlapped = kinds[once[-1].fault], False
    while True:
        name = random.choice(list(kinds))
        kind = kinds[name]
        step = _step(random, name, random.choice(kind.durations))
        apart = (
            overlapped
            or kind.exclusive
            or before.exclusive
            or (kind.disables_node and before.disables_node)
        )
        overlapped = random.random() < OVERLAPS and not apart
        yield msgspec.structs.replace(step, overlaps=overlapped)
        before = kind


def _kills(random: Random, kinds: Mapping[str, type[Fault]]) -> Iterator[Step]:
    others = [name for name in kinds if name != "kill-all"]
    number = 0
    while True:
        number += 1
        name = "kill-all" if number % ALL_EVERY == 0 else random.choice(others)
        if number == 1 and FIRST in kinds:
            name = FIRST
        yield _step(random, name, kinds[name].durations[0])


def _step(random: Random, name: str, span: Span) -> Step:
    before, lasts = random.uniform(*BEFORE), random.uniform(*span)
    return Step(name, round(before, 3), round(lasts, 3), round(random.random(), 3))


def read(file: Path, known: Mapping[str, type[Fault]]) -> list[Step]:
    """Read and validate a schedule file. Raises OSError or Unreadable."""
    steps = read_checked(file, Step, lambda step, before: _problem(step, before, known))
    if not steps:
        raise Unreadable(str(file), 1, "the schedule is empty")
    return steps


def write(file: Path, steps: Iterable[Step]) -> None:
    """Save a schedule for replay. Raises OSError."""
    with file.open("wb") as stream:
        stream.writelines(msgspec.json.encode(step) + b"\n" for step in steps)


def _problem(step: Step, before: list[Step], known: Mapping[str, type[Fault]]) -> str | None:
    if problem := unusable(step.fault, known):
        return problem
    for field in ("before", "lasts"):
        if not 0 <= getattr(step, field) <= LONGEST:
            return f"`{field}` must be 0 to {LONGEST:g} seconds"
    if not 0 <= step.pick <= 1:
        return "`pick` must be 0 to 1"
    if step.overlaps and not before:
        return "`overlaps`: not allowed on the first fault"
    if step.overlaps and before[-1].overlaps:
        return "`overlaps`: at most two faults at a time"
    return None
