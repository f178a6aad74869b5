"""The tables of the page."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping

from chaos.history import OUTCOMES, Outcome
from chaos.report.markup import escaped, number, seconds, tag
from chaos.report.spans import category_of
from chaos.report.windows import Summary

STRIP = (0.001, 100.0)
"""Range of the logarithmic strip chart of recovery times, in seconds."""
STRIP_WIDTH = 260.0


def table(heads: Iterable[str], rows: Iterable[Iterable[str]], class_: str = "") -> str:
    """Render a table. Cells are markup, wrapped unless they start with `<td` or `<th`."""
    head = tag("tr", *(tag("th", text, scope="col") for text in heads))
    body = [
        tag("tr", *(c if c.startswith(("<td", "<th")) else tag("td", c) for c in row))
        for row in rows
    ]
    whole = tag("table", tag("thead", head), tag("tbody", *body), class_=class_)
    return tag("div", whole, class_="wide")


def parameter_list(parameters: Mapping[str, object]) -> str:
    """Render the run's parameters, with `command` as code."""
    parts = []
    for key, value in parameters.items():
        shown = ", ".join(map(str, value)) if isinstance(value, (list, tuple)) else str(value)
        text = tag("code", escaped(shown)) if key == "command" else escaped(shown)
        parts += [tag("dt", escaped(key)), tag("dd", text)]
    return tag("dl", *parts)


def windows_table(found: list[Summary]) -> str:
    """Render the recovery times by kind of fault."""
    heads = (
        *("fault", "count", "median", "longest", "longest gap", "unrecovered"),
        _strip_scale(),
    )
    return table(heads, (_window_row(item) for item in found), "windows")


def _window_row(item: Summary) -> list[str]:
    mark = tag("i", class_=f"mark {category_of(item.kind)}")
    return [
        tag("th", mark, escaped(item.kind), scope="row"),
        _right(number(item.count)),
        _right(_time(item.median)),
        _right(_time(item.longest)),
        _right(_time(item.gap)),
        _right(number(item.without) if item.without else "–", "bad" if item.without else ""),
        _strip(item),
    ]


def _time(value: float | None) -> str:
    return "–" if value is None else seconds(value)


def _right(text: str, class_: str = "") -> str:
    return tag("td", text, class_=f"right {class_}".strip())


def _place(value: float) -> float:
    low, high = (math.log10(end) for end in STRIP)
    share = (math.log10(max(value, STRIP[0])) - low) / (high - low)
    return 6 + (STRIP_WIDTH - 12) * min(1.0, share)


def _strip(item: Summary) -> str:
    marks = [_decade(power) for power in range(-3, 3)]
    marks += [
        tag("circle", class_=f"dot {category_of(item.kind)}", cx=_place(value), cy=11, r=4)
        for value in item.times
    ]
    if item.median is not None:
        x = _place(item.median)
        marks.append(tag("line", class_="median", x1=x, x2=x, y1=2, y2=20))
    return _svg(marks, 22)


def _decade(power: int) -> str:
    x = _place(10.0**power)
    return tag("line", class_="grid", x1=x, x2=x, y1=0, y2=22)


def _decade_words(power: int) -> str:
    return f"{10**power} s" if power >= 0 else seconds(10.0**power)


def _strip_scale() -> str:
    ends = {-3: "start", 2: "end"}
    marks = [
        tag(
            "text",
            _decade_words(power),
            x=_place(10.0**power),
            y=12,
            text_anchor=ends.get(power, "middle"),
        )
        for power in range(-3, 3)
    ]
    return tag("span", "time to the next accepted write, each fault", class_="unseen") + _svg(
        marks, 16
    )


def _svg(marks: list[str], height: int) -> str:
    box = f"0 0 {STRIP_WIDTH:g} {height}"
    return tag(
        "svg", *marks, class_="strip", viewBox=box, width=STRIP_WIDTH, height=height,
        aria_hidden="true",
    )  # fmt: skip


def counts_table(counts: dict[str, Counter[Outcome]]) -> str:
    """Render the operation counts by kind and outcome."""
    whole: Counter[Outcome] = Counter()
    for outcomes in counts.values():
        whole += outcomes
    most = max((outcomes.total() for outcomes in counts.values()), default=1)
    rows = [_count_row(escaped(kind), outcomes, most) for kind, outcomes in counts.items()]
    rows.append(_count_row("all", whole, 0))
    return table(("operation", "accepted", *OUTCOMES[1:], "all", ""), rows, "counts")


def _count_row(name: str, outcomes: Counter[Outcome], most: int) -> list[str]:
    cells = [_right(number(outcomes[one]) if outcomes[one] else "–") for one in OUTCOMES]
    parts = [
        tag("i", class_=f"part {one}", style=f"width:{outcomes[one] / most * 100:.2f}%")
        for one in OUTCOMES
        if most and outcomes[one]
    ]
    bar = tag("div", *parts, class_="bar") if most else ""
    return [tag("th", name, scope="row"), *cells, _right(number(outcomes.total())), bar]
