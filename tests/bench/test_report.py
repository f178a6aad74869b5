"""Published figures: medians, ratios, noise, errors and changes between runs."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from bench.main import MANUAL, main
from bench.parts import PARTS
from bench.report import manual
from bench.report.changes import changes
from bench.report.results import OURS, Figure, Part, PartTable, Results, Sample, write
from bench.report.tables import UNCLEAR, compare, grid, number, remarks
from bench.scenarios import ALL, Selected
from cluster.environment import ROOT
from tests.bench.samples import figure, results


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (0, "0"),
        (0.0000123, "0.000012"),
        (0.0339, "0.034"),
        (0.996, "1.0"),
        (1.16, "1.2"),
        (9.96, "10"),
        (467, "470"),
        (4_012, "4,000"),
        (451_775, "450,000"),
    ],
)
def test_figures_have_two_significant_digits(value: float, shown: str) -> None:
    assert number(value) == shown


def test_rounding_of_the_medians_does_not_change_their_ratio() -> None:
    assert compare(figure(OURS, 1_051), figure("etcd", 1_049)).ratio == "1.0"


def test_a_row_shows_median_spread_rounds_and_ratio() -> None:
    shown = grid(results(figure(OURS, 300, 310, 290), figure("etcd", 100, 200, 100)), "locks")
    ours, theirs = (dict(zip(shown.heads, row, strict=True)) for row in shown.rows)
    assert (ours["cycles/s"], ours["±"], ours["rounds"], ours["ratio"]) == ("300", "3%", "3", "")
    assert (theirs["cycles/s"], theirs["ratio"]) == ("100~", "3.0")
    assert theirs["range"] == "1.6 to 3.0"


def test_the_lower_median_gets_a_ratio_below_one() -> None:
    # The medians are 3,858 and 3,973; the median of the pairs' ratios is 1.17.
    ours, theirs = figure(OURS, 4_000, 3_716), figure("redis", 2_400, 5_546)
    assert compare(ours, theirs) == ("0.97", "0.67 to 1.7", UNCLEAR)


@given(st.lists(st.tuples(st.floats(0.001, 1e6), st.floats(0.001, 1e6)), min_size=2, max_size=8))
def test_medians_ratio_range_and_verdict_always_agree(rounds: list[tuple[float, float]]) -> None:
    ours, theirs = (figure("any", *values) for values in zip(*rounds, strict=True))
    found = compare(ours, theirs)
    texts = (found.ratio, *found.range.split(" to "))
    ratio, low, high = (float(text.replace(",", "")) for text in texts)
    assert found.ratio == number(ours.value / theirs.value)
    assert low <= ratio <= high
    assert found.verdict == ("better" if low > 1 else "worse" if high < 1 else UNCLEAR)


def test_one_round_shows_no_clear_difference() -> None:
    assert compare(figure(OURS, 900), figure("etcd", 100)) == ("9.0", "", UNCLEAR)


def test_less_is_better_where_seconds_are_measured() -> None:
    ours, theirs = (
        structs.replace(figure(system, seconds, seconds), unit="s", more_is_better=False)
        for system, seconds in ((OURS, 0.1), ("etcd", 0.4))
    )
    assert compare(ours, theirs) == ("0.25", "0.25 to 0.25", "better")


def test_pairs_stay_in_their_rounds_if_one_side_misses_a_round() -> None:
    ours, theirs = figure(OURS, 200, 400, 800), figure("etcd")
    theirs.samples.extend([Sample(100, round=0), Sample(400, round=2)])
    assert compare(ours, theirs) == ("1.6", "1.6 to 2.0", "better")


def test_noise_and_errors_are_reported() -> None:
    found = results(figure("raftcoord", 100, 200))
    samples = found.figures[0].samples
    samples[:] = [structs.replace(sample, others=0.5) for sample in samples]
    found.skipped["etcd"] = "etcd is not installed"
    found.figures[0].samples.append(Sample(0, errors={"acquire: 503": 3}))
    said = dict(remarks(found))
    assert "50%" in said["loaded"]
    assert said["skipped"] == "etcd is not installed"
    assert "noisy" in said
    assert said["errors"] == "raftcoord, locks, leader, 64"
    assert "!" not in str(grid(found, "locks"))
    assert all(part in said[""] for part in ("3 ×", "leader, 64", "acquire: 503"))


def manual_run() -> Results:
    """Return three rounds of the cases that `--manual` measures. Redis wins one round."""
    values = {OURS: (300, 330, 310), "redis": (100, 400, 200)}
    figures = []
    for name, labels in manual.cases().items():
        if scenario := ALL.get(name):
            for case in Selected(scenario, labels).cases(MANUAL):
                for system in case.measures:
                    samples = [
                        structs.replace(one, handovers=one.value, longest_wait=one.value)
                        for one in figure(system, *values.get(system, (100, 110, 100))).samples
                    ]
                    kind = (scenario.unit, scenario.more_is_better)
                    figures.append(Figure(name, case.label, system, *kind, samples))
    run = results(*figures)
    headline = figure(OURS, 880, 900, 860), figure("DBOS", 350, 360, 340)
    for name in PARTS:
        run.parts[name] = Part([PartTable(name, [name], [["new"]], words=1)], {}, headline)
    return run


def report(page: Path, run: Results) -> str:
    """Fill the page, and return its text."""
    write(run, page.with_suffix(".json"))
    assert main(["--report", str(page), str(page.with_suffix(".json"))]) == 0
    return page.read_text(encoding="utf-8")


def test_a_manual_run_fills_the_performance_page(tmp_path: Path) -> None:
    page = Path(shutil.copy(ROOT / "docs" / "internals/performance.md", tmp_path))
    emptied = re.sub(r"(<!-- bench: .*\n)(?s:.*?)(?=<!-- /b)", r"\1old\n", page.read_text())
    page.write_text(emptied)
    text = report(page, manual_run())
    assert "\nold\n" not in text
    assert text.count("| new |") == len(PARTS)
    assert manual.MISSING not in text
    assert "3 rounds" in text
    tables = [table for name, table in manual.TABLES.items() if f"bench: {name} " in text]
    beside = [table.other for table in tables for _ in table.rows]
    unclear = text.count(f"| 310 | 200~ | 1.6 | 0.82 to 3.0: {UNCLEAR} |")
    assert unclear == beside.count("redis")
    assert text.count("| 310 | 100 | 3.1 | 3.0 to 3.1 |") == len(beside) - unclear


def first_row(run: Results, table: str) -> dict[str, str]:
    shown = manual.grid(run, manual.TABLES[table])
    return dict(zip(shown.heads, shown.rows[0], strict=True))


@pytest.mark.parametrize("table", manual.TABLES)
def test_a_manual_run_has_every_row(table: str) -> None:
    rows = manual.grid(manual_run(), manual.TABLES[table]).rows
    assert [row for row in rows if manual.MISSING in row] == []


def test_the_table_of_keys_shows_processor_time() -> None:
    ours, theirs = (
        figure(system, 9, 9, 9, scenario="keys", case="put, leader, native : gRPC", cpu=cpu)
        for system, cpu in ((OURS, 200), ("etcd", 600))
    )
    row = first_row(results(ours, theirs), "etcd_keys")
    assert (row["raftcoord CPU µs"], row["etcd CPU µs"]) == ("200", "600")


def test_a_contended_lock_is_compared_by_handovers_and_the_longest_wait() -> None:
    ours, theirs = (
        figure(system, 500, scenario="contended", case="Python clients")
        for system in (OURS, "redis")
    )
    assert first_row(results(ours, theirs), "redis_handovers")[OURS] == manual.MISSING
    ours.samples[:] = [Sample(200, handovers=200, longest_wait=wait) for wait in (300, 300, 400)]
    theirs.samples[:] = [Sample(500, handovers=100, longest_wait=900)] * 3
    row = first_row(results(ours, theirs), "redis_handovers")
    assert (row[OURS], row["redis"], row["ratio"]) == ("200", "100", "2.0")
    assert (row["raftcoord longest wait ms"], row["redis longest wait ms"]) == ("400", "900")


def test_the_readme_shows_rates_both_failovers_and_the_rounds(tmp_path: Path) -> None:
    page = tmp_path / "README.md"
    page.write_text("kept\n<!-- bench: brief -->\nold\n<!-- /bench -->\n", encoding="ascii")
    run = manual_run()
    text = report(page, run)
    assert text.count("| 310 | etcd: 100 | 3.1 |") == 2
    assert "| 880 | DBOS: 350 | 2.5 |" in text
    assert f"one Python thread | 310 | Redis: 200 | 1.6 ({UNCLEAR}) |" in text
    assert text.count("310 s") == text.count("100 s") == 2
    assert "3 rounds" in text
    assert text.startswith("kept\n")
    assert "\nold\n" not in text

    run.parts.clear()
    run.figures = [one for one in run.figures if one.scenario != "keys"]
    for one in run.figures:
        if (one.scenario, one.system) == ("production", "etcd"):
            one.samples[:] = [Sample(400), Sample(200)]
    text = report(page, run)
    assert (text.count(manual.MISSING), text.count(UNCLEAR)) == (2, 2)
    assert "2–3 rounds" in text


def test_the_chinese_page_gets_the_figures_of_the_readme(tmp_path: Path) -> None:
    figures = []
    for section in "brief", "brief_zh":
        page = tmp_path / f"{section}.md"
        page.write_text(f"<!-- bench: {section} -->\n<!-- /bench -->\n", encoding="ascii")
        figures.append(re.findall(r"\d[\d.]*", report(page, manual_run())))
    assert figures[0] == figures[1] != []


def test_only_changes_beyond_the_spread_count(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    old = results(figure("raftcoord", 100, 120, 110), figure("etcd", 100, 120, 110))
    new = results(figure("raftcoord", 60, 50, cpu=900), figure("etcd", 119, 140, 130))
    found = [(one.system, one.beyond, one.better) for one in changes(old, new)]
    assert found == [
        ("raftcoord", True, False),
        ("raftcoord", True, False),
        ("etcd", False, True),
        ("etcd", False, True),
    ]
    write(old, tmp_path / "old.json")
    write(new, tmp_path / "new.json")
    assert main(["--compare", str(tmp_path / "old.json"), str(tmp_path / "new.json")]) == 0
    said = capsys.readouterr().out
    assert "110 → 55 cycles/s, -50%" in said
    assert "500 → 900 CPU µs, +80%" in said
    assert "2 of 4" in said
