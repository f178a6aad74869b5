"""Tests of `chaos judge` on malformed operations and undecided histories."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from chaos import exit_status, history, main
from chaos.checkers.linear import search
from chaos.history import FORMAT, Header, Invoke, Line, Result

LOCK = {"name": "L", "owner": "o", "ttl": 5.0}
GRANT = {"token": 7, "expires_in": 5.0}
BEGIN = {"participants": ["a", "b"], "timeout": 9.0, "decide": "all"}


def saved(file: Path, *operations: tuple[str, dict[str, Any], dict[str, Any]]) -> Path:
    """Save a history of sequential, acknowledged operations."""
    lines: list[Line] = []
    for number, (kind, arguments, answer) in enumerate(operations):
        at = number * 1_000_000_000
        lines.append(Invoke(at, f"c.{number}", "c", "n1", kind, arguments))
        lines.append(Result(at + 1000, f"c.{number}", "ok", 200, None, number + 1, answer))
    history.save(file, lines, Header(FORMAT, ("n1",)))
    return file


MALFORMED = {
    "an argument that is missing": ("lock.acquire", {"owner": "o", "ttl": 5.0}, GRANT),
    "an argument of another type": ("lock.check", {"name": "L", "token": []}, {"holds": True}),
    "not a number": ("lock.acquire", LOCK, {**GRANT, "expires_in": "soon"}),
    "not a list": ("rings.list", {"limit": 5}, {"rings": 3}),
    "not an object": ("rings.list", {"limit": 5}, {"rings": ["r"]}),
    "missing participants": ("transaction.begin", {"timeout": 9.0}, {"id": 3}),
}


@pytest.mark.parametrize("name", MALFORMED)
def test_malformed_operation_is_reported_with_its_line(
    tmp_path: Path, name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    operation = MALFORMED[name]
    fine = ("lock.acquire", {**LOCK, "name": "fine"}, {**GRANT, "token": 1})
    after = ("transaction.begin", BEGIN, {"id": 4})
    file = saved(tmp_path / "strange.jsonl", fine, operation, after)
    assert main.main(["judge", str(file)]) == main.UNREADABLE
    said = capsys.readouterr().err
    assert f"{file}, line 4: operation c.1, {operation[0]}, answered in line 5: " in said
    assert "Traceback" not in said


def test_well_formed_history_passes(tmp_path: Path) -> None:
    fine = ("lock.acquire", {**LOCK, "name": "fine"}, {**GRANT, "token": 1})
    file = saved(tmp_path / "fine.jsonl", fine, ("transaction.begin", BEGIN, {"id": 4}))
    assert main.main(["judge", str(file)]) == 0


def test_undecided_search_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(search, "VISITS_PER_STEP", 0)
    file = saved(tmp_path / "history.jsonl", ("lock.acquire", LOCK, GRANT))
    assert main.main(["judge", str(file)]) == exit_status.UNKNOWN
    assert capsys.readouterr().out.splitlines()[-1].startswith("validity unknown")
