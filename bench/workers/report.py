"""Compares the samples with each other and with the goals."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from bench.errors import BenchError
from bench.report.pages import markdown, put
from bench.report.results import OURS, Figure, Sample
from bench.report.tables import Grid, compare, number
from bench.report.terminal import console, table
from bench.workers.measure import DBOS, DUE, FULL, WAITING, Value, measure
from bench.workers.meter import Times

SECTION: Final = "workers"
"""The name of the table in a page of the manual."""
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
    return Figure(SECTION, case[0], case[2], "", quantity is _rate, samples)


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


def goals(values: Sequence[Value]) -> Iterator[tuple[str, bool]]:
    """Yield each goal with its figures, and whether it is met."""
    backlogs = sorted({value.backlog for value in values})
    for state in DUE, WAITING:
        small = _figure(values, (state, backlogs[0], OURS), _cost)
        large = _figure(values, (state, backlogs[-1], OURS), _cost)
        growth = compare(large, small)
        text = f"a run's cost does not grow with the backlog {state}: × {growth.ratio}"
        yield f"{text} ({growth.range})", large.value <= MAX_GROWTH * small.value


def run(data: Path, page: Path | None, say: Callable[[str], None]) -> int:
    """Measure, print the table, and write it into `page`. Return 1 if a goal is missed.

    Raises:
        BenchError: DBOS or PostgreSQL is not installed, or a measurement failed.
    """
    if find_spec("dbos") is None:
        install = ".venv/bin/python -m pip install -c cluster/pins/external.txt dbos"
        raise BenchError(f"--workers needs DBOS: {install}")
    values = measure(FULL, data, say, with_dbos=True)
    shown = grid(values)
    table("a saga's worker beside DBOS", shown, 2, console())
    verdicts = dict(goals(values))
    for goal, is_met in verdicts.items():
        print(f"{'met' if is_met else 'MISSED':<6}  {goal}")
    if page is not None:
        put(page, lambda name: markdown(shown, 2) if name == SECTION else None)
    return int(not all(verdicts.values()))
