"""The `mutate` command, with real simulations."""

import argparse
from pathlib import Path

import pytest

from chaos.mutation import command, record
from chaos.mutation.record import Catch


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
    name, former_name, untouched = "batch-replies-swapped", "batch-answers-swapped", Catch("x", 2)
    record.save({name: Catch("former check", 7), "vote-twice": untouched, "deleted": untouched})

    assert mutate("--only", former_name, "--jobs", "1", "--record") == 0

    assert "former check" in capsys.readouterr().out
    catches = record.load()
    assert catches == {name: Catch(catches[name].check, 7), "vote-twice": untouched}
    assert catches[name].check != "former check"


def test_uncaught_mutation_exits_with_1(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("chaos.mutation.search.verdict", lambda ended: None)
    assert mutate("--only", "two-holders", "--jobs", "1", "--seeds", "2") == 1


@pytest.mark.parametrize(
    "arguments", ["--only missing", "--seeds 0", "--jobs 0", "--only two-holders --write page.md"]
)
def test_usage_error_exits_with_64(arguments: str) -> None:
    assert mutate(*arguments.split()) == 64
