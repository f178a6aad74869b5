"""Takes the samples, and compares them with each other and with the goals."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from bench.errors import BenchError
from bench.report.pages import markdown, put
from bench.report.results import Figure, Sample
from bench.report.tables import Comparison, Grid, compare, number
from bench.report.terminal import console, table
from bench.scenarios.partitions import cases
from bench.scenarios.partitions.cases import PARTITIONS, UHASHRING, Sizes, Value
from bench.scenarios.partitions.costs import joins, lookups
from bench.scenarios.partitions.expiry import expiries
from bench.scenarios.partitions.placement import placements
from bench.scenarios.stalls.measure import LIMIT

SECTION: Final = "partitions"
"""The name of the table in a page of the manual."""

Figures = dict[tuple[str, str], Figure]
"""(quantity, ring) → its samples."""


def measure(sizes: Sizes, data: Path, say: Callable[[str], None]) -> Figures:
    """Take all samples; those of uhashring only if it is installed. Raises BenchError."""
    rings = [*cases.SETTINGS, *([UHASHRING] if find_spec(UHASHRING) else [])]
    say("partitions: placement and lookups")
    values = [*placements(rings, sizes), *lookups(rings, sizes)]
    say("partitions: joins")
    values += joins(sizes)
    say(f"partitions: {sizes.expiring:,} members expire")
    values += expiries(sizes, data)
    return collect(values)


def collect(values: Iterable[Value]) -> Figures:
    """Group samples by quantity and ring, in the order of the table."""
    figures: Figures = {}
    for quantity, ring, value in sorted(values, key=lambda it: cases.QUANTITIES.index(it.quantity)):
        empty = Figure(SECTION, quantity, ring, "", quantity == cases.LOOKUPS, [])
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


def goals(figures: Figures, sizes: Sizes) -> Iterator[tuple[str, bool]]:
    """Yield each goal of the ring with partitions, and whether it is met."""

    def median(quantity: str, ring: str = PARTITIONS) -> float:
        return figures[quantity, ring].value

    def worst(quantity: str) -> float:
        return max(figures[quantity, PARTITIONS].values)

    one_partition = 100 / cases.SETTINGS[PARTITIONS]["partitions"]
    is_minimal = worst(cases.MOVED) < 100 / (sizes.placed + 1) + one_partition
    yield "the members' shares differ by at most 2 %", worst(cases.EXCESS) <= 2
    yield "a join moves the minimum", is_minimal and not worst(cases.NEEDLESS)
    is_fast = median(cases.LOOKUPS) >= 2 * median(cases.LOOKUPS, UHASHRING)
    yield "lookups have at least twice uhashring's rate", is_fast
    yield "the budget is under 2 MB", worst(cases.BUDGET) < 2
    is_cheap = median(cases.JOIN) <= median(cases.JOIN, cases.TUNED) / 10
    yield "a join costs at most a tenth of one with 1,024 points", is_cheap
    yield f"no stall exceeds {LIMIT:g} s", worst(cases.STALL) <= 1_000 * LIMIT
    yield "there is no election", not worst(cases.ELECTIONS)


def write_table(page: Path, figures: Figures) -> None:
    """Fill the page's section `SECTION`. Raises ValueError if it has none."""
    put(page, lambda name: markdown(grid(figures), 2) if name == SECTION else None)


def run(data: Path, page: Path | None, say: Callable[[str], None]) -> int:
    """Measure, print the table, and write it into `page`. Return 1 if a goal is missed.

    Raises:
        BenchError: uhashring is not installed, or a measurement failed.
    """
    if find_spec(UHASHRING) is None:
        raise BenchError("--partitions needs uhashring: .venv/bin/python -m pip install uhashring")
    figures = measure(cases.FULL, data, say)
    table("a ring with partitions beside other rings", grid(figures), 2, console())
    verdicts = dict(goals(figures, cases.FULL))
    for goal, is_met in verdicts.items():
        print(f"{'met' if is_met else 'MISSED':<6}  {goal}")
    if page is not None:
        write_table(page, figures)
    return int(not all(verdicts.values()))
