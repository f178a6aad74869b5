"""Tests of all chaos commands: unreadable input, and their examples in docs/internals/chaos.md."""

from __future__ import annotations

import re
from pathlib import Path
from random import Random
from textwrap import dedent
from typing import Any

import pytest

from chaos import exit_status, history
from chaos.history import FORMAT, Header, Writer
from chaos.main import main
from chaos.nemesis import schedule
from chaos.nemesis.registry import FAULTS
from chaos.workloads import Workload
from chaos.workloads.driver.agent import Agent, drive
from cluster.environment import ROOT

PAGE = (ROOT / "docs" / "internals/chaos.md").read_text()
READ = ["judge", "run --schedule", "simulate --seeds 1 --schedule", "simulate --seeds 1 --results"]


def blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)


@pytest.mark.parametrize("words", READ)
def test_unreadable_file_is_named(
    words: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    binary = tmp_path / "binary"
    binary.write_bytes(bytes(range(256)))
    for file in (tmp_path / "no" / "file", tmp_path, binary):
        assert main([*words.split(), str(file)]) == exit_status.UNREADABLE
        assert str(file) in capsys.readouterr().err


def test_help_lists_every_exit_status(capsys: pytest.CaptureFixture[str]) -> None:
    defined = {value for value in vars(exit_status).values() if isinstance(value, int)}
    with pytest.raises(SystemExit, match=r"^0$"):
        main(["--help"])
    listed = capsys.readouterr().out.partition("exit status:")[2]
    assert set(map(int, re.findall(r"\d+", listed))) == defined


def test_every_fault_is_listed(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["run", "--kinds", "list"]) == exit_status.VALID
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines()] == list(FAULTS)


def test_example_workload_runs(tmp_path: Path, closed_port: int) -> None:
    namespace: dict[str, Any] = {"Workload": Workload}
    exec(dedent((Workload.__doc__ or "").partition("Example:\n")[2]), namespace)
    writer = Writer(tmp_path / "history", Header(FORMAT))
    agent = Agent("c1.turnstile", {"n1": closed_port}, writer, Random(1))
    drive(namespace["Turnstile"](agent).step())
    assert [item.kind for item in history.load(writer.file).operations] == ["lock.acquire"]


def test_example_schedule_parses(tmp_path: Path) -> None:
    (tmp_path / "schedule").write_text(blocks("json")[0])
    assert schedule.read(tmp_path / "schedule", FAULTS)


def test_example_commands_use_existing_options(capsys: pytest.CaptureFixture[str]) -> None:
    for line in "".join(blocks("sh")).replace("\\\n", " ").splitlines():
        package, command, *words = line.partition("#")[0].split()[2:]
        assert package == "chaos", line
        with pytest.raises(SystemExit, match=r"^0$"):
            main([command, "--help"])
        known = set(re.findall(r"--[a-z-]+", capsys.readouterr().out))
        assert {word for word in words if word.startswith("--")} <= known, line
