"""The tables of `docs/internals/performance.md`, and so the cases that `--manual` measures."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from msgspec import structs

from bench.report.results import OURS, Figure, Results
from bench.report.tables import UNCLEAR, Grid, cell, compare, marked, number


class Row(NamedTuple):
    """A row's label, and the case that it shows."""

    label: str
    scenario: str
    case: str


class Column(NamedTuple):
    """A column after the ratio. It appears once per side: 0 is raftcoord, 1 the other system."""

    head: str
    text: Callable[[Figure], str]
    sides: tuple[int, ...] = (0, 1)


def _rejected(figure: Figure) -> str:
    share = figure.worst("refused")
    return f"{number(100 * share)}%" if share else "none"


P99 = Column("p99 ms", lambda figure: cell(figure.typical("p99")))
CPU = Column("CPU µs", lambda figure: cell(figure.typical("cpu")))
LONGEST = Column("longest", lambda figure: cell(figure.worst("value")))
LONGEST_WAIT = Column("longest wait ms", lambda figure: cell(figure.worst("longest_wait")))
REJECTED = Column("rejected", _rejected, sides=(0,))


class Table(NamedTuple):
    """A table with one row per case, and raftcoord beside one other system.

    Attributes:
        unit: heading of the first column; "" for the unit of the figures.
        compared: the field of the samples whose medians and ratio the table shows.
    """

    other: str
    rows: tuple[Row, ...]
    columns: tuple[Column, ...] = (CPU, P99)
    unit: str = ""
    compared: str = "value"


_THREADS = tuple(
    Row(case, "clients", case)
    for case in ("1 thread", "1 thread, wait_for_release=False", "64 threads")
)
_TASKS = Row("64 tasks", "clients", "64")
_CONTENDED = Row("64 tasks, contended", "contended", "Python clients")
TABLES = {
    "etcd_locks": Table(
        "etcd",
        (
            Row("production, leader, 1", "production", "leader, 1"),
            Row("production, leader, 64", "production", "leader, 64"),
            Row("production, follower, 64", "production", "follower, 64"),
            Row("production, keyed, leader, 64", "production", "keyed, leader, 64"),
            Row("plain, leader, 1", "locks", "leader, 1"),
            Row("plain, leader, 64", "locks", "leader, 64"),
            Row("contended, leader, 64", "contended", "HTTP"),
        ),
    ),
    "etcd_keys": Table(
        "etcd",
        tuple(
            Row(f"{verb}, {case}", "keys", f"{verb}, {case}")
            for verb in ("put", "get")
            for case in ("leader, native : gRPC", "leader, gRPC : gRPC")
        ),
    ),
    "etcd_latency": Table(
        "etcd",
        tuple(Row(case, "latency", case) for case in ("500 puts/s", "10 keepalives/s")),
        (P99,),
        "p50 ms",
    ),
    "etcd_connections": Table(
        "etcd",
        tuple(
            Row(f"{where}, {count}", "connections", f"{where}, {count}")
            for count in ("63", "255", "1,000")
            for where in ("leader", "all nodes")
        ),
        (CPU, P99, REJECTED),
    ),
    "redis": Table("redis", (*_THREADS, _TASKS, _CONTENDED), ()),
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
    "etcd_slow_disks": Table(
        "etcd",
        tuple(
            Row(f"{sync} s per sync", "slow_disks", f"{sync} s per sync")
            for sync in (0.05, 0.2, 0.45, 0.7)
        ),
        (LONGEST,),
        "seconds",
    ),
}
"""Name of a section of the page → its table."""
WHOLE = ("transactions", "sagas", "overload", "stages")
"""Scenarios of which the manual needs all cases."""
OMITTED = {
    "overload": ("±", "p50 ms", "rounds", "ratio", "range", f"for {OURS}"),
    **dict.fromkeys(("transactions", "sagas"), ("±", "CPU µs", "rounds")),
}
"""Scenario → the columns of its table for which the page has no room."""
MISSING = "not measured"


def cases() -> dict[str, set[str] | None]:
    """Return the labels of the cases that the manual needs, by scenario; None for all cases."""
    labels: dict[str, set[str]] = {}
    for table in TABLES.values():
        for row in table.rows:
            labels.setdefault(row.scenario, set()).add(row.case)
    return {**labels, **dict.fromkeys(WHOLE)}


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
    further = [(column, side) for column in table.columns for side in column.sides]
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
