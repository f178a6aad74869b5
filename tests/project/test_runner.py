"""Tests for the exit status, output and argument handling of `python3 -m tests`."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.project import runner
from tests.project.runner import FAILED_CHECKS, ROOT, Check


def test_failed_check_is_reported_with_its_output(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    checks = (
        Check("green", (sys.executable, "-c", "print('not shown')")),
        Check("red", (sys.executable, "-c", "print('the reason'); raise SystemExit(3)")),
    )
    monkeypatch.setattr(runner, "CHECKS", checks)
    assert runner.run_checks() == ["red"]
    shown = capsys.readouterr().out
    assert "the reason" in shown
    assert "not shown" not in shown


@pytest.mark.parametrize(("failed", "code"), [("", 0), ("mypy --strict", 1)])
def test_failed_check_fails_a_passing_run(failed: str, code: int) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "tests/project/test_pins.py"],
        cwd=ROOT,
        env={**os.environ, FAILED_CHECKS: failed},
        capture_output=True,
        text=True,
    )
    lines = done.stdout.strip().splitlines()
    assert done.returncode == code
    assert " passed" in lines[-1]
    assert "failed" not in lines[-1]
    assert any("mypy --strict" in line for line in lines[:-1]) == bool(failed)


@pytest.mark.parametrize(
    ("given", "to_pytest", "checked"),
    [
        ([], ["-m", "not slow", "-n", "2", "--dist", "worksteal"], True),
        (["--fast", "tests/machine"], ["-m", "not slow", "tests/machine"], False),
        (["--slow", "-x"], ["-x"], True),
        (["-m", "slow"], ["-m", "slow"], True),
    ],
)
def test_other_arguments_go_to_pytest(
    monkeypatch: pytest.MonkeyPatch, given: list[str], to_pytest: list[str], checked: bool
) -> None:
    ran: list[list[str]] = []
    checks: list[str] = []
    named: list[str] = []
    monkeypatch.setenv(FAILED_CHECKS, "chaos run")

    def execve(_: str, command: list[str], environment: dict[str, str]) -> None:
        ran.append(command)
        named.append(environment[FAILED_CHECKS])

    monkeypatch.setattr(os, "execve", execve)
    monkeypatch.setattr(os, "chdir", lambda _: None)
    monkeypatch.setattr(os, "cpu_count", lambda: 4)
    monkeypatch.setattr(runner, "run_checks", lambda: checks.append("run") or ["ruff"])
    runner.main(given)
    assert ran == [[sys.executable, "-m", "pytest", *to_pytest]]
    assert bool(checks) == checked
    assert named == ["chaos run, ruff" if checked else "chaos run"]


def test_every_test_folder_is_a_package() -> None:
    """A test file outside of a package would shadow another of the same name."""
    for file in Path(ROOT / "tests").rglob("test_*.py"):
        assert (file.parent / "__init__.py").exists(), file.parent
