"""Figures as tables of text, for both the terminal and the manual."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from bench.machine_info import BUSY
from bench.report.results import OURS, Figure, Results, ratio
from bench.stats import Ratio

_ERRORS = 12


class Grid(NamedTuple):
    """A table with column headings and rows."""

    heads: list[str]
    rows: list[list[str]]


def number(value: float) -> str:
    """Format a number with about three significant digits and thousands separators."""
    if value >= 100:
        return f"{value:,.0f}"
    if value >= 10:
        return f"{value:.1f}"
    return f"{value:.2f}" if value >= 0.1 or value == 0 else f"{value:.3f}"


def grid(results: Results, scenario: str) -> Grid:
    """Return a table with one row per case and system, without empty columns."""
    found = [figure for _, figures in results.cases(scenario) for figure in figures]
    heads = ["case", "system", found[0].unit, "±", "p50 ms", "p99 ms", "CPU µs"]
    heads += ["refused", "of capacity", "ratio", "range"]
    rows = [
        _row(figure, beside)
        for _, figures in results.cases(scenario)
        for figure, beside in _beside(figures)
    ]
    kept = [column for column in range(len(heads)) if any(row[column] for row in rows)]
    return Grid(
        [heads[column] for column in kept], [[row[column] for column in kept] for row in rows]
    )


def _beside(figures: list[Figure]) -> Iterator[tuple[Figure, Ratio | None]]:
    ours = next((figure for figure in figures if figure.system == OURS), None)
    for figure in figures:
        yield figure, ratio(ours, figure) if ours is not None and figure is not ours else None


def ratio_range(found: Ratio | None) -> str:
    """Return the lowest and highest ratio of the pairs; "" if there is only one."""
    return (
        f"{number(found.low)} to {number(found.high)}" if found and found.low < found.high else ""
    )


def _row(figure: Figure, beside: Ratio | None) -> list[str]:
    marks = ("~" if figure.noisy else "") + ("!" if figure.errors else "")
    shares = [figure.typical(what) for what in ("refused", "of_capacity")]
    several = len(figure.samples) > 1
    cells = [figure.typical(what) for what in ("p50", "p99", "cpu")]
    return [
        figure.case,
        figure.system,
        f"{number(figure.value)}{marks}",
        f"{figure.spread / 2:.0%}" if several else "",
        *("" if cell is None else number(cell) for cell in cells),
        *(f"{share:.0%}" if share else "" for share in shares),
        f"{OURS} {number(beside.median)} × as good" if beside else "",
        ratio_range(beside),
    ]


def machine(results: Results) -> Iterator[tuple[str, str]]:
    """Yield (label, text) pairs that describe the machine and the run."""
    here, floor = results.surroundings, results.floor
    python = f"{here['python']}, uvloop {here['uvloop']}, aiohttp {here['aiohttp']}"
    memory = f"{here['memory_mib'] / 1024:.1f} GiB"
    yield "machine", f"{here['cpu']}, {here['cores']} cores, {memory}; {here['kernel']}; {python}"
    versions = ", ".join(results.versions.values()) or "none"
    yield "systems", f"{versions}; data on one {here['file_system']}, all syncing"
    if "etcd" in results.versions:
        yield "etcd", "measured through its JSON gateway, unless a case names gRPC"
    in_place = f"{floor.in_place:.3f} ms in place (p99 {floor.in_place_p99:.3f})"
    appended = f"{floor.appended:.3f} ms appended (p99 {floor.appended_p99:.3f})"
    yield "disk", f"fdatasync of 256 bytes: {in_place}, {appended}"
    idle = ", ".join(f"{name} {share:.1%}" for name, share in results.idle.items())
    yield "idle", f"{idle or 'none'} of one core without callers"
    measured = next((found for case, found in results.cases("locks") if case == "leader, 64"), [])
    costs = [f"{number(cost)} µs for {f.system}" for f in measured if (cost := _load_cost(f))]
    if costs:
        yield "load", f"one Python process: {', '.join(costs)} for each lock+unlock of 64 callers"
    took = f"begun {results.started}, took {results.took / 60:.1f} minutes"
    yield "run", f"`{results.command}`, {took}"


def _load_cost(figure: Figure) -> float:
    """Return the processor time of the load generator for each operation, in µs; 0 if unknown."""
    shares = [sample.generator or 0.0 for sample in figure.samples]
    return sum(shares) / sum(figure.values) * 1e6 if any(figure.values) else 0.0


def remarks(results: Results) -> Iterator[tuple[str, str]]:
    """Yield (label, text) warnings about load, noise, skipped parts and errors."""
    if results.others > BUSY:
        share = f"{results.others:.0%} of the processors went to other work"
        yield "loaded", f"{share}: these figures are not to be trusted"
    if any(figure.noisy for figure in results.figures):
        yield "noisy", "~ marks figures with repetitions that differ by more than a quarter"
    for reason in results.skipped.values():
        yield "skipped", reason
    if results.errors:
        yield "errors", "! marks figures with errors in them; they do not count:"
    for reason, times in list(results.errors.items())[:_ERRORS]:
        yield "", f"{times} × {reason}"
    if len(results.errors) > _ERRORS:
        yield "", f"and {len(results.errors) - _ERRORS} more kinds"


def stages(results: Results) -> Grid:
    """Return the microseconds of a lock+unlock by part of the node."""
    nodes = list(results.stages)
    parts = sorted(
        {part for spent in results.stages.values() for part in spent},
        key=lambda part: -max(spent.get(part, 0.0) for spent in results.stages.values()),
    )
    rows = [
        [part, *(number(results.stages[node].get(part, 0.0)) for node in nodes)] for part in parts
    ]
    total = [number(sum(results.stages[node].values())) for node in nodes]
    return Grid(["part", *(f"{node}, µs" for node in nodes)], [*rows, ["together", *total]])
