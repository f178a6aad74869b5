"""The exit statuses of `chaos judge`."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from chaos import checkers, history, report
from chaos.checkers import Undecided
from chaos.exit_status import BUG, INTERRUPTED, UNKNOWN, UNREADABLE, VALID, VIOLATION
from chaos.history import FORMAT, Header, Invoke, Line, Result
from chaos.main import main

Operation = tuple[str, dict[str, Any], dict[str, Any]]
LOCK = {"name": "L", "owner": "o", "ttl": 5.0}
GRANT = {"token": 1, "expires_in": 5.0}
ACQUIRE = ("lock.acquire", LOCK, GRANT)
SECOND_HOLDER = ("lock.acquire", {**LOCK, "owner": "p"}, {**GRANT, "token": 2})
MALFORMED = {
    "a missing argument": ("lock.acquire", {"owner": "o", "ttl": 5.0}, GRANT),
    "an argument of another type": ("lock.check", {"name": "L", "token": []}, {"holds": True}),
    "not a number": ("lock.acquire", {**LOCK, "name": "M"}, {"token": 2, "expires_in": "soon"}),
    "not a list": ("rings.list", {"limit": 5}, {"rings": 3}),
}


def judge(folder: Path, *operations: Operation, options: tuple[str, ...] = ()) -> int:
    """Save a history of sequential, acknowledged operations, and return its exit status."""
    lines: list[Line] = []
    for number, (kind, arguments, answer) in enumerate(operations):
        at = number * 1_000_000_000
        lines.append(Invoke(at, f"c.{number}", "c", "n1", kind, arguments))
        lines.append(Result(at + 1000, f"c.{number}", "ok", 200, None, number + 1, answer))
    history.save(folder / "history", lines, Header(FORMAT, ("n1",)))
    return main(["judge", str(folder / "history"), *options])


@pytest.mark.parametrize(
    ("operations", "checker", "status"),
    [
        ([ACQUIRE], list, VALID),
        ([ACQUIRE, SECOND_HOLDER], list, VIOLATION),
        ([ACQUIRE], lambda: [Undecided("L", "too large")], UNKNOWN),
        ([ACQUIRE, SECOND_HOLDER], lambda: [Undecided("L", "too large")], VIOLATION),
        ([ACQUIRE], lambda: os.kill(os.getpid(), signal.SIGTERM), INTERRUPTED),
        ([ACQUIRE], lambda: next(iter([])), BUG),
    ],
    ids=["valid", "violation", "unknown", "a violation wins", "SIGTERM", "a checker crashes"],
)
def test_exit_status_gives_the_verdict(
    operations: list[Operation],
    checker: Callable[[], Any],
    status: int,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(checkers.CHECKERS, "additional", lambda history: checker())
    assert judge(tmp_path, *operations) == status


@pytest.mark.parametrize("name", MALFORMED)
def test_malformed_operation_is_reported_with_its_line(
    tmp_path: Path, name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert judge(tmp_path, ACQUIRE, MALFORMED[name]) == UNREADABLE
    assert f"{tmp_path / 'history'}, line 4:" in capsys.readouterr().err


def test_verdict_is_given_without_plotly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("chaos.judge_command.install", lambda *_: None)
    monkeypatch.delattr(report, "charts", raising=False)
    monkeypatch.delitem(sys.modules, "chaos.report.charts", raising=False)
    monkeypatch.setitem(sys.modules, "plotly", None)
    options = ("--report", str(tmp_path / "report.html"))
    assert judge(tmp_path, ACQUIRE, options=options) == VALID
    assert "plotly" in capsys.readouterr().err
