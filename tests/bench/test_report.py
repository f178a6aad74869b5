"""Published figures: medians, ratios, noise, errors and changes between runs."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec import structs

from bench.main import main
from bench.report.changes import changes
from bench.report.results import Sample, ratio, write
from bench.report.tables import grid, remarks
from tests.bench.samples import figure, results


def test_a_row_shows_median_spread_and_ratio() -> None:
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
    assert "50%" in said["loaded"]
    assert said["skipped"] == "etcd is not installed"
    assert {"noisy", "errors"} <= set(said)
    assert all(part in said[""] for part in ("3 ×", "leader, 64", "acquire: 503"))


def test_the_readme_shows_medians_and_their_ratio(tmp_path: Path) -> None:
    places = [f"{where}, {n}" for where in ("leader", "follower") for n in (1, 16, 64)]
    figures = [
        *(figure("raftcoord", 300, 330, 310, case=place) for place in places),
        *(figure("etcd", 100, 110, 100, case=place) for place in places),
        figure("raftcoord", 200, 260, 250, scenario="production"),
        figure("etcd", 100, 100, 100, scenario="production"),
        figure("raftcoord", 0.03, 0.05, 0.04, case="killed (SIGKILL)", scenario="failover"),
    ]
    run, page = tmp_path / "run.json", tmp_path / "README.md"
    write(results(*figures), run)
    page.write_text("kept\n<!-- bench: brief -->\nold\n<!-- /bench -->\n", encoding="ascii")
    assert main(["--report", str(page), str(run)]) == 0
    text = page.read_text(encoding="utf-8")
    _, production, *others = (line for line in text.splitlines() if line.startswith("| "))
    assert all(cell in production for cell in ("| 250 |", "| 2.50 × |", "| 2.00 to 2.60 |"))
    assert len(others) == len(places)
    assert all(cell in row for row in others for cell in ("| 310 |", "| 100 |", "| 3.00 × |"))
    assert all(seconds in text for seconds in ("median 0.040 s", "most 0.050 s"))
    assert text.startswith("kept\n")
    assert "\nold\n" not in text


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
    assert "2 of 4" in said
