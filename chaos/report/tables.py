"""The tables of the page."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

from chaos.history import OUTCOMES, Outcome
from chaos.report.markup import escaped, number, seconds, tag
from chaos.report.windows import Summary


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
    heads = ("fault", "count", "median", "longest", "longest gap", "unrecovered")
    return table(heads, (_window_row(item) for item in found), "windows")


def _window_row(item: Summary) -> list[str]:
    return [
        tag("th", escaped(item.kind), scope="row"),
        right(number(item.count)),
        right(_time(item.median)),
        right(_time(item.longest)),
        right(_time(item.gap)),
        right(number(item.without) if item.without else "–", "bad" if item.without else ""),
    ]


def _time(value: float | None) -> str:
    return "–" if value is None else seconds(value)


def right(text: str, class_: str = "") -> str:
    """Render a right-aligned cell."""
    return tag("td", text, class_=f"right {class_}".strip())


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
    cells = [right(number(outcomes[one]) if outcomes[one] else "–") for one in OUTCOMES]
    parts = [
        tag("i", class_=f"part {one}", style=f"width:{outcomes[one] / most * 100:.2f}%")
        for one in OUTCOMES
        if most and outcomes[one]
    ]
    bar = tag("div", *parts, class_="bar") if most else ""
    return [tag("th", name, scope="row"), *cells, right(number(outcomes.total())), bar]
