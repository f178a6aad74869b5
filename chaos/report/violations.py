"""HTML for violations and their history excerpts."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers import Verdict, Violation
from chaos.history import FOREVER, SECOND, Fault, History, Operation
from chaos.report.markup import escaped, tag
from chaos.report.spans import CATEGORIES, category_of
from chaos.report.tables import right, table
from chaos.report.text import brief, excerpt, time_of

SHOWN = 40
"""Number of violations shown with an excerpt; the rest show only their message."""
BAR = 220.0


def violations(history: History, verdict: Verdict) -> Iterator[str]:
    """Yield one card per violation."""
    number = 0
    for checker, found in verdict.violations.items():
        for violation in found:
            number += 1
            shown = excerpt_table(history, violation) if number <= SHOWN else ""
            head = tag("h3", escaped(violation.rule), tag("small", f"checker: {escaped(checker)}"))
            yield tag(
                "article", head, tag("p", escaped(violation.text)), shown, id=f"violation-{number}"
            )


def excerpt_table(history: History, violation: Violation) -> str:
    """Render a violation's excerpt, or "" if it has none."""
    items = excerpt(history, violation)
    if not items:
        return ""
    begin = time_of(items[0])
    end = max(_end(item) for item in items)
    rows = [_row(history, item, begin, max(end - begin, 1)) for item in items]
    heads = ("begin", "end", "actor", "event", "outcome", "when")
    return table(heads, rows, "piece")


def _end(item: Operation | Fault) -> int:
    if isinstance(item, Fault) or item.end == FOREVER:
        return time_of(item)
    return item.end


def _row(history: History, item: Operation | Fault, begin: int, length: int) -> list[str]:
    at = f"{(time_of(item) - history.begin) / SECOND:.6f}"
    first = (time_of(item) - begin) / length * BAR
    if isinstance(item, Fault):
        actor = ", ".join(item.nodes) or "–"
        name = " ".join(filter(None, (item.what, item.role)))
        colour = CATEGORIES[category_of(item.role or item.what)].colour
        mark = tag("rect", fill=colour, x=first, y=0.0, width=2.0, height=16.0)
        detail = f"{item.seconds:.3f} s {item.detail}" if item.seconds is not None else item.detail
        return [
            right(at),
            "",
            escaped(actor),
            tag("b", escaped(name)),
            escaped(detail),
            _svg(mark),
        ]
    ends = "…" if item.end == FOREVER else f"{(item.end - history.begin) / SECOND:.6f}"
    last = BAR if item.end == FOREVER else (item.end - begin) / length * BAR
    mark = tag("rect", class_=item.outcome, x=first, y=3.0, width=max(last - first, 2.0),
               height=10.0, rx=2)  # fmt: skip
    what = tag("b", escaped(item.kind)) + f" {escaped(brief(item.arguments))}"
    reason = item.why or item.slug or ""
    revision = f" revision {item.revision}" if item.revision is not None else ""
    outcome = tag("b", escaped(item.outcome), class_=item.outcome)
    outcome += escaped(f" {reason}{revision} {brief(item.answer)}".rstrip())
    actor = f"{item.id} at {item.node}"
    return [right(at), right(ends), escaped(actor), what, outcome, _svg(mark)]


def _svg(mark: str) -> str:
    box = f"0 0 {BAR + 2:g} 16"
    return tag("svg", mark, viewBox=box, width=BAR + 2, height=16, aria_hidden="true")
