"""The `mutate` command, with real simulations."""

import argparse
from math import inf
from pathlib import Path

import pytest

from chaos.mutation import command, record
from chaos.mutation.catalogue import MUTATIONS
from chaos.mutation.patching import patched
from chaos.mutation.record import Catch
from chaos.mutation.search import Attempt, Finding, control_attempts, play
from chaos.simulation.outcome import Failure
from chaos.simulation.runner.pool import run_each


def mutate(*arguments: str) -> int:
    """Run `mutate` and return its exit status."""
    parser = argparse.ArgumentParser()
    command.register(parser.add_subparsers(required=True))
    options = parser.parse_args(["mutate", *arguments])
    return int(options.go(options))


def test_catch_by_another_check_is_reported_and_recorded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Every seed catches this mutation, so the recorded seed stays only if it is tried first."""
    monkeypatch.setattr(record, "FILE", tmp_path / "record.toml")
    name, untouched = "batch-replies-swapped", Catch("x", 2)
    record.save({name: Catch("former check", 7), "vote-twice": untouched, "deleted": untouched})

    assert mutate("--only", name, "--jobs", "1", "--record") == 0

    assert "former check" in capsys.readouterr().out
    catches = record.load()
    assert catches == {name: Catch(catches[name].check, 7), "vote-twice": untouched}
    assert catches[name].check != "former check"


def test_uncaught_mutation_exits_with_1(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("chaos.mutation.search.verdict", lambda ended: None)
    assert mutate("--only", "two-holders", "--jobs", "1", "--seeds", "2") == 1


@pytest.mark.parametrize(
    ("moments", "until"), [((1.0, 3.0, 2.0), 3.0), ((0.0, 1.0), inf), ((1.0, 99.0), inf)]
)
def test_shared_control_run_covers_every_catch(moments: tuple[float, ...], until: float) -> None:
    findings = [Finding(MUTATIONS["two-holders"], None, 1) for _ in moments]
    for finding, at in zip(findings, moments, strict=True):
        finding.add(1, Failure("one holder", "", at))
    assert [attempt.until for attempt in control_attempts(findings)] == [until]


def play_on_faulty_code(attempt: Attempt) -> Failure | None:
    with patched(MUTATIONS[attempt.name].patch):
        return play(attempt)


def test_controls_fail_only_if_the_product_has_the_bug(monkeypatch: pytest.MonkeyPatch) -> None:
    arguments = "--controls", "--only", "batch-replies-swapped", "--jobs", "1"
    assert mutate(*arguments) == 0
    monkeypatch.setattr("chaos.mutation.search.play", play_on_faulty_code)
    assert mutate(*arguments) == 1


def test_control_run_that_exceeds_its_time_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("chaos.mutation.search.CPU_LIMIT", 0.001)
    assert mutate("--controls", "--only", "two-holders", "--jobs", "1") == 1


def test_control_run_finds_violations_up_to_its_deadline() -> None:
    def control(until: float) -> Failure | None:
        attempt = Attempt("session-lives-too-long", 1, control=True, until=until)
        ((_, broken),) = run_each(play_on_faulty_code, [attempt], jobs=1, cpu_limit=60)
        return broken

    broken = control(inf)
    assert control(broken.at) == broken
    assert control(0.0) is None


@pytest.mark.parametrize(
    "arguments",
    [
        "--only missing",
        "--seeds 0",
        "--jobs 0",
        "--only two-holders --write page.md",
        "--controls --record",
    ],
)
def test_usage_error_exits_with_64(arguments: str) -> None:
    assert mutate(*arguments.split()) == 64
