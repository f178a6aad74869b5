"""The cases, and their table."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from bench.orders.measure import Load, Samples, measure
from bench.orders.shop import CHECKOUT, ORDER
from bench.report.results import OURS, Figure, Part, PartTable, Scope
from bench.report.tables import compare, marked, number
from bench.workers.measure import DBOS


def loads(*, at_once: int, batches: int, one_by_one: int) -> list[Load]:
    """Return the cases. The README shows the first and the last."""
    return [
        Load(f"three steps, {at_once} at once", ORDER, at_once=at_once, batches=batches),
        Load("three steps, one at a time", ORDER, at_once=1, batches=one_by_one),
        Load(f"checkout, {at_once} at once", CHECKOUT, at_once=at_once, batches=batches),
    ]


FULL = loads(at_once=150, batches=3, one_by_one=30)
TINY = loads(at_once=3, batches=1, one_by_one=2)


def part(samples: Samples) -> Part:
    """Return one row for each case, with both systems."""

    def figure(load: Load, system: str) -> Figure:
        return Figure("orders", load.label, system, "runs/s", True, samples[load, system])

    pairs = [(figure(load, OURS), figure(load, DBOS)) for load, system in samples if system == OURS]
    rows = []
    for ours, theirs in pairs:
        found = compare(ours, theirs)
        costs = [number((each.typical("cpu") or 0) / 1_000) for each in (ours, theirs)]
        rows.append([ours.case, marked(ours), marked(theirs), found.ratio, found.range, *costs])
    heads = ["runs/s", OURS, DBOS, "ratio", "range", f"{OURS} CPU ms", f"{DBOS} CPU ms"]
    table = PartTable("sagas whose steps write to PostgreSQL, beside DBOS", heads, rows, words=1)
    return Part([table], checks={}, headlines={"sagas": pairs[0], "checkouts": pairs[-1]})


def run(scope: Scope, data: Path, say: Callable[[str], None]) -> Part:
    """Measure both systems. Raises BenchError."""
    cases, rounds = (TINY, 1) if scope == "tiny" else (FULL, 3)
    return part(measure(cases, data, say, rounds=rounds, with_dbos=True))
