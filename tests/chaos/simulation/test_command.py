"""`chaos simulate` from end to end, on short runs."""

import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest

from chaos import exit_status
from chaos.main import main
from chaos.simulation import schedule
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.runner.command import parse_seeds
from chaos.simulation.situations import Situation
from cluster.environment import ROOT
from raftcoord.consensus.transport.handshake import Handshake
from tests.chaos.simulation import planted

SHORT = "--profile three --seconds 1 --clients 2 --workloads"
Simulate = Callable[[str], tuple[int, str]]


@pytest.fixture
def simulate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Simulate]:
    """Yield a function that runs the command in `tmp_path` and returns its status and output."""

    def run(arguments: str) -> tuple[int, str]:
        return main(["simulate", *shlex.split(arguments)]), "".join(capsys.readouterr())

    monkeypatch.chdir(tmp_path)
    handler = signal.getsignal(signal.SIGTERM)
    yield run
    signal.signal(signal.SIGTERM, handler)


def printed_commands(output: str) -> list[str]:
    """Return the arguments of each `simulate` command in the output."""
    return re.findall(r"python3 -m chaos simulate (.*)", output)


def traces(output: str) -> dict[str, str]:
    return dict(re.findall(r"seed (\d+) \(\w+\): trace (\w+)", output))


def test_the_workload_native_runs_the_profile_client(simulate: Simulate) -> None:
    status, output = simulate(f"--seeds 1 --jobs 1 {SHORT} native,locks")
    assert status == exit_status.VALID
    assert set(re.findall(r"seed 1 \((\w+)\): trace", output)) == {"client", "three"}
    assert simulate("--seeds 1 --workloads etcd")[0] == exit_status.USAGE


def test_campaign_resumes_from_its_results(
    simulate: Simulate, monkeypatch: pytest.MonkeyPatch
) -> None:
    command, results = f"--trace --results results {SHORT} locks --seeds", Path("results")
    status, first = simulate(f"{command} 1..2")
    assert status == exit_status.VALID
    assert len(set(traces(first).values())) == 2

    results.write_bytes(results.read_bytes()[:-9])  # as if the writer had been killed
    _, second = simulate(f"{command} 1..2")
    assert "2 runs (1 from" in second
    assert traces(second) == traces(first)
    assert "2 runs (2 from" in simulate(f"{command} 1..2")[1]

    assert "1 runs in" in simulate(f"{command} 1 --clients 1")[1], "another profile was reused"
    monkeypatch.setattr("chaos.simulation.runner.results.code_hash", lambda: "other")
    assert "1 runs in" in simulate(f"{command} 1")[1], "a result of other code was reused"


def test_undecided_seed_has_its_own_status_and_a_command(simulate: Simulate) -> None:
    command = f"--seeds 7 --results results {SHORT} {planted.__name__}:HopelessSearch"
    status, output = simulate(command)
    assert status == exit_status.UNKNOWN
    assert simulate(command)[0] == exit_status.UNKNOWN, "the results file lost the verdict"
    status, again = simulate(printed_commands(output)[0])
    assert (status, traces(again)) == (exit_status.UNKNOWN, traces(output))


def test_run_without_a_result_fails_and_is_not_recorded(simulate: Simulate) -> None:
    status, output = simulate(f"--seeds 1 --results results {SHORT} {planted.__name__}:Raising")
    assert status == exit_status.VIOLATION
    assert "ZeroDivisionError: planted" in output
    assert Path("results").read_text() == ""


def seed_that_starts_with_an_intruder(seconds: float) -> int:
    profile = replace(PROFILES["three"], seconds=seconds)
    drawn = ((seed, schedule.draw(seed, profile)) for seed in count(1))
    return next(seed for seed, steps in drawn if len(steps) > 3 and steps[0].fault == "intruder")


def test_violation_is_explained_with_a_shrunk_schedule(
    simulate: Simulate, monkeypatch: pytest.MonkeyPatch
) -> None:
    # `--explain` runs the workload in this process, so its patch must be undone.
    monkeypatch.setattr(Handshake, "_check_proof", Handshake._check_proof)
    seed = seed_that_starts_with_an_intruder(3.0)
    status, output = simulate(
        f"--seeds {seed} {SHORT} {planted.__name__}:TrustingNodes --seconds 3"
    )
    assert status == exit_status.VIOLATION

    _, explain = printed_commands(output)
    assert simulate(f"{explain} --out report.txt")[0] == exit_status.VIOLATION
    steps = schedule.read(Path("report.schedule.jsonl"))
    assert [step.fault for step in steps if step.at < 3.0] == ["intruder"]
    report = Path("report.txt").read_text()
    for event in ("intruder", "is leader", "disk sync", "applies entry", "invokes"):
        assert event in report

    replay, _ = printed_commands(report)
    assert "--clients 1" in replay
    assert simulate(replay)[0] == exit_status.VIOLATION


def test_valid_seed_gets_an_html_report(simulate: Simulate) -> None:
    assert simulate(f"--explain 1 {SHORT} locks")[0] == exit_status.VALID
    assert Path("seed-1.html").read_text().startswith("<!doctype html>")


def test_explain_keeps_its_output_file_safe(
    simulate: Simulate, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("chaos.explain.report.simulate", interrupt)
    assert simulate("--explain 1 --out missing/report")[0] == exit_status.UNAVAILABLE
    Path("old").write_text("an earlier report")
    for out in ("new", "old"):
        assert simulate(f"--explain 1 --out {out}")[0] == exit_status.INTERRUPTED
    assert {file.name: file.read_text() for file in Path().iterdir()} == {
        "old": "an earlier report"
    }


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_ends_the_campaign_with_a_summary(number: signal.Signals) -> None:
    arguments = f"-m chaos simulate --seeds 1..9999 --jobs 1 --trace {SHORT} locks"
    with subprocess.Popen(
        [sys.executable, *arguments.split()],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        cwd=ROOT,
        start_new_session=True,
    ) as process:
        next(line for line in process.stdout if traces(line))
        os.killpg(process.pid, number)  # like a terminal or timeout(1): signal the workers too
        output = process.stdout.read()  # ends only when all workers have closed the pipe
    assert process.returncode == exit_status.INTERRUPTED
    assert "of 9999 runs" in output
    assert "Traceback" not in output


def test_seeds_are_distinct_and_in_order() -> None:
    assert parse_seeds("3,1..4,17,0..0") == [3, 1, 2, 4, 17, 0]


@pytest.mark.parametrize(
    "arguments",
    [
        "",
        *(f"--seeds={text}" for text in ("", "1,,3", "1..", "-3", "٣", "9..8", "1..99999999")),
        f"--seeds {1 << 63}",
        *(f"--seeds 1 {wrong}" for wrong in ("--explain 1", "--out page", "--workloads sleep")),
        *(f"--seeds 1 {wrong}" for wrong in ("--jobs 0", "--seconds nan", "--clients 0")),
        *(f"--explain 1 {wrong}" for wrong in ("--results a", "--jobs 2", "--schedule a")),
        *(
            "--explain 1..2",
            "--explain 1 --trace",
            "--explain 1 --reach-all",
            "--explain 1 --profile both",
        ),
    ],
)
def test_invalid_options_are_a_usage_error(simulate: Simulate, arguments: str) -> None:
    assert simulate(arguments)[0] == exit_status.USAGE


@pytest.mark.parametrize(
    ("option", "content", "line"),
    [
        ("--results", "foreign text", 1),
        ("--results", '{"line":"history","version":1}\n', 1),
        ("--schedule", '{"at": 1, "fault": "rain", "seed": 1}\n', 1),
        ("--schedule", '{"at": -1, "fault": "kill", "seed": 1}\n', 1),
        ("--schedule", '{"at": 1, "fault": "kill", "seed": -1}\n', 1),
        ("--schedule", '{"at":2,"fault":"kill","seed":1}\n{"at":1,"fault":"kill","seed":1}\n', 2),
    ],
)
def test_invalid_file_is_rejected_and_left_unchanged(
    simulate: Simulate, option: str, content: str, line: int
) -> None:
    Path("file").write_text(content)
    status, output = simulate(f"--seeds 1 {option} file")
    assert status == exit_status.UNREADABLE
    assert f"file, line {line}" in output
    assert Path("file").read_text() == content


def test_printed_command_reproduces_a_drawn_profile(simulate: Simulate) -> None:
    status, output = simulate(
        f"--seeds 7 --seconds 1 --workloads {planted.__name__}:HopelessSearch"
    )
    assert status == exit_status.UNKNOWN
    assert traces(simulate(printed_commands(output)[0])[1]) == traces(output)


def test_missed_situation_fails_only_on_request(simulate: Simulate) -> None:
    command = f"--seeds 1 --results results {SHORT} locks"
    status, output = simulate(command)
    assert status == exit_status.VALID
    assert f"{Situation.RESTORED} 0" in output
    status, output = simulate(f"{command} --reach-all")
    assert status == exit_status.UNKNOWN
    assert Situation.RESTORED in output.splitlines()[-1]
