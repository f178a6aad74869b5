"""Complete runs against a fake cluster: processes, kills, the report and the cleanup."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from bench import folders, parts
from bench.errors import BenchError
from bench.folders import data_folder
from bench.machine_info import in_memory
from bench.main import main
from bench.report.results import OURS, Part, PartTable, Results, Sample, read
from bench.scenarios import ALL, Case, Plan, Scenario
from bench.systems import KINDS
from tests.bench.fake_cluster import FakeCluster, alive


@pytest.fixture(autouse=True)
def _any_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Allow a temporary folder that is in memory."""
    monkeypatch.setattr(folders, "in_memory", lambda kind: kind == "refused")


@pytest.fixture
def fake_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(KINDS, "raftcoord", FakeCluster)


@pytest.mark.usefixtures("fake_nodes")
def test_a_run_measures_kills_reports_and_leaves_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data = tmp_path / "data"
    length = ["--seconds", "0.4", "--repeat", "1", "--kills", "1"]
    code = main(["--against", OURS, "--only", "locks,failover", *length, "--data", str(data)])
    shown = capsys.readouterr().out
    assert code == 0, shown
    found = read(data / "last.json")
    loads = [figure for figure in found.figures if figure.scenario == "locks"]
    places = [f"{where}, {n}" for where in ("leader", "follower") for n in (1, 16, 64, 256)]
    assert [figure.case for figure in loads] == places
    for figure in loads:
        assert len(figure.samples) == 1
        assert all(one.value > 0 < one.p50 <= one.p99 <= one.longest for one in figure.samples)
    killed, silent = (figure for figure in found.figures if figure.scenario == "failover")
    assert len(killed.samples) == len(silent.samples) == 1
    assert 0 < killed.value < 10
    assert found.errors == {}
    assert found.floor.in_place > 0
    assert found.surroundings["cores"] > 0
    for word in ("machine ", "disk ", "follower, 64", "killed (SIGKILL)", "p99 ms"):
        assert word in shown
    assert sorted(file.name for file in (data / "plots").iterdir()) == ["failover.svg", "locks.svg"]
    assert list(data.glob("run-*")) == []
    pids = (data / "pids").read_text(encoding="ascii").split()
    assert not any(alive(int(pid)) for pid in pids)


def test_data_in_memory_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(folders, "file_system", lambda folder: "refused")
    assert in_memory("tmpfs")
    with pytest.raises(BenchError, match="held in memory"):
        with data_folder(tmp_path):
            pytest.fail("it was accepted")


class Failing(Scenario):
    """A scenario without load, whose samples are the given values or raise the given errors."""

    name, title, unit = "locks", "failures", "failures"

    def __init__(self, *outcomes: float | BaseException, repeats: bool = True) -> None:
        self._outcomes = iter(outcomes)
        self.repeats = repeats

    def cases(self, plan: Plan) -> Iterator[Case]:
        yield Case("one", libraries={OURS: self._take}, times=plan.repeat)

    def _take(self) -> Sample:
        outcome = next(self._outcomes)
        if isinstance(outcome, BaseException):
            raise outcome
        return Sample(outcome)


@pytest.mark.usefixtures("fake_nodes")
@pytest.mark.parametrize("repeats", [True, False])
def test_a_run_continues_after_a_failure_and_gives_up_the_case_after_two(
    repeats: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gone = BenchError("the node is gone")
    monkeypatch.setitem(ALL, "locks", Failing(1, gone, 3, gone, 5, repeats=repeats))
    assert main(["--against", OURS, "--only", "locks", "--data", str(tmp_path)]) == 1
    found = read(tmp_path / "last.json")
    assert [(one.round, one.value) for one in found.figures[0].samples] == [(0, 1), (2, 3)]
    assert found.errors == {"raftcoord, locks, one: the node is gone": 1}


@pytest.mark.usefixtures("fake_nodes")
def test_an_interrupted_run_saves_its_figures(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(ALL, "locks", Failing(1, 2, KeyboardInterrupt()))
    only = ["--only", "variants"]  # an alias of `locks`
    assert main(["--against", OURS, *only, "--data", str(tmp_path)]) == 130
    found = read(tmp_path / "last.json")
    assert found.figures[0].values == [1, 2]
    assert found.skipped


def test_a_manual_run_does_not_start_without_a_system(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(KINDS["etcd"], "installed", lambda: False)
    assert main(["--manual", "--against", "etcd", "--data", str(tmp_path)]) == 1
    assert "apt-get install etcd-server" in capsys.readouterr().err


def replace_parts(monkeypatch: pytest.MonkeyPatch, run: Callable[..., Part]) -> None:
    monkeypatch.setattr(parts, "versions", lambda name: {name: f"{name} 1"})
    for name, benchmark in parts.PARTS.items():
        monkeypatch.setitem(parts.PARTS, name, benchmark._replace(run=run))


@pytest.mark.usefixtures("fake_nodes")
def test_a_run_is_saved_after_each_part_and_continues_after_a_failed_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    saved: list[Results] = []

    def run(*_: object) -> Part:
        saved.append(read(tmp_path / "last.json"))
        if len(saved) == 2:
            raise BenchError("the database is gone")
        return Part([PartTable("title", ["head"], [["new"]], 1)], {"all is well": len(saved) < 3})

    replace_parts(monkeypatch, run)
    monkeypatch.setitem(ALL, "locks", Failing(1))
    page = tmp_path / "page.md"
    page.write_text("".join(f"<!-- bench: {it} -->\nold\n<!-- /bench -->\n" for it in parts.PARTS))
    only = ["--only", "locks,workers,transfers,pollers", "--repeat", "1", "--report", str(page)]
    assert main(["--against", OURS, *only, "--data", str(tmp_path)]) == 1
    assert [list(each.parts) for each in saved] == [[], ["workers"], ["workers"]]
    assert all(each.figures and "rest" in each.skipped for each in saved)
    found = read(tmp_path / "last.json")
    assert found.skipped == {}
    assert list(found.errors) == [
        "transfers: the database is gone",
        "pollers: failed to confirm that all is well",
    ]
    assert [page.read_text().count(text) for text in ("new", "not measured", "old")] == [2, 1, 1]


@pytest.mark.usefixtures("fake_nodes")
def test_a_manual_run_includes_every_part(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    replace_parts(monkeypatch, lambda scope, *_: Part([], {scope: True}))
    monkeypatch.setattr("bench.main.measure", lambda *_: None)
    assert main(["--manual", "--against", OURS, "--data", str(tmp_path)]) == 0
    found = read(tmp_path / "last.json")
    assert found.parts == dict.fromkeys(parts.PARTS, Part([], {"manual": True}))


@pytest.mark.usefixtures("fake_nodes")
def test_a_manual_run_does_not_start_without_a_package(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(parts, "find_spec", lambda _: None)
    assert main(["--manual", "--against", OURS, "--data", str(tmp_path)]) == 1
    assert "workers needs dbos" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []
