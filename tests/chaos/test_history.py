"""Tests of writing, loading and validating history files."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos import checkers, history, main
from chaos.history import FORMAT, Fault, Header, Invoke, Result, Unreadable, Writer
from chaos.report import report
from chaos.running.clients import Clients
from tests.chaos.checkers.histories import acquire
from tests.chaos.checkers.histories import history as made

HEADER = Header(FORMAT, ("n1", "n2", "n3"), {"seed": 3})


def write(file: Path, *lines: history.Line) -> Path:
    writer = Writer(file, HEADER)
    for line in lines:
        writer.write(line)
    writer.close()
    return file


def invoke(at: int, name: str, kind: str = "lock.read") -> Invoke:
    return Invoke(at, name, "c1", "n1", kind, {"name": "L"})


def test_a_history_comes_back_as_it_was_written(tmp_path: Path) -> None:
    kill = Fault(15, "kill", 1, ("n1",), "leader")
    one = write(
        tmp_path / "one",
        invoke(10, "a"),
        Result(20, "a", "ok", 200, None, 7, {"holders": []}),
        invoke(30, "b"),
    )
    two = write(tmp_path / "two", kill, invoke(5, "c"), Result(9, "c", "never-sent", why="no"))
    loaded = history.load(one, two)
    assert [item.id for item in loaded.operations] == ["c", "a", "b"]
    assert loaded.faults == (kill,)
    assert loaded.nodes == ("n1", "n2", "n3")
    assert loaded.run == {"seed": 3}
    never, answered, unacked = loaded.operations
    assert (never.outcome, never.why, never.may_have_run) == ("never-sent", "no", False)
    assert (answered.revision, answered.answer, answered.ok) == (7, {"holders": []}, True)
    assert (unacked.outcome, unacked.end) == ("unknown", history.FOREVER)
    merged = tmp_path / "merged"
    history.save(merged, history.read_lines(one) + history.read_lines(two), HEADER)
    assert history.load(merged) == loaded
    assert [getattr(line, "at", 0) for line in history.read_lines(merged)] == [
        0,
        5,
        9,
        10,
        15,
        20,
        30,
    ]


HEAD = '{"line":"history","version":1,"nodes":["n1"]}\n'
READ = (
    '{"line":"invoke","at":5,"id":"a","client":"c","node":"n1","kind":"lock.read","arguments":{}}\n'
)
UNREADABLE = {
    "empty": ("", 1, "empty"),
    "no history": ("hello\n", 1, "malformed"),
    "bytes": ("\x00\x01\n", 1, "malformed"),
    "no header": (READ, 1, "first line"),
    "two headers": (HEAD + HEAD, 2, "first line"),
    "another version": (HEAD.replace("1,", "9,"), 1, "version 9"),
    "torn": (HEAD + READ + READ[:40], 3, "truncated"),
    "a field too many": (HEAD + READ.replace('"at"', '"x":1,"at"'), 2, "unknown field `x`"),
    "a wrong type": (HEAD + READ.replace("5", '"five"'), 2, "$.at"),
    "an unknown line": (HEAD + '{"line":"poem"}\n', 2, "poem"),
    "invoked twice": (HEAD + READ + READ, 3, "invoked twice"),
    "a result of nothing": (
        HEAD + '{"line":"result","at":9,"id":"z","outcome":"ok"}\n',
        2,
        "never invoked",
    ),
    "two results": (
        HEAD + READ + 2 * '{"line":"result","at":9,"id":"a","outcome":"ok"}\n',
        4,
        "two results",
    ),
    "an end before the begin": (
        HEAD + READ + '{"line":"result","at":4,"id":"a","outcome":"ok"}\n',
        3,
        "ends before",
    ),
    "an invalid outcome": (
        HEAD + READ + '{"line":"result","at":9,"id":"a","outcome":"perhaps"}\n',
        3,
        "perhaps",
    ),
}


@pytest.mark.parametrize("name", UNREADABLE)
def test_an_unreadable_history_is_refused_with_position_and_reason(
    tmp_path: Path, name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    text, line, reason = UNREADABLE[name]
    file = tmp_path / "bad.jsonl"
    file.write_text(text)
    with pytest.raises(Unreadable) as refused:
        history.load(file)
    assert (refused.value.line, reason in refused.value.reason) == (line, True), refused.value
    assert main.main(["judge", str(file)]) == main.UNREADABLE
    assert f"{file}, line {line}: " in capsys.readouterr().err


def test_a_line_that_a_killed_client_did_not_finish_is_cut(tmp_path: Path) -> None:
    file = write(tmp_path / "c1.jsonl", invoke(10, "a"), Result(20, "a", "ok", 200))
    whole = file.read_bytes()
    clients = Clients(tmp_path)
    clients.files += [file, tmp_path / "never-begun.jsonl"]
    clients.trim_partial_lines()
    assert file.read_bytes() == whole
    file.write_bytes(whole + b'{"line":"invoke","at"')
    clients.trim_partial_lines()
    assert file.read_bytes() == whole
    file.write_bytes(b'{"line":"his')
    clients.trim_partial_lines()
    assert file.read_bytes() == b""


def test_violation_is_printed_with_evidence(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    asked = {"name": "L", "owner": "a", "ttl": 10.0}
    file = write(
        tmp_path / "bad",
        Invoke(10**9, "a1", "a", "n1", "lock.acquire", asked),
        Result(2 * 10**9, "a1", "ok", 200, None, 7, {"token": 4}),
        Fault(2 * 10**9, "kill", 1, ("n1",), "leader"),
        Invoke(3 * 10**9, "b1", "b", "n2", "lock.acquire", {**asked, "owner": "b"}),
        Result(4 * 10**9, "b1", "ok", 200, None, 8, {"token": 5}),
    )
    assert main.main(["judge", str(file)]) == 1
    shown = capsys.readouterr().out.partition("VIOLATION")[2].splitlines()
    assert "two holders" in shown[0]
    assert [line.split()[2] for line in shown[1:4]] == ["a1", "round", "b1"]
    assert "kill n1 (leader)" in shown[2]
    assert "token=5" in shown[3]


def test_the_report_says_how_soon_writes_were_accepted() -> None:
    kill = Fault(10**9, "kill", 1, ("n1",), "leader")
    scenario = made(acquire(1.5, 2, "a", 1), faults=[kill])
    lines = list(report(scenario, checkers.check_history(scenario)))
    assert any(
        "kill of the leader: median 1.000 s, max 1.000 s (1 kills)" in line for line in lines
    )
    assert any(line.startswith("no violation") for line in lines)
