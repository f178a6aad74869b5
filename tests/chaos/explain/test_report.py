"""Reports of `--explain`, for correct code and for an injected bug."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from chaos.explain import explain
from chaos.simulation import schedule
from chaos.simulation.outcome import Failure
from chaos.simulation.profiles import PROFILES, Profile, replace
from chaos.simulation.simulate import simulate
from raftcoord.consensus.raft.reads import ReadRounds

CUTS = replace(
    PROFILES["three"], seconds=5.0, pause=0.5, clients=4, faults={"isolate_leader": 1, "reset": 1}
)
SEEDS = range(1, 12)
LARGEST = 5_000_000


@pytest.fixture
def reads_without_a_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make leaders serve reads without confirming their leadership."""
    serve = ReadRounds.serve

    def careless(self: ReadRounds, echoed: Any, has_quorum: Any, me: str) -> Any:
        return serve(self, echoed, lambda names: True, me)

    monkeypatch.setattr(ReadRounds, "serve", careless)


def test_unwritable_report_fails_before_the_run(tmp_path: Path) -> None:
    output: list[str] = []
    with pytest.raises(FileNotFoundError):
        explain(
            1, replace(PROFILES["three"], seconds=1e9), tmp_path / "no" / "x.html", output.append
        )
    assert len(output) == 1


def test_interrupt_leaves_no_empty_report(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(*arguments: Any, **more: Any) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("chaos.explain.report.simulate", interrupted)
    new, there = tmp_path / "new.html", tmp_path / "there.html"
    there.write_text("an earlier report")
    for out in (new, there):
        with pytest.raises(KeyboardInterrupt):
            explain(1, PROFILES["three"], out, lambda line: None)
    assert not new.exists()
    assert there.read_text() == "an earlier report"


def first_broken(profile: Profile) -> tuple[int, Failure]:
    """Return the first failing seed and its violation."""
    for seed in SEEDS:
        broken = simulate(seed, profile).broken
        if broken is not None:
            return seed, broken
    raise AssertionError("no seed fails")


@pytest.mark.usefixtures("reads_without_a_quorum")
def test_failing_seed_is_shrunk_and_reproducible(tmp_path: Path) -> None:
    seed, broken = first_broken(CUTS)
    code, page, output = report(seed, CUTS, tmp_path / "a")
    assert code == 1
    assert len(page) < LARGEST

    steps = [
        step
        for step in schedule.read(tmp_path / "a" / "report.schedule.jsonl")
        if step.at < CUTS.seconds
    ]
    assert 1 <= len(steps) <= 2
    assert len(steps) < len(schedule.draw(seed, CUTS))
    assert "isolate_leader" in {step.fault for step in steps}

    assert section(page, "Verdict").startswith(f"{broken.judge}: ")
    assert "nemesis  isolate_leader: " in section(page, "Overview")
    assert "applies entry" not in section(page, "Overview")
    for event in (
        "is leader",
        "disk sync",
        "appends entry",
        "applies entry",
        "read barrier",
        "invokes",
    ):
        assert event in section(page, "Trace")
    commands = section(page, "Reproduce")
    assert "--schedule report.schedule.jsonl" in commands
    assert output[1].startswith(f"{broken.judge}: ")

    # The printed command reproduces the violation, and the report is deterministic.
    assert replay(seed, commands, tmp_path / "a").judge == broken.judge
    assert report(seed, CUTS, tmp_path / "b")[1] == page


def report(
    seed: int, profile: Profile, folder: Path, suffix: str = "txt"
) -> tuple[int, str, list[str]]:
    """Return the exit status, the report and the progress lines."""
    folder.mkdir()
    output: list[str] = []
    out = folder / f"report.{suffix}"
    return explain(seed, profile, out, output.append), out.read_text(encoding="utf-8"), output


def section(page: str, name: str) -> str:
    return page.split(f"\n{name}\n{'-' * len(name)}\n")[1].partition("\n\n")[0]


def replay(seed: int, commands: str, folder: Path) -> Failure:
    """Replay a report's first command and return the violation."""
    words = commands.splitlines()[0].split()
    given = {word: words[at + 1] for at, word in enumerate(words) if word.startswith("--")}
    assert given["--seeds"] == str(seed)
    values: dict[str, Any] = {"faults": CUTS.faults, "seconds": float(given["--seconds"])}
    if "--clients" in given:
        values["clients"] = int(given["--clients"])
    if "--workloads" in given:
        values["workloads"] = tuple(given["--workloads"].split(","))
    profile = replace(PROFILES[given["--profile"]], **values)
    steps = schedule.read(folder / given["--schedule"])
    broken = simulate(seed, profile, steps=steps).broken
    assert broken is not None
    return broken


def test_valid_seed_gets_an_escaped_html_report(tmp_path: Path) -> None:
    profile = replace(CUTS, seconds=3.0, pause=0.3, faults={"one_way": 1})
    code, page, output = report(20, profile, tmp_path / "a", "html")
    assert code == 0
    assert "no violations" in output
    assert page.startswith("<!doctype html>")
    assert section(page, "Verdict") == "no violations"
    assert " &gt; " in section(page, "Overview")
    assert schedule.read(tmp_path / "a" / "report.schedule.jsonl") == schedule.draw(20, profile)
