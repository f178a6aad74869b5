"""Tests of writing, loading and validating history files."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos import history, main
from chaos.history import FORMAT, Fault, Header, Invoke, Result, Unreadable, Writer
from chaos.running.clients import Clients

HEADER = Header(FORMAT, ("n1", "n2", "n3"), {"seed": 3})


def write(file: Path, *lines: history.Line) -> Path:
    writer = Writer(file, HEADER)
    for line in lines:
        writer.write(line)
    writer.close()
    return file


def invoke(at: int, name: str, kind: str = "lock.read") -> Invoke:
    return Invoke(at, name, "c1", "n1", kind, {"name": "L"})


def test_files_are_merged_saved_and_loaded(tmp_path: Path) -> None:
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
    times = [line.at for line in history.read_lines(merged) if not isinstance(line, Header)]
    assert times == sorted(times)


HEAD = '{"line":"history","version":1,"nodes":["n1"]}\n'
READ = (
    '{"line":"invoke","at":5,"id":"a","client":"c","node":"n1","kind":"lock.read","arguments":{}}\n'
)
RESULT = '{"line":"result","at":9,"id":"a","outcome":"ok"}\n'
UNREADABLE = {
    "empty": ("", 1, "empty"),
    "no history": ("hello\n", 1, "malformed"),
    "no header": (READ, 1, "first line"),
    "two headers": (HEAD + HEAD, 2, "first line"),
    "another version": (HEAD.replace("1,", "9,"), 1, "version 9"),
    "torn": (HEAD + READ + READ[:40], 3, "truncated"),
    "a field too many": (HEAD + READ.replace('"at"', '"x":1,"at"'), 2, "unknown field `x`"),
    "invoked twice": (HEAD + READ + READ, 3, "invoked twice"),
    "never invoked": (HEAD + RESULT, 2, "never invoked"),
    "two results": (HEAD + READ + 2 * RESULT, 4, "two results"),
    "result before its invocation": (HEAD + READ + RESULT.replace("9", "4"), 3, "ends before"),
    "nested too deeply": (HEAD + READ.replace("{}", '{"a":' + "[" * 100_000), 2, "recursion"),
}


@pytest.mark.parametrize("name", UNREADABLE)
def test_invalid_file_is_rejected_with_line_and_reason(tmp_path: Path, name: str) -> None:
    text, line, reason = UNREADABLE[name]
    file = tmp_path / "bad.jsonl"
    file.write_text(text)
    with pytest.raises(Unreadable) as refused:
        history.load(file)
    assert refused.value.line == line
    assert reason in refused.value.reason


def test_partial_line_of_a_killed_client_is_trimmed(tmp_path: Path) -> None:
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


def test_deep_nesting_is_reported_with_its_line(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The decoder accepts this depth, but the checkers do not."""
    answer = f'{{"holders":{"[" * 600}{"]" * 600}}}'
    result = f'{{"line":"result","at":9,"id":"a","outcome":"ok","revision":1,"answer":{answer}}}'
    file = tmp_path / "deep.jsonl"
    file.write_text(HEAD + READ.replace("{}", '{"name":"L"}') + result)
    assert main.main(["judge", str(file)]) == 65
    assert f"{file}, line " in capsys.readouterr().err


def test_violation_is_printed_with_its_operations_and_faults(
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
    summary, _, violation = capsys.readouterr().out.partition("VIOLATION")
    assert "2.000 s" in summary  # from the kill to the next accepted write
    assert [line.split()[2] for line in violation.splitlines()[1:4]] == ["a1", "round", "b1"]
