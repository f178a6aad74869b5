"""Writing measured figures into the manual, so that none is typed by hand.

The text between `<!-- bench: NAMES -->` and `<!-- /bench -->` is replaced. NAMES are scenarios,
the tables of `bench.report.manual`, the benchmarks of `bench.parts`, `all`, `machine`, `stages`,
`brief` for the README, or `brief_zh` for its Chinese version. `all` also writes plots into a folder
named after the page. Only `bench.soak` fills the section `soak`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path

from bench.report import brief, manual
from bench.report.plots import write_plots
from bench.report.results import Part, Results
from bench.report.tables import Grid, grid, machine, remarks, stages

_MARK = re.compile(r"<!-- bench: ([\w, ]+) -->")
_PLACE = re.compile(r"(<!-- bench: ([\w, ]+) -->\n).*?(<!-- /bench -->)", re.DOTALL)
_SEPARATE = (
    "soak", "stalls", "partitions", "workers", "orders", "pollers", "transfers", "keys", "many_keys"
)  # fmt: skip
"""Sections that stay as they are, unless the run has a part of that name."""
_TERMINAL_ONLY = ("idle", "load", "")
"""Labels of the details that a page leaves out. The lines without a label list single errors."""


def fill(page: Path, results: Results, sections: Collection[str] = ()) -> int:
    """Write a run's figures into a page, and return the number of filled sections.

    Args:
        sections: names of the sections to fill; empty for all of them.

    Raises:
        ValueError: the page has no marked section, or names a scenario that was not measured.
    """
    plots = page.with_suffix("")
    asked = {
        name for names in _MARK.findall(page.read_text(encoding="utf-8")) for name in _split(names)
    }

    if unknown := set(sections) - asked:
        raise ValueError(f"{page} has no section {min(unknown)!r}, only {', '.join(sorted(asked))}")

    def lines(name: str) -> Iterable[str] | None:
        if sections and name not in sections:
            return None
        if name in results.parts:
            return part_lines(results.parts[name])
        if name in results.failed:  # the old table would pass for one of this run
            return [manual.MISSING]
        if name in _SEPARATE and not sections:
            return None
        if name == "all":
            write_plots(results, plots)
        return _generated(name, results, plots.name, asked)

    return put(page, lines)


def put(page: Path, lines: Callable[[str], Iterable[str] | None]) -> int:
    """Fill each marked section with `lines(name)`, and return the number of filled sections.

    A section stays unchanged if `lines` returns None for all its names.
    """
    before, places = page.read_text(encoding="utf-8"), 0

    def written(place: re.Match[str]) -> str:
        nonlocal places
        parts = [part for name in _split(place[2]) if (part := lines(name)) is not None]
        if not parts:
            return place[0]
        places += 1
        text = "\n".join(line for part in parts for line in part).strip("\n")
        return f"{place[1]}\n{text}\n\n{place[3]}"

    after = _PLACE.sub(written, before)
    if not places:
        raise ValueError(f"{page} has no place for figures: <!-- bench: all --> … <!-- /bench -->")
    page.write_text(after, encoding="utf-8")
    return places


def part_lines(part: Part) -> Iterator[str]:
    """Yield a part's published tables as Markdown."""
    for table in part.tables:
        if table.is_published:
            yield from (*markdown(Grid(table.heads, table.rows), table.words), "")


def _split(names: str) -> list[str]:
    return [name.strip() for name in names.split(",")]


def _generated(name: str, results: Results, plots: str, asked: set[str]) -> Iterator[str]:
    """Yield the lines for one name. `all` covers the scenarios that have no section of their
    own."""
    if name == "machine":
        for word, sentence in (*machine(results), *remarks(results)):
            if word not in _TERMINAL_ONLY:
                yield f"- {word}: {sentence}"
    elif name == "stages" and results.stages:
        yield from markdown(stages(results), 1)
    elif wording := brief.SECTIONS.get(name):
        yield from markdown(brief.grid(results, wording), 1)
        yield from ("", *brief.sentences(results, wording))
    elif name in manual.TABLES:
        yield from markdown(manual.grid(results, manual.TABLES[name]), 1)
    elif name == "all":
        for scenario in results.titles:
            if scenario not in asked and any(results.cases(scenario)):
                yield from _section(scenario, results, plots)
    elif any(results.cases(name)):
        yield from markdown(grid(results, name).without(manual.OMITTED.get(name, ())), 2)
    else:
        raise ValueError(f"this run has no figures for {name!r}, which the page asks for")


def _section(scenario: str, results: Results, plots: str) -> Iterator[str]:
    title = results.titles[scenario]
    yield f"### {scenario.capitalize()}\n\n{title[0].upper()}{title[1:]}.\n"
    yield f"![{title}]({plots}/{scenario}.svg)\n"
    yield from markdown(grid(results, scenario), 2)
    yield ""


def markdown(shown: Grid, words: int) -> Iterator[str]:
    """Yield a Markdown table. Its first `words` columns are left-aligned text."""
    yield f"| {' | '.join(shown.heads)} |"
    yield f"|{'---|' * words}{'---:|' * (len(shown.heads) - words)}"
    for row in shown.rows:
        yield f"| {' | '.join(row)} |"
