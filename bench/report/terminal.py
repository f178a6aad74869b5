"""Terminal output of the results."""

from __future__ import annotations

from collections.abc import Iterable

from rich.console import Console
from rich.table import Table
from rich.text import Text

from bench.report.changes import Change
from bench.report.results import Part, Results
from bench.report.tables import UNCLEAR, Grid, grid, machine, remarks, stages

_WIDE = 168
"""Line width if the output is not a terminal."""


def console() -> Console:
    """Return the console for standard output."""
    found = Console(highlight=False)
    return found if found.is_terminal else Console(highlight=False, width=_WIDE)


def show(results: Results, to: Console) -> None:
    """Print the whole report."""
    _words(machine(results), to)
    if results.spent:
        longest = sorted(results.spent.items(), key=lambda item: -item[1])
        times = ", ".join(f"{name} {seconds:.0f} s" for name, seconds in longest)
        _words([("spent", times)], to)
    for scenario, title in results.titles.items():
        if any(results.cases(scenario)):
            table(f"{scenario}: {title}", grid(results, scenario), 2, to)
    if results.stages:
        title = "processor time of a lock+unlock by node, 64 clients of the leader"
        table(title, stages(results), 1, to)
    for part in results.parts.values():
        show_part(part, to)
    to.print()
    _words(remarks(results), to)


def show_part(part: Part, to: Console) -> None:
    """Print a part's tables and checks."""
    for each in part.tables:
        table(each.title, Grid(each.heads, each.rows), each.words, to)
    for check, has_passed in part.checks.items():
        to.print(Text(f"{'passed' if has_passed else 'FAILED'}  {check}"))


def show_changes(changes: Iterable[Change], to: Console) -> None:
    """Print the significant changes, and the number of the others."""
    found = list(changes)
    beyond = [change for change in found if change.beyond]
    rows = [
        [change.case, change.system, change.text, "better" if change.better else "WORSE"]
        for change in beyond
    ]
    if rows:
        table("changed beyond the spread", Grid(["case", "system", "change", ""], rows), 2, to)
    to.print(f"{len(found) - len(beyond)} of {len(found)} figures show {UNCLEAR}")


def show_comparison(results: Results, compared: Grid, to: Console) -> None:
    """Print how the checkout compares with another revision."""
    _words(machine(results), to)
    table("the checkout beside another revision", compared, 2, to)
    to.print()
    # The table shows ranges instead of noise marks.
    _words((remark for remark in remarks(results) if remark[0] != "noisy"), to)


def _words(lines: Iterable[tuple[str, str]], to: Console) -> None:
    for word, sentence in lines:
        to.print(Text(f"{word:<10} {sentence}"))


def table(title: str, shown: Grid, words: int, to: Console) -> None:
    """Print a table. Its first `words` columns are left-aligned text."""
    made = Table(title=Text(title), title_justify="left", title_style="bold", box=None)
    for column, head in enumerate(shown.heads):
        made.add_column(Text(head), justify="left" if column < words else "right", no_wrap=True)
    for row in shown.rows:
        made.add_row(*(Text(cell) for cell in row))
    to.print()
    to.print(made)
