"""The tables of `docs/internals/performance.md`, and so the cases that `--manual` measures."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

from msgspec import structs

from bench.report.results import OURS, Figure, Results
from bench.report.tables import UNCLEAR, Grid, cell, compare, marked


class Row(NamedTuple):
    """A row's label, and the case that it shows."""

    label: str
    scenario: str
    case: str


class Column(NamedTuple):
    """A column after the ratio. It appears once for each of the two systems."""

    head: str
    text: Callable[[Figure], str]


P99 = Column("p99 ms", lambda figure: cell(figure.typical("p99")))
CPU = Column("CPU µs", lambda figure: cell(figure.typical("cpu")))
LONGEST = Column("longest", lambda figure: cell(figure.worst("value")))
LONGEST_WAIT = Column("longest wait ms", lambda figure: cell(figure.worst("longest_wait")))


class Table(NamedTuple):
    """A table with one row per case, and raftcoord beside one other system.

    Attributes:
        unit: heading of the first column; "" for the unit of the figures.
        compared: the field of the samples whose medians and ratio the table shows.
    """

    other: str
    rows: tuple[Row, ...]
    columns: tuple[Column, ...]
    unit: str = ""
    compared: str = "value"


THREAD = Row("1 thread, new names", "clients", "1 thread, new names")
NEW_TASKS = Row("64 tasks, new names", "clients", "64, new names")
_TASKS = Row("64 tasks", "clients", "64")
_CONTENDED = Row("64 tasks, contended", "contended", "Python clients")
TABLES = {
    "etcd_clients": Table(
        "etcd", (Row("1 thread, one name", "clients", "1 thread"), THREAD, NEW_TASKS), (P99,)
    ),
    "etcd_locks": Table(
        "etcd",
        (
            Row("production, 1", "production", "leader, 1"),
            Row("production, 64", "production", "leader, 64"),
            Row("keyed, 64", "production", "keyed, leader, 64"),
            Row("plain, 64", "locks", "leader, 64"),
            Row("contended, 64", "contended", "HTTP"),
        ),
        (P99,),
    ),
    "etcd_keys": Table(
        "etcd",
        tuple(
            Row(f"{verb}, {protocol}", "keys", f"{verb}, leader, {protocol} : gRPC")
            for verb in ("put", "get")
            for protocol in ("native", "gRPC")
        ),
        (CPU,),
    ),
    "etcd_latency": Table(
        "etcd",
        tuple(Row(case, "latency", case) for case in ("500 puts/s", "10 keepalives/s")),
        (P99,),
        "p50 ms",
    ),
    "redis": Table("redis", (THREAD, _TASKS, _CONTENDED), ()),
    "redis_handovers": Table("redis", (_CONTENDED,), (LONGEST_WAIT,), "hand-overs/s", "handovers"),
    "zookeeper": Table("zookeeper", (_TASKS, _CONTENDED), ()),
    "etcd_failover": Table(
        "etcd",
        (
            Row("killed", "failover", "killed (SIGKILL)"),
            Row("silent", "failover", "silent (SIGSTOP)"),
        ),
        (LONGEST,),
        "seconds",
    ),
}
"""Name of a section of the page → its table."""
SCENARIOS: dict[str, set[str] | None] = {
    "programs": None,
    "transactions": {"leader, 1", "leader, 64"},
    "sagas": {"32 at once"},
    "overload": {"300 % of capacity", "impatient callers"},
}
"""Scenario whose own table the page shows → the labels of the cases in it; None for all."""
PARTS = ("orders", "pollers", "partitions")
"""The benchmarks of `bench.parts` whose tables the page shows."""
OMITTED = {
    "overload": ("±", "p50 ms", "p99 ms", "refused", "rounds", "ratio", "range", f"for {OURS}"),
    **dict.fromkeys(("transactions", "sagas"), ("±", "CPU µs", "rounds")),
    "programs": ("±", "p99 ms", "CPU µs", "rounds", f"for {OURS}"),
}
"""Scenario → the columns of its table for which the page has no room."""
MISSING = "not measured"


def cases() -> dict[str, Collection[str] | None]:
    """Return the labels of the cases that the manual needs, by scenario; None for all."""
    labels: dict[str, set[str]] = {}
    for table in TABLES.values():
        for row in table.rows:
            labels.setdefault(row.scenario, set()).add(row.case)
    return {**labels, **SCENARIOS}


def both(results: Results, row: Row, other: str) -> tuple[Figure, Figure] | None:
    """Return raftcoord's figure and the other system's, or None if the run lacks one."""
    ours, theirs = (results.find(row.scenario, row.case, system) for system in (OURS, other))
    return (ours, theirs) if ours and theirs else None


def measured(results: Results, rows: Iterable[Row], other: str) -> list[Figure]:
    """Return the figures behind the rows. Raises ValueError if the run has none."""
    figures = [figure for row in rows for figure in both(results, row, other) or ()]
    if not figures:
        raise ValueError(
            f"this run lacks a table of {OURS} beside {other}; measure with --manual, "
            "or fill only other sections with --sections"
        )
    return figures


def grid(results: Results, table: Table) -> Grid:
    """Return both medians of each case, their ratio, and the table's further columns.

    Raises ValueError if the run has none of the cases.
    """
    first, *_ = measured(results, table.rows, table.other)
    systems = (OURS, table.other)
    further = [(column, side) for column in table.columns for side in (0, 1)]
    heads = [table.unit or first.unit, *systems, "ratio", "range"]
    heads += [f"{systems[side]} {column.head}" for column, side in further]
    rows = []
    for row in table.rows:
        cells = [MISSING]
        figures = both(results, row, table.other)
        if figures and all(figure.typical(table.compared) is not None for figure in figures):
            cells = _compared(*(_of_field(figure, table.compared) for figure in figures))
            cells += [column.text(figures[side]) for column, side in further]
        rows.append([row.label, *cells, *[""] * (len(heads) - 1 - len(cells))])
    return Grid(heads, rows)


def _of_field(figure: Figure, field: str) -> Figure:
    """Return the figure with a field of its samples as their value."""
    samples = [structs.replace(one, value=getattr(one, field)) for one in figure.samples]
    return structs.replace(figure, samples=samples)


def _compared(ours: Figure, theirs: Figure) -> list[str]:
    found = compare(ours, theirs)
    ends = found.range
    if found.verdict == UNCLEAR:
        ends = f"{ends or 'one round'}: {UNCLEAR}"
    return [marked(ours), marked(theirs), found.ratio, ends]
