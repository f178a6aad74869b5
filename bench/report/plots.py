"""Bar charts as SVG. Each bar shows its median, and a line shows its range.

The charts have a title and description for screen readers, follow the reader's light or dark
scheme, and use a palette that is safe for colour-blind readers (Okabe and Ito, 2008).
"""

from __future__ import annotations

from collections.abc import Iterator
from html import escape
from pathlib import Path

from bench.report.results import Figure, Results
from bench.report.tables import number

COLOURS = {
    "raftcoord": "#0072b2",
    "etcd": "#e69f00",
    "redis": "#d55e00",
    "zookeeper": "#009e73",
    "uhashring": "#cc79a7",
}
WIDTH, _VALUES, _LETTER = 720, 70, 7
"""Pixels for the chart, the value labels and one letter."""
_BAR, _GAP, _TOP = 15, 9, 62
STYLE = (
    "text{font:12px system-ui,sans-serif;fill:#1f2328}.t{font-weight:600;font-size:13px}"
    "line{stroke:#1f2328}@media(prefers-color-scheme:dark){text{fill:#e6edf3}line{stroke:#e6edf3}}"
)


def plot(results: Results, scenario: str) -> str:
    """Return the SVG for one scenario."""
    cases = list(results.cases(scenario))
    figures = [figure for _, found in cases for figure in found]
    systems = list(dict.fromkeys(figure.system for figure in figures))
    bars = sum(len(found) for _, found in cases)
    height = _TOP + bars * _BAR + len(cases) * _GAP
    title = results.titles[scenario]
    better = "longer" if figures[0].more_is_better else "shorter"
    left = 12 + _LETTER * max(len(case) for case, _ in cases)
    summary = "; ".join(f"{one.case}: {one.system} {number(one.value)}" for one in figures)
    parts = [
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" role="img" '
            f'aria-labelledby="t d"><title id="t">{escape(title)}</title>'
            f'<desc id="d">{escape(summary)}</desc><style>{STYLE}</style>'
        ),
        f'<text class="t" x="0" y="16">{escape(title)}</text>',
        *_legend(systems, f"{figures[0].unit}, {better} is better", left),
        *_bars(cases, max(max(figure.values) for figure in figures) or 1.0, left),
        "</svg>\n",
    ]
    return "\n".join(parts)


def _legend(systems: list[str], unit: str, left: int) -> Iterator[str]:
    x = left
    for system in systems:
        yield f'<rect x="{x}" y="30" width="12" height="12" fill="{COLOURS[system]}"/>'
        yield f'<text x="{x + 17}" y="40">{system}</text>'
        x += 35 + 7 * len(system)
    yield f'<text x="{x}" y="40">({unit})</text>'


def _bars(cases: list[tuple[str, list[Figure]]], most: float, left: int) -> Iterator[str]:
    scale = (WIDTH - left - _VALUES) / most
    y = _TOP
    for case, figures in cases:
        middle = y + len(figures) * _BAR / 2 + 4
        yield f'<text x="{left - 8}" y="{middle:g}" text-anchor="end">{escape(case)}</text>'
        for figure in figures:
            width = figure.value * scale
            low, high = (left + value * scale for value in (min(figure.values), max(figure.values)))
            yield (
                f'<rect x="{left}" y="{y}" width="{max(1.0, width):.1f}" height="{_BAR - 2}" '
                f'fill="{COLOURS[figure.system]}"/>'
            )
            line = y + (_BAR - 2) / 2
            yield f'<line x1="{low:.1f}" x2="{high:.1f}" y1="{line}" y2="{line}"/>'
            yield f'<text x="{high + 6:.1f}" y="{y + 11}">{number(figure.value)}</text>'
            y += _BAR
        y += _GAP


def write_plots(results: Results, folder: Path) -> list[Path]:
    """Write one SVG file per measured scenario."""
    folder.mkdir(parents=True, exist_ok=True)
    written = []
    for scenario in results.titles:
        if any(results.cases(scenario)):
            file = folder / f"{scenario}.svg"
            file.write_text(plot(results, scenario), encoding="utf-8")
            written.append(file)
    return written
