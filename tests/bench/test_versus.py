"""Comparing the checkout with another revision."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from msgspec import structs

from bench import folders
from bench.errors import BenchError
from bench.main import main
from bench.report.results import OURS, read
from bench.versus import CASES, check_import, commit_of, comparison, extract
from cluster.environment import ROOT
from tests.bench.samples import figure, results
from tests.released import FIRST


@pytest.fixture
def commit() -> str:
    try:
        return commit_of(FIRST.commit)
    except BenchError as error:
        pytest.skip(str(error))


def test_extracted_folder_has_the_package_of_the_commit_and_the_present_bench(
    commit: str, tmp_path: Path
) -> None:
    source = extract(commit, tmp_path)
    code = "import raftcoord, bench.load.generator as g; print(raftcoord.__file__, g.__file__)"
    imported = subprocess.run(
        [sys.executable, "-c", code], cwd=source, capture_output=True, text=True, check=True
    ).stdout.split()
    assert [Path(file).resolve() for file in imported] == [
        source / "raftcoord" / "__init__.py",
        ROOT / "bench" / "load" / "generator.py",
    ]


def test_comparison_stops_if_python_would_import_other_code(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "raftcoord").mkdir()
    (tmp_path / "raftcoord" / "__init__.py").touch()
    check_import(tmp_path)
    monkeypatch.setenv("PYTHONSAFEPATH", "1")
    with pytest.raises(BenchError, match="unset PYTHONSAFEPATH"):
        check_import(tmp_path)


def test_ratios_divide_the_medians_and_less_processor_time_is_better() -> None:
    found = results(figure("abc1234", 100, 200, 400, cpu=900), figure(OURS, 200, 600, 600, cpu=300))
    rate, cost = comparison(found, "abc1234").rows
    assert rate[1:] == ["cycles/s", "200", "600", "3.0", "1.5 to 3.0", "better", "3 of 3"]
    assert cost[1:] == ["CPU µs", "900", "300", "0.33", "0.33 to 0.33", "better", "3 of 3"]


def test_pairs_during_other_work_are_left_out_if_there_are_quiet_ones() -> None:
    old, new = figure("abc1234", 100, 100, 100), figure(OURS, 900, 200, 300)
    new.samples[0] = structs.replace(new.samples[0], others=0.5)
    row, _ = comparison(results(old, new), "abc1234").rows
    assert row[2:] == ["100", "250", "2.5", "2.0 to 3.0", "better", "2 of 3"]
    old.samples[:] = [structs.replace(sample, others=0.5) for sample in old.samples]
    row, _ = comparison(results(old, new), "abc1234").rows
    assert row[2:] == ["100", "300", "3.0", "2.0 to 9.0", "better", "3 of 3"]


@pytest.mark.slow
def test_both_sides_are_measured_and_the_extracted_code_is_removed(
    commit: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(folders, "in_memory", lambda kind: False)
    monkeypatch.setitem(CASES, "locks", {"follower, 1"})
    monkeypatch.setitem(CASES, "clients", {"1"})
    only = ["--only", "locks,clients", "--seconds", "1", "--repeat", "1"]
    assert main(["--versus", commit, *only, "--data", str(tmp_path)]) == 0
    found = read(tmp_path / "versus.json")
    assert {figure.system for figure in found.figures} == {commit, OURS}
    assert all(figure.value > 0 and not figure.errors for figure in found.figures)
    assert "locks: follower, 1" in capsys.readouterr().out
    assert list(tmp_path.glob("run-*")) == []
