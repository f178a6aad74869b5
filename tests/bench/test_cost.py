"""Bytecodes and SQL round trips repeat exactly, and the check names what grew."""

from pathlib import Path

import pytest

from bench import smoke
from bench.cost import record, round_trips
from bench.cost.tracer import counting
from bench.main import main
from bench.workers import postgres
from tests import debian


def test_counts_repeat_and_do_not_depend_on_earlier_cases() -> None:
    functions = record.count("production/1")["production/1"]
    assert record.count("read/1", "production/1")["production/1"] == functions
    for package in ("server", "consensus", "machine"):
        assert any(functions[name] for name in functions if f"raftcoord.{package}." in name)
    assert not [name for name in functions if name.startswith(("bench", "chaos", "email"))]


@pytest.mark.slow
def test_round_trips_equal_the_recorded_ones() -> None:
    debian.program(postgres.programs, "PostgreSQL", "postgresql")
    counts = round_trips.count()
    assert counts == record.read(record.RECORDED).round_trips, "run bench --record-cost"
    assert counts["poller's round"] == 5  # as in tests/contrib/sql/test_round_trips.py


def work() -> int:
    return 1


def test_doubled_work_doubles_the_count() -> None:
    with counting() as once:
        work()
    with counting() as twice:
        work()
        work()
    assert twice[f"{__name__}:work"] == 2 * once[f"{__name__}:work"] > 0


@pytest.fixture
def recorded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(record, "count", lambda: {"lock/1": {"m:same": 900, "m:grown": 100}})
    monkeypatch.setattr(postgres, "programs", lambda: tmp_path)
    monkeypatch.setattr(round_trips, "count", lambda: {"transfer": 18})
    file = tmp_path / "cost.json"
    assert main(["--record-cost", str(file)]) == 0
    monkeypatch.setattr(smoke, "RECORDED", file)
    monkeypatch.setattr(smoke, "stalls", lambda *_, **__: {"put": 0.0})
    monkeypatch.setattr(smoke.partitions, "measure", lambda *_: {})
    monkeypatch.setattr(smoke.workers, "measure", lambda *_, **__: [])
    return file


@pytest.mark.parametrize(("grown", "status"), [(50, 0), (107, 0), (109, 1)])
def test_growth_above_one_percent_fails_and_names_the_functions(
    grown: int,
    status: int,
    recorded: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    functions = {"m:same": 900, "m:grown": grown, "m:new": 2}
    monkeypatch.setattr(record, "count", lambda: {"lock/1": functions})
    assert main(["--cost", str(recorded)]) == status
    named = [word for word in capsys.readouterr().out.split() if word in functions]
    assert named == (["m:grown", "m:new"] if status else [])
    assert main(["--smoke"]) == status


def test_an_unrecorded_case_fails(recorded: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record, "count", lambda: {"put/1": {"m:same": 1}})
    assert main(["--cost", str(recorded)]) == 1


@pytest.mark.parametrize(
    ("counts", "status", "ending"),
    [
        ({"transfer": 17}, 0, "-1"),
        ({"transfer": 19}, 1, "+1  TOO MANY"),
        ({"round": 5}, 1, "NOT RECORDED"),
    ],
)
def test_one_more_round_trip_fails(
    counts: dict[str, int],
    status: int,
    ending: str,
    recorded: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(round_trips, "count", lambda: counts)
    assert main(["--cost", str(recorded)]) == status
    assert f"{ending}\n" in capsys.readouterr().out
    assert main(["--smoke"]) == status


def test_missing_postgres_is_reported_and_erases_no_round_trips(
    recorded: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(postgres, "programs", lambda: None)
    for option in "--cost", "--record-cost":
        assert main([option, str(recorded)]) == 0
        assert "NOT COUNTED, because PostgreSQL is not installed" in capsys.readouterr().out
    assert record.read(recorded).round_trips == {"transfer": 18}


def test_another_python_fails_the_count_and_smoke_checks_only_stalls(
    recorded: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(record, "PYTHON", "CPython 4.0")
    for options, status in ((["--cost", str(recorded)], 1), (["--smoke"], 0)):
        assert main(options) == status
        assert "but this is CPython 4.0" in capsys.readouterr().err
    monkeypatch.setattr(smoke, "stalls", lambda *_, **__: {"put": 3600.0})
    assert main(["--smoke"]) == 1
