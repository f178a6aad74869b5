"""The report of a run, as text and as a page in a browser."""

from pathlib import Path

from chaos.checkers import Undecided, Verdict, Violation
from chaos.history import SECOND, Fault, History, Operation, Outcome
from chaos.report import page, report
from chaos.report.series import MOST, measure
from chaos.report.spans import CLIENTS, CLUSTER, LINKS, Level, levels, spans
from tests.console.browser import Window, browser

MARKUP = '</script><a href="//a">b</a>&'


def at(seconds: float) -> int:
    return round(seconds * SECOND)


def fault(seconds: float, what: str, role: str, *nodes: str) -> Fault:
    return Fault(at(seconds), what, 1, nodes, role)


def acquire(begin: float, end: float, outcome: Outcome = "ok", **more: float) -> Operation:
    arguments = {"name": MARKUP, "owner": "c1", "ttl": 1.0, **more}
    times = (at(begin), at(end))
    return Operation(
        f"c1-{begin}", "c1", "n1", "lock.acquire", arguments, *times, outcome, 200, None, 1, {}
    )


def history_of(*operations: Operation, faults: tuple[Fault, ...] = ()) -> History:
    return History(operations, faults, ("n1", "n2", "n3"), {"seed": 7})


FAULTS = (
    fault(1.0, "kill", "leader", "n1"),
    fault(1.4, "start", "", "n1"),
    fault(2.0, "recovered", "leader", "n1"),
    fault(3.0, "begin", "halves"),
    fault(3.5, "begin", "slow-links"),
    fault(4.0, "end", "halves"),
    fault(5.0, "end", "slow-links"),
    fault(6.0, "begin", "kill-client"),
    fault(6.1, "end", "kill-client"),
    fault(7.0, "begin", MARKUP),
)
HISTORY = history_of(acquire(0, 0.1), acquire(3.1, 3.4), acquire(7.1, 12), faults=FAULTS)
VERDICT = Verdict(
    {"locks": [Violation("two holders", f"of {MARKUP}", HISTORY.operations[:2])], "reads": []},
    HISTORY.counts(),
    [],
    {"reads": [Undecided("lock/1", "too many orders")]},
)


def test_page_loads_nothing_draws_its_charts_and_shows_markup_as_text(tmp_path: Path) -> None:
    file = tmp_path / "report.html"
    page.write(file, HISTORY, VERDICT, {"command": MARKUP})
    with browser() as chromium:
        window = Window(chromium)
        shown = window.page
        shown.set_default_timeout(120_000)  # Plotly takes seconds to load on an idle machine
        shown.goto(file.as_uri())
        shown.wait_for_selector("#recovery-times .point")
        assert shown.locator("#timeline .bars .point").count() == len(spans(HISTORY))
        for part in ("#timeline", "#recovery-times", "article", "table.windows", "dl"):
            assert MARKUP in shown.locator(part).text_content()
        assert shown.locator("h1").text_content() == VERDICT.summary
        assert "too many orders" in shown.locator("main").text_content()
        assert shown.locator("a[*|href], a[href]").count() == 0
    assert window.errors == []
    assert [request.url for request in window.requests] == [file.as_uri()]


def test_empty_history_has_a_page() -> None:
    assert "No violation" in page.page(history_of(), Verdict({}, {}, []), {})


def test_text_has_recovery_times_violations_and_undecided_objects() -> None:
    lines = list(report(HISTORY, VERDICT))
    assert ["halves", "1", "0.400"] in [line.split()[:3] for line in lines]
    for part in ("two holders", "c1-3.1", "too many orders"):
        assert any(part in line for line in lines)


def test_series_counts_operations_when_they_end_and_omits_waits_from_latency() -> None:
    waiting, unknown = acquire(0.0, 0.2, wait=2.0), acquire(0.2, 0.9, "unknown")
    series = measure(history_of(acquire(0.0, 0.1), waiting, acquire(0.1, 0.15), unknown))
    assert series.counts["ok"] == [3, 0, 0, 0]
    assert series.counts["unknown"] == [0, 0, 0, 1]
    assert series.rate("ok", 0) == 12.0
    assert (series.median[0], series.longest[0], series.median[1]) == (0.05, 0.1, None)
    assert measure(history_of(acquire(0, 7200))).size <= MOST


def test_faults_become_spans_that_share_their_lane_when_they_overlap() -> None:
    found = spans(HISTORY)
    placed = levels(found)
    assert [(span.lane, span.category, span.end, placed[span]) for span in found] == [
        ("n1", "kill", at(1.4), Level(0, 1)),
        ("n1", "start", at(2.0), Level(0, 1)),
        (LINKS, "link", at(4.0), Level(0, 2)),
        (LINKS, "link", at(5.0), Level(1, 2)),
        (CLIENTS, "kill", at(6.1), Level(0, 1)),
        (CLUSTER, "other", None, Level(0, 1)),
    ]
