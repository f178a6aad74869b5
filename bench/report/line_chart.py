"""Line charts as SVG."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from html import escape

from bench.report.plots import STYLE, WIDTH
from bench.report.tables import number

COLOURS = ("#0072b2", "#e69f00", "#009e73", "#d55e00", "#cc79a7")
"""A palette that is safe for colour-blind readers (Okabe and Ito, 2008)."""
_LEFT, _TOP, _HEIGHT, _BELOW = 56, 56, 200, 24


def line_chart(title: str, values: Mapping[str, Sequence[float]]) -> str:
    """Return an SVG with one line per named series. All series have the same length."""
    most = max(max(course) for course in values.values()) or 1.0
    count = max(len(course) for course in values.values())
    summary = "; ".join(
        f"{name}: first {number(course[0])}, most {number(max(course))}, last {number(course[-1])}"
        for name, course in values.items()
    )
    height = _TOP + _HEIGHT + _BELOW
    return "\n".join([
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" role="img" '
            f'aria-labelledby="t d"><title id="t">{escape(title)}</title>'
            f'<desc id="d">{escape(summary)}</desc><style>{STYLE}</style>'
        ),
        f'<text class="t" x="0" y="16">{escape(title)}</text>',
        *_axes(most, count),
        *_lines(values, most, count),
        "</svg>\n",
    ])  # fmt: skip


def _axes(most: float, count: int) -> Iterator[str]:
    low = _TOP + _HEIGHT
    yield f'<line x1="{_LEFT}" x2="{WIDTH}" y1="{low}" y2="{low}"/>'
    yield f'<text x="{_LEFT - 6}" y="{_TOP + 4}" text-anchor="end">{number(most)}</text>'
    yield f'<text x="{_LEFT - 6}" y="{low + 4}" text-anchor="end">0</text>'
    yield f'<text x="{_LEFT}" y="{low + 16}">1</text>'
    yield f'<text x="{WIDTH}" y="{low + 16}" text-anchor="end">{count}</text>'


def _lines(values: Mapping[str, Sequence[float]], most: float, count: int) -> Iterator[str]:
    across, up = (WIDTH - _LEFT) / max(1, count - 1), _HEIGHT / most
    x = _LEFT
    for colour, (name, course) in zip(COLOURS, values.items(), strict=False):
        points = " ".join(
            f"{_LEFT + at * across:.1f},{_TOP + _HEIGHT - value * up:.1f}"
            for at, value in enumerate(course)
        )
        yield f'<polyline fill="none" stroke="{colour}" stroke-width="2" points="{points}"/>'
        yield f'<rect x="{x}" y="28" width="12" height="12" fill="{colour}"/>'
        yield f'<text x="{x + 17}" y="38">{escape(name)}</text>'
        x += 35 + 7 * len(name)
