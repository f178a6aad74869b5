"""Compares the samples with each other, and checks them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from bench.report.results import OURS, Figure, Part, PartTable, Sample, Scope
from bench.report.tables import Grid, compare, number
from bench.workers.measure import DBOS, DUE, FULL, TINY, WAITING, Value, measure
from bench.workers.meter import Times

MAX_GROWTH: Final = 1.25
"""Factor by which a run may cost more beside the largest backlog. It allows for noise."""

Case = tuple[str, int, str]
"""The state and the size of a backlog, and the system."""


def _rate(times: Times) -> float:
    return 1 / times.clock


def _cost(times: Times) -> float:
    return 1_000 * (times.worker + times.servers)


def _figure(values: Sequence[Value], case: Case, quantity: Callable[[Times], float]) -> Figure:
    samples = [Sample(quantity(value.times)) for value in values if value[:3] == case]
    return Figure("workers", case[0], case[2], "", quantity is _rate, samples)


def grid(values: Sequence[Value]) -> Grid:
    """Return one row for each case. Those of DBOS have the ratios of our figures to theirs."""

    def ratio(case: Case, quantity: Callable[[Times], float]) -> str:
        if case[2] != DBOS:
            return ""
        ours = _figure(values, (*case[:2], OURS), quantity)
        found = compare(ours, _figure(values, case, quantity))
        return f"{found.ratio} ({found.range})" if found.range else found.ratio

    rows = []
    for case in dict.fromkeys(value[:3] for value in values):
        state, backlog, system = case
        rate = number(_figure(values, case, _rate).value) if state == DUE else ""
        worker = number(1_000 * _figure(values, case, lambda times: times.worker).value)
        servers = number(1_000 * _figure(values, case, lambda times: times.servers).value)
        label = f"{backlog:,} {state}"
        rows.append([label, system, rate, ratio(case, _rate), worker, servers, ratio(case, _cost)])
    heads = ["runs/s", "ratio (range)", "worker CPU ms", "servers CPU ms", "CPU ratio (range)"]
    return Grid(["backlog", "system", *heads], rows)


def checks(values: Sequence[Value]) -> Iterator[tuple[str, bool]]:
    """Yield each check with its figures, and whether it has passed."""
    backlogs = sorted({value.backlog for value in values})
    for state in DUE, WAITING:
        small = _figure(values, (state, backlogs[0], OURS), _cost)
        large = _figure(values, (state, backlogs[-1], OURS), _cost)
        growth = compare(large, small)
        text = f"a run's cost does not grow with the backlog {state}: × {growth.ratio}"
        yield f"{text} ({growth.range})", large.value <= MAX_GROWTH * small.value


def run(scope: Scope, data: Path, say: Callable[[str], None]) -> Part:
    """Measure both workers. Raises BenchError."""
    values = measure(TINY if scope == "tiny" else FULL, data, say, with_dbos=True)
    table = PartTable("a saga's worker beside DBOS", *grid(values), words=2)
    return Part([table], dict(checks(values)))
