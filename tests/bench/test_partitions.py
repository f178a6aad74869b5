"""The benchmark of partitions computes shares correctly, and notices each wrong result."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench import parts
from bench.main import main
from bench.scenarios.partitions import cases, report
from bench.scenarios.partitions.cases import PARTITIONS, Value
from bench.scenarios.partitions.placement import POSITIONS, compare

GOOD = {
    (cases.EXCESS, PARTITIONS): 1.96,
    (cases.MOVED, PARTITIONS): 4.79,
    (cases.NEEDLESS, PARTITIONS): 0,
    (cases.LOOKUPS, PARTITIONS): 200,
    (cases.LOOKUPS, cases.UHASHRING): 100,
    (cases.BUDGET, PARTITIONS): 1.9,
    (cases.JOIN, PARTITIONS): 10,
    (cases.JOIN, cases.TUNED): 100,
    (cases.STALL, PARTITIONS): 100,
    (cases.ELECTIONS, PARTITIONS): 0,
}
"""Figures that just pass the checks."""
CHECKED = (cases.EXCESS, cases.MOVED, cases.NEEDLESS, cases.STALL, cases.ELECTIONS)


def test_shares_and_moves_follow_from_the_points() -> None:
    eighth = POSITIONS // 8
    before = [(1 * eighth, "a"), (3 * eighth, "b")]  # a's share wraps around
    after = [(1 * eighth, "a"), (2 * eighth, "a"), (3 * eighth, "b"), (5 * eighth, "new")]
    expected = {cases.EXCESS: 200, cases.MOVED: 37.5, cases.NEEDLESS: 12.5}
    assert compare(before, after, "new") == expected


@pytest.mark.parametrize("worse", [None, *cases.QUANTITIES])
def test_only_a_wrong_result_fails_the_run_and_the_page_gets_the_table(
    worse: str | None,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    values = dict(GOOD)
    if worse is not None:
        values[worse, PARTITIONS] += -0.1 if worse == cases.LOOKUPS else 0.1
    figures = report.collect(Value(*key, value) for key, value in values.items())
    monkeypatch.setattr(parts, "find_spec", lambda _: True)
    monkeypatch.setattr(report, "measure", lambda *_, **__: figures)
    page = tmp_path / "page.md"
    page.write_text("<!-- bench: partitions -->\n<!-- /bench -->\n", encoding="utf-8")
    status = main(["--partitions", "--report", str(page)])
    assert status == capsys.readouterr().out.count("FAILED") == (worse in CHECKED)
    written = page.read_text(encoding="utf-8")
    assert "| uhashring | 100 | 2.0 |" in written
    assert [each for each in cases.QUANTITIES if each in written] == [cases.EXCESS, cases.LOOKUPS]


def test_the_manual_needs_no_nodes_and_real_shares_pass(tmp_path: Path) -> None:
    figures = report.measure(cases.TINY, tmp_path, print, only_published=True)
    assert list(dict(report.checks(figures, cases.TINY)).values()) == [True, True]
    assert list(tmp_path.iterdir()) == []
