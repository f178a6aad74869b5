"""Figures as tables of text, for both the terminal and the manual."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from bench.machine_info import BUSY
from bench.report.results import OURS, Figure, Results, ratio
from bench.stats import rounded

UNCLEAR = "no clear difference"
_ERRORS = 12


class Grid(NamedTuple):
    """A table with column headings and rows."""

    heads: list[str]
    rows: list[list[str]]

    def without(self, heads: Collection[str]) -> Grid:
        """Return the table without the columns that have these headings."""
        kept = [column for column, head in enumerate(self.heads) if head not in heads]
        first, *rows = ([row[column] for column in kept] for row in (self.heads, *self.rows))
        return Grid(first, rows)


def number(value: float) -> str:
    """Format a number with two significant digits, such as 0.034, 1.0 or 4,000."""
    shown = rounded(value)
    if not shown:
        return "0"
    decimals = max(0, 1 - math.floor(math.log10(abs(shown))))
    return f"{shown:,.{decimals}f}"


def cell(value: float | None) -> str:
    """Format a number that a figure may lack."""
    return "" if value is None else number(value)


def marked(figure: Figure) -> str:
    """Return a figure's median, with the mark for noise that `remarks` explains."""
    return number(figure.value) + ("~" if figure.noisy else "")


def rounds(figures: Iterable[Figure]) -> str:
    """Return the number of rounds behind the figures, such as "7 rounds" or "6 to 7 rounds"."""
    counts = [len(figure.samples) for figure in figures] or [0]
    least, most = min(counts), max(counts)
    return f"{f'{least} to ' if least < most else ''}{most} round{'' if most == 1 else 's'}"


class Comparison(NamedTuple):
    """The texts that compare two figures; empty if the figures cannot be compared.

    Attributes:
        ratio: our median divided by theirs.
        range: the lowest and highest ratio of a round; empty after a single round.
        verdict: "better", "worse" or UNCLEAR.
    """

    ratio: str = ""
    range: str = ""
    verdict: str = ""


def compare(ours: Figure, theirs: Figure) -> Comparison:
    """Compare two figures of the same case. All reports take their ratios from here."""
    found = ratio(ours, theirs)
    if found is None:
        return Comparison()
    ends = f"{number(found.low)} to {number(found.high)}" if found.pairs > 1 else ""
    verdict = "better" if (found.value > 1) == ours.more_is_better else "worse"
    return Comparison(number(found.value), ends, verdict if found.is_clear else UNCLEAR)


def grid(results: Results, scenario: str) -> Grid:
    """Return a table with one row per case and system, without empty columns."""
    found = [figure for _, figures in results.cases(scenario) for figure in figures]
    heads = ["case", "system", found[0].unit, "±", "p50 ms", "p99 ms", "CPU µs"]
    heads += ["hand-overs/s", "longest wait ms"]
    heads += ["refused", "of capacity", "rounds", "ratio", "range", f"for {OURS}"]
    heads += ["keepalive p99 ms", "lost: kept", "lost: new", "elections"]
    rows = [_row(figure, results.find(scenario, figure.case, OURS)) for figure in found]
    kept = [column for column in range(len(heads)) if any(row[column] for row in rows)]
    return Grid(
        [heads[column] for column in kept], [[row[column] for column in kept] for row in rows]
    )


def _row(figure: Figure, ours: Figure | None) -> list[str]:
    shares = [figure.typical("refused") or None, figure.typical("of_capacity")]
    counts = [figure.worst(what) for what in ("lost_kept", "lost_new", "elections")]
    several = len(figure.samples) > 1
    cells = [figure.typical(what) for what in ("p50", "p99", "cpu", "handovers")]
    return [
        figure.case,
        figure.system,
        marked(figure),
        f"{figure.spread / 2:.0%}" if several else "",
        *map(cell, [*cells, figure.worst("longest_wait")]),
        *("" if share is None else f"{rounded(100 * share):.0f}%" for share in shares),
        str(len(figure.samples)),
        *(Comparison() if ours is None or figure is ours else compare(ours, figure)),
        cell(figure.typical("keepalive_p99")),
        *("" if count is None else str(count) for count in counts),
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
        uses = "Python programs, and for rates of locks and keys unless a case names JSON"
        yield "etcd", f"gRPC for {uses}; otherwise JSON"
    in_place = f"{number(floor.in_place)} ms in place (p99 {number(floor.in_place_p99)})"
    appended = f"{number(floor.appended)} ms appended (p99 {number(floor.appended_p99)})"
    yield "disk", f"fdatasync of 256 bytes: {in_place}, {appended}"
    idle = ", ".join(f"{name} {share:.1%}" for name, share in results.idle.items())
    yield "idle", f"{idle or 'none'} of one core without callers"
    measured = next((found for case, found in results.cases("locks") if case == "leader, 64"), [])
    costs = [f"{number(cost)} µs for {f.system}" for f in measured if (cost := _load_cost(f))]
    if costs:
        yield "load", f"one Python process: {', '.join(costs)} for each lock+unlock of 64 callers"
    took = f"begun {results.started}, took {results.took / 60:.1f} minutes"
    yield "run", f"`{results.command}`, {took}"
    window = f", with windows of {results.window:g} s" if results.window else ""
    yield "figures", f"medians of {rounds(results.figures)}{window}"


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
        yield "noisy", "~ marks figures with rounds that differ by more than a quarter"
    for reason in results.skipped.values():
        yield "skipped", reason
    if results.errors:
        places = dict.fromkeys(error.partition(": ")[0] for error in results.errors)
        yield "errors", "; ".join(places)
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
