"""Takes the samples, and compares them with each other, and checks them."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from bench.report.results import Figure, Part, PartTable, Sample, Scope
from bench.report.tables import Comparison, Grid, compare, number
from bench.scenarios.partitions import cases
from bench.scenarios.partitions.cases import PARTITIONS, UHASHRING, Sizes, Value
from bench.scenarios.partitions.costs import joins, lookups
from bench.scenarios.partitions.expiry import expiries
from bench.scenarios.partitions.placement import placements
from bench.scenarios.stalls.measure import LIMIT

PUBLISHED: Final = (cases.EXCESS, cases.LOOKUPS)
"""The quantities that the manual shows."""

Figures = dict[tuple[str, str], Figure]
"""(quantity, ring) → its samples."""


def measure(
    sizes: Sizes, data: Path, say: Callable[[str], None], *, only_published: bool = False
) -> Figures:
    """Take the samples; those of uhashring only if it is installed. Raises BenchError.

    Args:
        only_published: skip the joins and the expiry, which take minutes.
    """
    rings = [*cases.SETTINGS, *([UHASHRING] if find_spec(UHASHRING) else [])]
    say("partitions: placement and lookups")
    values = [*placements(rings, sizes), *lookups(rings, sizes)]
    if only_published:
        return collect(values)
    say("partitions: joins")
    values += joins(sizes)
    say(f"partitions: {sizes.expiring:,} members expire")
    values += expiries(sizes, data)
    return collect(values)


def collect(values: Iterable[Value]) -> Figures:
    """Group samples by quantity and ring, in the order of the table."""
    figures: Figures = {}
    for quantity, ring, value in sorted(values, key=lambda it: cases.QUANTITIES.index(it.quantity)):
        empty = Figure("partitions", quantity, ring, "", quantity == cases.LOOKUPS, [])
        figures.setdefault((quantity, ring), empty).samples.append(Sample(value))
    return figures


def grid(figures: Figures) -> Grid:
    """Return one row for each quantity and ring, with the ratio of the partitions to that ring."""
    rows = []
    for (quantity, ring), figure in figures.items():
        is_ours = ring == PARTITIONS
        compared = Comparison() if is_ours else compare(figures[quantity, PARTITIONS], figure)
        low, high = number(min(figure.values)), number(max(figure.values))
        rounds = f"{low} to {high}" if low != high else ""
        label = quantity if is_ours else ""
        rows.append([label, ring, number(figure.value), rounds, compared.ratio, compared.range])
    return Grid(["quantity", "ring", "median", "rounds", "ratio", "range"], rows)


def checks(figures: Figures, sizes: Sizes) -> Iterator[tuple[str, bool]]:
    """Yield each check of the ring with partitions, and whether it has passed."""

    def worst(quantity: str) -> float:
        return max(figures[quantity, PARTITIONS].values)

    partitions = cases.SETTINGS[PARTITIONS]["partitions"]
    one_more = 100 / (partitions // sizes.placed)
    is_even = worst(cases.EXCESS) <= one_more or math.isclose(worst(cases.EXCESS), one_more)
    yield "the members' shares differ by at most one partition", is_even
    is_minimal = worst(cases.MOVED) < 100 / (sizes.placed + 1) + 100 / partitions
    yield "a join moves the minimum", is_minimal and not worst(cases.NEEDLESS)
    if (cases.STALL, PARTITIONS) in figures:
        yield f"no stall exceeds {LIMIT:g} s", worst(cases.STALL) <= 1_000 * LIMIT
        yield "there is no election", not worst(cases.ELECTIONS)


def run(scope: Scope, data: Path, say: Callable[[str], None]) -> Part:
    """Measure the rings. Raises BenchError."""
    sizes = cases.TINY if scope == "tiny" else cases.FULL
    figures = measure(sizes, data, say, only_published=scope == "manual")
    published = grid({key: figure for key, figure in figures.items() if key[0] in PUBLISHED})
    others = grid({key: figure for key, figure in figures.items() if key[0] not in PUBLISHED})
    tables = [
        PartTable("a ring with partitions beside others", *published.without(["rounds"]), words=2),
        PartTable("changes of their members", *others, words=2, is_published=False),
    ]
    return Part(tables, dict(checks(figures, sizes)))
