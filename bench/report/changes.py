"""Differences between two runs, and whether they exceed the noise."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from bench.report.results import Figure, Results
from bench.report.tables import number
from bench.stats import median


class Change(NamedTuple):
    """Change of one figure. `beyond` is true if the ranges of the two runs do not overlap."""

    case: str
    system: str
    text: str
    better: bool
    beyond: bool


def changes(old: Results, new: Results) -> Iterator[Change]:
    """Yield the change in value and processor time of each error-free figure that both runs
    have."""
    for now in new.figures:
        then = old.find(now.scenario, now.case, now.system)
        if then is None or then.errors or now.errors:
            continue
        yield _change(now, then.values, now.values, now.unit, now.more_is_better)
        before, after = (
            [sample.cpu for sample in figure.samples if sample.cpu is not None]
            for figure in (then, now)
        )
        if before and after:
            yield _change(now, before, after, "CPU µs", more_is_better=False)


def _change(
    figure: Figure, then: list[float], now: list[float], unit: str, more_is_better: bool
) -> Change:
    before, after = median(then), median(now)
    share = f"{after / before - 1:+.0%}" if before else "from nothing"
    # A single repetition has no range, so assume ±50 %.
    alone = min(len(then), len(now)) == 1
    low, high = (0.5, 1.5) if alone else (1.0, 1.0)
    beyond = min(now) > max(then) * high or max(now) < min(then) * low
    return Change(
        f"{figure.scenario}: {figure.case}",
        figure.system,
        f"{number(before)} → {number(after)} {unit}, {share}",
        (after > before) == more_is_better,
        beyond,
    )
