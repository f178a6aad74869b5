"""Tables, plots, pages and comparisons made from results."""

from __future__ import annotations

from pathlib import Path
from xml.etree import ElementTree

import pytest
from msgspec import structs

from bench.main import main
from bench.report.changes import changes
from bench.report.pages import fill
from bench.report.plots import plot
from bench.report.results import Sample, ratio, read, write
from bench.report.tables import grid, remarks
from tests.bench.samples import figure, results

PAGE = """# Figures
<!-- bench: machine -->
old
<!-- /bench -->
said by hand
<!-- bench: all -->
<!-- /bench -->
<!-- bench: stages, variants -->
<!-- /bench -->
"""


def test_results_round_trip(tmp_path: Path) -> None:
    found = results(figure("raftcoord", 100, 120, 110))
    write(found, tmp_path / "run.json")
    assert read(tmp_path / "run.json") == found
    (tmp_path / "other.json").write_text('{"format": 1}', encoding="ascii")
    with pytest.raises(ValueError, match="is not a result of"):
        read(tmp_path / "other.json")


def test_a_row_has_median_spread_and_how_many_times_better_we_are() -> None:
    shown = grid(
        results(figure("raftcoord", 300, 310, 290), figure("etcd", 100, 200, 100)), "locks"
    )
    ours, theirs = (dict(zip(shown.heads, row, strict=True)) for row in shown.rows)
    assert (ours["cycles/s"], ours["±"], ours["ratio"]) == ("300", "3%", "")
    assert (theirs["cycles/s"], theirs["ratio"]) == ("100~", "raftcoord 2.90 × as good")
    assert theirs["range"] == "1.55 to 3.00"


def test_less_is_better_where_seconds_are_measured() -> None:
    ours, theirs = (
        structs.replace(figure(system, seconds), unit="s", more_is_better=False)
        for system, seconds in (("raftcoord", 0.1), ("etcd", 0.4))
    )
    found = ratio(ours, theirs)
    assert found is not None
    assert found.median == pytest.approx(4)


def test_noise_and_errors_are_reported() -> None:
    found = results(figure("raftcoord", 100, 200))
    samples = found.figures[0].samples
    samples[:] = [structs.replace(sample, others=0.5) for sample in samples]
    found.skipped["etcd"] = "etcd is not installed"
    found.figures[0].samples.append(Sample(0, errors={"acquire: 503": 3}))
    said = dict(remarks(found))
    assert "50% of the processors went to other work" in said["loaded"]
    assert said["skipped"] == "etcd is not installed"
    assert {"noisy", "errors"} <= set(said)
    assert said[""] == "3 × raftcoord, locks, leader, 64: acquire: 503"


def test_plots_are_accessible() -> None:
    text = plot(results(figure("raftcoord", 300), figure("etcd", 100, case="<&>")), "locks")
    root = ElementTree.fromstring(text)
    name = "{http://www.w3.org/2000/svg}"
    assert root.get("role") == "img"
    assert root.findtext(f"{name}title") == "lock+unlock over HTTP"
    assert "<&>: etcd 100" in (root.findtext(f"{name}desc") or "")
    assert "(cycles/s, longer is better)" in text
    assert "prefers-color-scheme:dark" in text
    ours, theirs = (float(bar.get("width") or 0) for bar in root.findall(f"{name}rect")[2:])
    assert ours == pytest.approx(3 * theirs, rel=0.01)
    width = float((root.get("viewBox") or "").split()[2])
    assert all(float(word.get("x") or 0) < width for word in root.findall(f"{name}text"))


def test_a_page_is_filled_and_filled_again(tmp_path: Path) -> None:
    page = tmp_path / "speed.md"
    page.write_text(PAGE, encoding="utf-8")
    variant = figure("raftcoord", 5, case="otherwise", scenario="variants")
    found = results(figure("raftcoord", 300), figure("etcd", 100), variant)
    assert fill(page, found) == 3
    text = page.read_text(encoding="utf-8")
    assert "old" not in text
    assert "said by hand" in text
    assert "- machine: Abacus, 2 cores, 2.0 GiB" in text
    assert "- etcd: measured through its JSON gateway" in text
    assert "- load: one Python process: 33.3 µs for raftcoord, 100 µs for etcd" in text
    assert "![lock+unlock over HTTP](speed/locks.svg)" in text
    assert "| Raft | 200 | 0.00 |" in text
    assert text.count("| otherwise |") == 1  # in its own section, not also under `all`
    assert (tmp_path / "speed" / "locks.svg").exists()
    assert fill(page, found) == 3
    assert page.read_text(encoding="utf-8") == text


def test_brief_report_has_cycles_and_failover(tmp_path: Path) -> None:
    places = [f"{where}, {n}" for where in ("leader", "follower") for n in (1, 16, 64)]
    ours = [figure("raftcoord", 300, 330, 310, case=place) for place in places]
    theirs = [figure("etcd", 100, 110, 100, case=place) for place in places]
    killed = figure("raftcoord", 0.03, 0.05, 0.04, case="killed (SIGKILL)", scenario="failover")
    page = tmp_path / "README.md"
    page.write_text("<!-- bench: brief -->\n<!-- /bench -->\n", encoding="ascii")
    assert fill(page, results(*ours, *theirs, killed)) == 1
    text = page.read_text(encoding="utf-8")
    row = "| 310 | 2.00 ms | 9.00 ms | 100 | 2.00 ms | 9.00 ms | 3.00 × |"
    assert text.count(row) == 6
    assert "| 1 connection to the leader " + row in text
    assert "medians of 3 interleaved\nrepetitions" in text
    assert "3 kills;\nraftcoord: median 0.040 s, at most 0.050 s." in text


def test_brief_report_begins_with_production_requests(tmp_path: Path) -> None:
    places = [f"{where}, {n}" for where in ("leader", "follower") for n in (1, 16, 64)]
    plain = [figure("raftcoord", 300, case=place) for place in places]
    ours = figure("raftcoord", 200, 260, 250, scenario="production")
    theirs = figure("etcd", 100, 100, 100, scenario="production")
    page = tmp_path / "README.md"
    page.write_text("<!-- bench: brief -->\n<!-- /bench -->\n", encoding="ascii")
    fill(page, results(*plain, ours, theirs))
    text = page.read_text(encoding="utf-8")
    _, first, *others = (line for line in text.splitlines() if line.startswith("| "))
    assert first.startswith("| production | 64 connections to the leader | 250 |")
    assert first.endswith("| 2.50 × | 2.00 to 2.60 |")
    assert [row.split(" | ")[0] for row in others] == ["| plain"] * 6
    assert "beside etcd 3 through its JSON gateway" in text


def test_sections_limits_what_is_filled(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    run, page = tmp_path / "run.json", tmp_path / "page.md"
    write(results(figure("raftcoord", 300)), run)
    page.write_text(PAGE.replace("all", "locks"), encoding="utf-8")
    assert main(["--report", str(page), "--sections", "locks", str(run)]) == 0
    text = page.read_text(encoding="utf-8")
    assert "| leader, 64 | raftcoord | 300 |" in text
    assert "<!-- bench: machine -->\nold\n" in text
    assert main(["--report", str(page), "--sections", "locks,lokcs", str(run)]) == 1
    assert "has no section 'lokcs'" in capsys.readouterr().err


def test_a_page_that_cannot_be_filled_stays_as_it_was(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run, page = tmp_path / "run.json", tmp_path / "page.md"
    write(results(figure("raftcoord", 300)), run)
    for text, why in (("no place", "has no place"), (PAGE.replace("all", "reads"), "'reads'")):
        page.write_text(text, encoding="utf-8")
        assert main(["--report", str(page), str(run)]) == 1
        assert why in capsys.readouterr().err
        assert page.read_text(encoding="utf-8") == text


def test_only_changes_beyond_the_spread_count(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    old = results(figure("raftcoord", 100, 120, 110), figure("etcd", 100, 120, 110))
    new = results(figure("raftcoord", 60, 50, 55, cpu=900), figure("etcd", 119, 140, 130))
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
    assert "110 → 55.0 cycles/s, -50%" in said
    assert "500 → 900 CPU µs, +80%" in said
    assert "2 of 4 figures changed within their spread" in said
