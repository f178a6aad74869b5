"""The report of a run as a self-contained HTML page."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from chaos.checkers import Verdict
from chaos.checkers.recovery import Window, windows
from chaos.history import SECOND, History, Outcome
from chaos.report.markup import document, escaped, number, resource, seconds, tag
from chaos.report.series import Series, measure
from chaos.report.tables import counts_table, parameter_list, table, windows_table
from chaos.report.violations import violations
from chaos.report.windows import Summary, summaries


def write(file: Path, history: History, verdict: Verdict, parameters: Mapping[str, object]) -> None:
    """Write the page, listing the run's `parameters`. Raises OSError."""
    file.write_text(page(history, verdict, parameters), encoding="utf-8")


def page(history: History, verdict: Verdict, parameters: Mapping[str, object]) -> str:
    """Render the page."""
    from chaos.report import charts  # only the commands that write a page install Plotly

    series = measure(history)
    done = windows(history)
    by_kind = summaries(done)
    cards = list(violations(history, verdict))
    sections = [
        _head(history, verdict, series, done),
        _tiles(series, len(done), by_kind),
        _section("Violations", *cards, class_="bad") if cards else "",
        _section("Undecided", *_undecided(verdict)) if verdict.undecided else "",
        _section("Timeline", _timeline(charts.timeline(history, series), series)),
        _recovery_times(charts.recovery_times(by_kind), by_kind) if by_kind else "",
        _section("Operations", counts_table(verdict.counts)),
        _section("Run parameters", parameter_list({**parameters, **_run(history, parameters)})),
    ]
    title = f"{verdict.summary.capitalize()}: a run of {seconds(series.seconds)}"
    return document(title, tag("main", *sections), resource("page.css"), charts.script())


def _section(title: str, *parts: str, class_: str | None = None) -> str:
    return tag("section", tag("h2", title), *parts, class_=class_)


def _head(history: History, verdict: Verdict, series: Series, done: list[Window]) -> str:
    class_ = "good" if verdict.good and not verdict.undecided else "bad"
    checkers = [
        _checker_badge(name, len(broken), verdict) for name, broken in verdict.violations.items()
    ]
    kinds = len({window.kind for window in done})
    nodes = f"{len(history.nodes)} nodes, " if history.nodes else ""
    sentence = (
        f"{nodes}{number(len(history.operations))} operations and {number(len(done))} faults"
        f" of {kinds} kinds in {seconds(series.seconds)}, checked by"
    )
    return tag(
        "header",
        tag("h1", escaped(verdict.summary.capitalize()), class_=class_),
        tag("p", escaped(sentence)),
        tag("ul", *checkers, class_="judges"),
    )


def _checker_badge(name: str, broken: int, verdict: Verdict) -> str:
    count = broken or len(verdict.undecided.get(name, ()))
    class_ = "bad" if broken else "open" if count else "good"
    return tag("li", escaped(name), tag("b", str(count)) if count else "", class_=class_)


def _undecided(verdict: Verdict) -> list[str]:
    words = "The search reached its limit, so the validity of these objects is unknown."
    rows = [
        (tag("th", escaped(name), scope="row"), escaped(reason.of), escaped(reason.text))
        for name, found in verdict.undecided.items()
        for reason in found
    ]
    return [tag("p", words, class_="note"), table(("checker", "object", "reason"), rows)]


def _tiles(series: Series, faults: int, by_kind: list[Summary]) -> str:
    total: dict[Outcome, int] = {name: sum(row) for name, row in series.counts.items()}
    longest = max((item.longest or 0 for item in by_kind), default=0.0)
    rate = total["ok"] / series.seconds
    accepted = [value for value in series.median if value is not None]
    middle = sorted(accepted)[len(accepted) // 2] if accepted else None
    tiles = [
        ("accepted", number(total["ok"]), f"{rate:,.0f} per second"),
        ("refused", number(total["refused"]), "not executed"),
        ("unknown", number(total["unknown"]), f"and {number(total['never-sent'])} never sent"),
        ("faults", number(faults), f"of {len(by_kind)} kinds"),
        ("latency", "–" if middle is None else seconds(middle), "median of the medians"),
        ("longest wait", seconds(longest) if longest else "–", "for a write after a fault"),
    ]
    return tag("div", *(_tile(*tile) for tile in tiles), class_="tiles")


def _tile(name: str, value: str, below: str) -> str:
    return tag("div", tag("span", name), tag("b", escaped(value)), tag("small", escaped(below)))


def _timeline(chart: str, series: Series) -> str:
    width = seconds(series.width / SECOND)
    caption = f"One step is {width}. Drag over the chart to zoom in; double-click to reset."
    return tag("figure", chart, tag("figcaption", caption))


def _recovery_times(chart: str, by_kind: list[Summary]) -> str:
    note = (
        "Time from the start of each fault until a write sent after it was accepted. The longest"
        " gap is the time without any accepted write during or just after the fault."
    )
    parts = (tag("p", note, class_="note"), windows_table(by_kind), tag("figure", chart))
    return _section("Recovery times", *parts)


def _run(history: History, parameters: Mapping[str, object]) -> dict[str, object]:
    """Return the history's run parameters that are not in `parameters`."""
    return {key: value for key, value in history.run.items() if key not in parameters}
