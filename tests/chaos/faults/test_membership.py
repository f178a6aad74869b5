"""Membership changes requested concurrently or right after an election."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from raftcoord.consensus.raft.raft import Raft
from raftcoord.errors import Malformed, NotReady
from tests.chaos.faults.harness import FaultHarness


@pytest.fixture
def changes(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count the appended membership changes, and the rejected ones by reason."""
    counts = Counter[str]()
    change = Raft.change_configuration

    def counted(raft: Any, new: Any, done: Any) -> None:
        began = raft.core.noop_index is not None and raft.core.commit >= raft.core.noop_index
        free = raft.core.history.index <= raft.core.commit
        last = raft.core.last().index

        def on_done(outcome: Any) -> None:
            if isinstance(outcome.error, NotReady):
                counts["too early" if not began else "one is under way" if not free else "two"] += 1
            elif isinstance(outcome.error, Malformed):
                counts["nonsense"] += 1
            done(outcome)

        change(raft, new, on_done)
        counts["appended"] += raft.core.last().index - last

    monkeypatch.setattr(Raft, "change_configuration", counted)
    return counts


def test_one_of_several_changes_is_taken_and_the_others_are_refused(changes: Counter[str]) -> None:
    sim = FaultHarness("five")
    for seed in range(8):
        sim.inject("changes_at_once", seed)
        sim.run(1.5)
    assert changes["appended"] >= 8
    assert changes["one is under way"] >= 8
    assert changes["two"] >= 1
    assert changes["nonsense"] >= 8
    sim.settle()
    known = sim.world.configuration()
    assert known is not None
    assert 3 <= len(known.voters) == len(sim.world.members)


def test_three_members_stay_three(changes: Counter[str]) -> None:
    sim = FaultHarness("three")
    for seed in range(4):
        assert "removing" not in sim.inject("changes_at_once", seed)
        sim.run(0.5)
    assert changes["one is under way"] + changes["two"] >= 4
    assert len(sim.world.members) == 3
    sim.settle()


def test_changes_reach_a_new_leader_before_its_first_commit(changes: Counter[str]) -> None:
    sim = FaultHarness("five")
    led = set()
    for seed in range(12):
        led.add(sim.world.leader())
        before = changes["too early"]
        sim.inject("changes_at_first", seed)
        sim.run(3.0)
        led.add(sim.world.leader() if changes["too early"] > before else None)
    assert len(led - {None}) > 1
    assert changes["too early"] >= 6
    sim.settle()


def test_changes_reach_the_deposed_leader(changes: Counter[str]) -> None:
    sim = FaultHarness("five")
    for seed in range(40):
        sim.inject("changes_at_first", seed)
        sim.run(3.0)
        asked = [detail.split(",")[0].split() for name, detail in sim.reports if "cut" not in name]
        if any(len(names) > 1 and {*names} <= {*sim.world.hosts} for names in asked):
            return
    raise AssertionError("no request reached two leaders at once")
