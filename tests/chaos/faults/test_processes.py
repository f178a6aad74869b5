"""Process faults: kills, pauses and restarts."""

import asyncio
from itertools import pairwise

import pytest

from chaos.simulation.violation import Violation
from raftcoord.server.process import Process
from tests.chaos.faults.harness import FaultHarness


def started(sim: FaultHarness, name: str) -> int:
    return sum(what == ("started", name, life) for what in sim.seen.lives for life in (what[2],))


async def hang(process: Process) -> None:
    """Replace `Process.stop` with a shutdown that hangs."""
    await asyncio.sleep(60)


def test_kill_immediately_and_during_a_write() -> None:
    sim = FaultHarness()
    ways = set()
    for seed in range(30):
        report = sim.inject("kill", seed)
        sim.run(3.6)  # a kill during a write may take 2 s to trigger
        name = sim.reports[-2][1].partition(",")[0]
        ways.add("at once" if report == name else "in an operation")
        assert set(sim.world.alive()) == set(sim.world.members)
        details = [detail for _, detail in sim.reports if " middle write of " in detail]
        if details and len(ways) == 2:
            break
    assert ways == {"at once", "in an operation"}
    assert details
    assert set(sim.seen.why) == {"kill"}
    sim.settle()


def test_power_cut_during_a_write_leaves_half_a_record() -> None:
    torn = 0
    for seed in range(30):
        sim = FaultHarness(warmup=1.0)
        if not sim.try_inject("power_cut", seed):
            continue
        sim.run(2.5)
        details = [detail for _, detail in sim.reports if " of data/journal" in detail]
        torn += any("middle write" in detail or "after write" in detail for detail in details)
        assert set(sim.seen.why) <= {"power cut"}
        if torn == 2:
            break
    assert torn == 2


def test_kill_during_startup() -> None:
    sim = FaultHarness()
    sim.inject("kill_at_start")
    sim.run(4)
    lives = [what for what in sim.seen.lives if what[1] == sim.reports[0][1].partition(",")[0]]
    unopened = [a for a, b in pairwise(lives) if a[0] == "started" and b[0] == "stopped"]
    assert unopened, "no process was killed during startup"
    assert lives[-1][0] == "opened"


def test_kill_and_power_cut_of_several_members() -> None:
    for fault, least in (("kill_all", 3), ("power_cut_of_all", 3), ("power_cut_of_majority", 2)):
        sim = FaultHarness()
        assert len(sim.inject(fault).split()) == least
        assert len(sim.world.alive()) == 3 - least
        sim.run(2)
        assert len(sim.world.alive()) == 3
        assert len(sim.seen.why) == least


def test_kill_for_long() -> None:
    sim = FaultHarness()
    sim.inject("kill_for_long")
    sim.run(4.9)  # a kill during a write may take 2 s to trigger
    assert len(sim.world.alive()) == 2
    sim.run(8)
    assert len(sim.world.alive()) == 3


def test_pause_and_resume() -> None:
    sim = FaultHarness()
    leader = sim.world.leader()
    report = sim.inject("pause_leader")
    name, seconds = report.split()[0], float(report.split()[2])
    assert name == leader
    assert sim.world.members[name].paused
    assert name not in sim.world.alive()
    sim.run(seconds - 0.05)
    assert sim.world.members[name].paused
    sim.run(0.1)
    assert not sim.world.members[name].paused
    assert sim.seen.why == []


def test_end_of_pause_does_not_resume_a_restarted_process() -> None:
    sim = FaultHarness()
    name = sim.inject("pause").split()[0]
    sim.world.kill(name)
    sim.world.start(name)
    sim.run(0.2)
    sim.world.pause(name)
    sim.end()
    assert sim.world.members[name].paused


def test_all_are_restarted_one_by_one() -> None:
    ways = set()
    for seed in range(12):
        sim = FaultHarness()
        order = sim.inject("rolling_restart", seed).split()
        sim.run(12)
        assert sorted(order) == ["n1", "n2", "n3"]
        stops = [name for what, name, _ in sim.seen.lives if what == "stopped"]
        assert stops == order
        behind = sim.seen.lives[6:]
        assert [what for what, _, _ in behind] == ["stopped", "started", "opened"] * 3
        ways.add(tuple(sim.seen.why))
        if len(ways) == 2:
            break
    assert ways == {("kill",) * 3, ("SIGTERM",) * 3}


def test_graceful_stop_and_restart() -> None:
    sim = FaultHarness(load=40.0)
    leader = sim.world.leader()
    name = sim.inject("stop_leader")
    assert name == leader
    sim.run(5)
    assert sim.seen.why == ["SIGTERM"]
    assert set(sim.world.alive()) == set(sim.world.members)
    assert sim.inject("stop") in sim.world.members
    sim.settle()


def test_hanging_shutdown_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Process, "stop", hang)
    sim = FaultHarness()
    name = sim.inject("stop")
    assert not sim.world.stop(name, lambda: None), "a second SIGTERM is ignored"
    sim.run(7.5)
    with pytest.raises(Violation, match=f"liveness: {name} is still running after SIGTERM"):
        sim.run(1)


def test_kill_during_shutdown_is_valid(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Process, "stop", hang)
    sim = FaultHarness()
    name = sim.inject("stop")
    sim.world.kill(name)
    sim.world.start(name)
    sim.run(10)
    assert sim.seen.why == ["kill"]
    assert name in sim.world.alive()
