"""Campaigns: every seed is run once and reported, even if its worker fails."""

import os
from collections import Counter
from pathlib import Path

import msgspec
import pytest

from chaos.history import Unreadable
from chaos.simulation.outcome import Outcome
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.runner import pool
from chaos.simulation.runner.campaign import Campaign, Job, Run, Summary, describe, profile_of
from chaos.simulation.runner.command import BadSeeds, parse_seeds
from chaos.simulation.runner.pool import Lost, Pool
from tests.chaos.simulation import fake_simulation as fake

THREE = PROFILES["three"]


def run_campaign(
    seeds: list[int], results: Path | None = None, processes: int = 2, cpu_limit: float = 60.0
) -> tuple[dict[int, Run], Summary]:
    """Run a campaign of fake runs. Return the runs by seed, and the summary."""
    runs: dict[int, Run] = {}
    summary = Summary()
    jobs = [Job(seed, THREE) for seed in seeds]
    on_result = lambda run, _: runs.__setitem__(run.job.seed, run)  # noqa: E731
    Campaign(jobs, processes, results, fake.play, cpu_limit).run(on_result, summary)
    return runs, summary


@pytest.mark.parametrize(
    ("text", "seeds"),
    [
        ("7", [7]),
        ("1..4", [1, 2, 3, 4]),
        ("1..3,17,5..6", [1, 2, 3, 17, 5, 6]),
        ("3,1..4", [3, 1, 2, 4]),
        ("0..0", [0]),
        (f"{(1 << 63) - 1}", [(1 << 63) - 1]),
    ],
)
def test_seeds_are_read(text: str, seeds: list[int]) -> None:
    assert parse_seeds(text) == seeds


@pytest.mark.parametrize(
    ("text", "position", "reason"),
    [
        ("", 1, "a seed is missing"),
        ("1,,3", 3, "a seed is missing"),
        ("1..", 4, "a seed is missing"),
        ("..5", 1, "a seed is missing"),
        ("1..10,5..x7", 10, "'x' is not a digit"),
        ("12a", 3, "'a' is not a digit"),
        ("-3", 1, "'-' is not a digit"),
        ("1 ..3", 2, "' ' is not a digit"),
        ("٣", 1, "is not a digit"),
        ("1..2..3", 5, "'.' is not a digit"),
        ("9..8", 1, "ends before it begins"),
        ("4,9..8", 3, "ends before it begins"),
        ("1..99999999999999999999", 4, "a seed is at most"),
        ("1..9000000,1..9000000000", 12, "more than"),
    ],
)
def test_unreadable_range_is_refused_with_position_and_reason(
    text: str, position: int, reason: str
) -> None:
    with pytest.raises(BadSeeds) as refusal:
        parse_seeds(text)
    assert refusal.value.position == position
    assert reason in refusal.value.reason
    assert f"character {position}" in str(refusal.value)


def test_every_seed_is_run_and_summed() -> None:
    runs, summary = run_campaign(list(range(20, 30)))
    assert sorted(runs) == list(range(20, 30))
    assert not any(run.bad for run in runs.values())
    assert (summary.runs, summary.bad, summary.seconds) == (10, 0, 200.0)
    assert summary.counts == {"ok": 100, "unknown": 10}
    assert summary.faults == {"kill": 20}
    lines = "\n".join(summary.lines(1.0))
    assert "virtual seconds: 200, 80.0 per second and core" in lines
    assert "ok 100, unknown 10" in lines
    assert "kill 20" in lines
    assert "10 distinct" in lines
    assert lines.endswith("no violations")


def test_violation_is_reported_with_replay_commands() -> None:
    runs, summary = run_campaign([12, fake.BROKEN])
    assert runs[fake.BROKEN].bad
    assert not runs[12].bad
    lines = list(describe(runs[fake.BROKEN], " --seconds 5"))
    assert lines == [
        "seed 13 (three), at 3.250 s: leases: a lease ended early",
        "    reproduce: python3 -m chaos simulate --seeds 13..13 --profile three --seconds 5",
        "    explain:   python3 -m chaos simulate --explain 13 --profile three --seconds 5",
    ]
    assert list(summary.lines(1.0))[-1] == "VIOLATIONS in 1 runs: leases 1"


@pytest.mark.parametrize(
    ("seed", "why"),
    [
        (fake.DIES, "its process died: exit status 3"),
        (fake.KILLED, "its process died: signal SIGKILL"),
        (fake.RAISES, "ZeroDivisionError: nothing left"),
    ],
)
def test_dead_worker_loses_only_its_own_seed(seed: int, why: str) -> None:
    runs, summary = run_campaign([1, 2, seed, 3, 4, 5])
    assert sorted(runs) == sorted([1, 2, seed, 3, 4, 5])
    assert [run.job.seed for run in runs.values() if run.bad] == [seed]
    lost = runs[seed].outcome
    assert isinstance(lost, Lost)
    assert why in lost.why
    assert not lost.late
    assert summary.bad == summary.lost == 1
    assert "1 lost" in list(summary.lines(1.0))[-1]


def test_timed_out_worker_reports_its_stack() -> None:
    runs, _ = run_campaign([1, fake.HANGS, 2], cpu_limit=0.5)
    lost = runs[fake.HANGS].outcome
    assert isinstance(lost, Lost)
    assert lost.late
    assert "longer than 0.5 s" in lost.why
    assert "fake_simulation.py" in lost.why
    assert not runs[1].bad
    assert not runs[2].bad


def test_unresponsive_worker_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool, "GRACE", 0.3)
    monkeypatch.setattr(pool, "WALL_FACTOR", 1.0)
    runs, _ = run_campaign([fake.STUCK, 2], cpu_limit=2.0)
    lost = runs[fake.STUCK].outcome
    assert isinstance(lost, Lost)
    assert lost.late
    assert "killed" in lost.why
    assert not runs[2].bad


def test_fresh_pool_uses_one_process_per_task() -> None:
    shared: Pool[int, int] = Pool(fake.process, jobs=1, cpu_limit=10)
    assert len({result for _, result in shared.run(range(3))}) == 1
    fresh: Pool[int, int] = Pool(fake.process, jobs=1, cpu_limit=10, fresh=True)
    processes = {result for _, result in fresh.run(range(3))}
    assert len(processes) == 3
    assert os.getpid() not in processes


def test_closing_the_pool_stops_its_workers() -> None:
    work: Pool[int, int] = Pool(fake.process, jobs=2, cpu_limit=10)
    ended = work.run(range(100))
    _, process = next(ended)
    ended.close()
    assert isinstance(process, int)
    with pytest.raises(ProcessLookupError):
        os.kill(process, 0)


def test_campaign_resumes_from_results_file(tmp_path: Path) -> None:
    file = tmp_path / "results.jsonl"
    run_campaign([1, 2, fake.BROKEN], file)
    runs, summary = run_campaign([1, 2, 3, fake.BROKEN], file)
    assert [seed for seed, run in sorted(runs.items()) if run.known] == [1, 2, fake.BROKEN]
    assert (summary.runs, summary.known, summary.bad) == (4, 3, 1)
    again, _ = run_campaign([1, 2, 3, fake.BROKEN], file)
    assert all(run.known for run in again.values())
    outcomes = [run.outcome for run in again.values()]
    steps = {item.seed: len(item.steps) for item in outcomes if isinstance(item, Outcome)}
    assert steps == {1: 0, 2: 0, 3: 0, fake.BROKEN: 1}


def test_lost_run_is_repeated(tmp_path: Path) -> None:
    file = tmp_path / "results.jsonl"
    run_campaign([1, fake.RAISES], file)
    runs, _ = run_campaign([1, fake.RAISES], file)
    assert runs[1].known
    assert not runs[fake.RAISES].known


def test_results_of_other_code_or_profiles_are_not_reused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "results.jsonl"
    run_campaign([1], file)
    summary = Summary()
    jobs = [Job(1, replace(THREE, seconds=5.0)), Job(1, THREE, ()), Job(1, PROFILES["five"])]
    Campaign(jobs, 1, file, fake.play).run(lambda run, _: None, summary)
    assert (summary.runs, summary.known) == (3, 0)
    monkeypatch.setattr("chaos.simulation.runner.results.code_hash", lambda: "other")
    runs, _ = run_campaign([1], file)
    assert not runs[1].known


def test_summary_shows_unknown_verdicts() -> None:
    summary = Summary()
    unsure = replace(fake.outcome(1), undecided={"linear locks": 2})
    for outcome in (fake.outcome(2), unsure, unsure):
        summary.add(Run(Job(1, THREE), outcome))
    assert "objects with an unknown verdict: 4 (linear locks 4)" in list(summary.lines(1.0))


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b"{not json}\n", "not a simulation result"),
        (b'{"line":"history","version":1}\n', "not a simulation result"),
        (b"\xff\xfe\n", "not a simulation result"),
        (b"\n", "not a simulation result"),
        (b"foreign text", "not a simulation result"),
    ],
)
def test_damaged_or_foreign_line_is_refused(tmp_path: Path, line: bytes, reason: str) -> None:
    file = tmp_path / "results.jsonl"
    run_campaign([1, 2], file)
    whole = file.read_bytes() + line
    file.write_bytes(whole)
    with pytest.raises(Unreadable) as refusal:
        run_campaign([1, 2], file)
    assert refusal.value.line == 3
    assert reason in refusal.value.reason
    assert file.read_bytes() == whole


@pytest.mark.parametrize("kept", [1, 60, -1])
def test_truncated_result_line_is_rerun(tmp_path: Path, kept: int) -> None:
    file = tmp_path / "results.jsonl"
    run_campaign([1, 2], file)
    first, second = file.read_bytes().splitlines(keepends=True)
    file.write_bytes(first + second[:kept])
    _, summary = run_campaign([1, 2], file)
    assert (summary.runs, summary.known) == (2, 1)
    assert len(file.read_bytes().splitlines()) == 2
    assert all(run.known for run in run_campaign([1, 2], file)[0].values())


def test_results_must_be_a_regular_file() -> None:
    with pytest.raises(Unreadable, match="not a regular file"):
        run_campaign([1], Path("/dev/null"))


def test_mixed_seeds_are_spread_over_the_profiles() -> None:
    names = [name for seed in parse_seeds("1..200") for name in profile_of(seed, "mixed")]
    assert Counter(names) == {"three": 100, "sagas": 20, "budget": 20, "five": 50, "upgrade": 10}
    assert profile_of(3, "both") == ("three", "five")
    assert profile_of(3, "five") == ("five",)


def test_outcome_survives_json_round_trip() -> None:
    outcome = fake.outcome(5)
    assert msgspec.json.decode(msgspec.json.encode(outcome), type=Outcome) == outcome
