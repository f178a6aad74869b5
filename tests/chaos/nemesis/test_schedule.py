"""Tests of generating, saving and validating schedules."""

from __future__ import annotations

from itertools import islice, pairwise
from pathlib import Path

import pytest

from chaos.history import Unreadable
from chaos.nemesis import schedule
from chaos.nemesis.fault import Fault
from chaos.nemesis.registry import FAULTS, default_faults, parse_kinds
from chaos.nemesis.schedule import Step
from raftcoord.local.commands.up import PROGRAM


def drawn(seed: int, count: int, kinds: dict[str, type[Fault]] | None = None) -> list[Step]:
    return list(islice(schedule.draw(seed, kinds or default_faults()), count))


def test_seed_determines_the_schedule() -> None:
    assert drawn(7, 90) == drawn(7, 90)
    assert drawn(7, 90) != drawn(8, 90)


def test_every_kind_runs_once_before_any_repeats() -> None:
    kinds = default_faults()
    for seed in range(20):
        first = [step.fault for step in drawn(seed, len(kinds))]
        assert sorted(first) == sorted(kinds)


@pytest.mark.parametrize("names", ["all", "kill-all,kill-follower,kill-leader"])
def test_shortest_run_kills_the_leader(names: str) -> None:
    kinds = parse_kinds(names, FAULTS)
    assert {drawn(seed, 1, kinds)[0].fault for seed in range(20)} == {"kill-leader"}


def test_at_most_two_faults_overlap_and_only_one_disables_a_node() -> None:
    steps = drawn(5, 2_000)
    pairs = [(one, other) for one, other in pairwise(steps) if other.overlaps]
    assert len(pairs) > 100
    for one, other in pairs:
        kinds = FAULTS[one.fault], FAULTS[other.fault]
        assert not one.overlaps
        assert any(low <= one.lasts <= high for low, high in kinds[0].durations)
        assert not any(kind.exclusive for kind in kinds)
        assert not all(kind.disables_node for kind in kinds)


def test_every_eleventh_kill_hits_all_nodes() -> None:
    kinds = parse_kinds("kill-leader,kill-follower,kill-all", FAULTS)
    faults = [step.fault for step in drawn(1, 220, kinds)]
    every = [number for number, fault in enumerate(faults, 1) if fault == "kill-all"]
    assert every == list(range(11, 221, 11))
    assert set(faults) == set(kinds)


def test_a_schedule_can_be_saved_and_replayed(tmp_path: Path) -> None:
    steps = drawn(11, 60)
    schedule.write(tmp_path / "saved", steps)
    assert schedule.read(tmp_path / "saved", FAULTS) == steps


KILL = '{"fault": "kill-leader", "before": 1, "lasts": 1}'


@pytest.mark.parametrize(
    ("text", "line", "reason"),
    [
        ("", 1, "empty"),
        ("\n\n{", 3, "truncated"),
        ("\xff", 1, "malformed"),
        (KILL + "\n" + KILL.replace('"lasts": 1', '"lasts": -1'), 2, "`lasts`"),
        (KILL.replace('"before": 1', '"before": 1e9'), 1, "`before`"),
        (KILL.replace("}", ', "pick": 2}'), 1, "`pick`"),
        (KILL.replace("}", ', "pack": 2}'), 1, "pack"),
        (KILL.replace("kill-leader", "kill-nobody"), 1, "kill-nobody"),
        ('{"fault": "kill-leader", "before": 1}', 1, "lasts"),
        ('{"victim": "leader", "before": 1, "down": 1}', 1, "victim"),
        (KILL.replace("}", ', "overlaps": true}'), 1, "`overlaps`"),
        (KILL + 2 * ("\n" + KILL.replace("}", ', "overlaps": true}')), 3, "at most two"),
    ],
)
def test_an_unreadable_schedule_is_refused(
    tmp_path: Path, text: str, line: int, reason: str
) -> None:
    file = tmp_path / "schedule"
    file.write_bytes(text.encode("latin-1"))
    with pytest.raises(Unreadable) as refused:
        schedule.read(file, FAULTS)
    assert (refused.value.line, reason in refused.value.reason) == (line, True), refused.value


def test_unsupported_fault_is_left_out_or_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(PROGRAM, "another-program")
    assert "slow-sync" not in parse_kinds("all", FAULTS) | default_faults()
    with pytest.raises(ValueError, match=PROGRAM):
        parse_kinds("slow-sync", FAULTS)
