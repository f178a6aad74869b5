"""Garbage, corrupted segments and late bytes, as the members see them."""

from collections import Counter

import pytest

from chaos.simulation.runtime.endpoint import Endpoint
from tests.chaos.faults.harness import FaultHarness


def counted(sim: FaultHarness) -> Counter[str]:
    total = Counter[str]()
    for member in sim.world.members.values():
        if member.node is not None:
            total.update(member.node.status().counters)
    return total


REFUSALS = {
    "noise": {"refused_magic", "refused_timeout", "refused_closed"},
    "a hello": {"refused_secret", "refused_target", "refused_cluster", "refused_malformed"},
    "frames": {"refused_magic", "refused_timeout", "refused_closed"},
    "a replay": {"refused_secret"},
    "silence": {"refused_timeout", "refused_closed", "refused_full"},
}


@pytest.mark.parametrize("kind", REFUSALS)
def test_garbage_is_rejected_without_an_election(kind: str) -> None:
    sim = FaultHarness()
    before, leader = counted(sim), sim.world.leader()
    for seed in range(100):
        drawn = sim.try_inject("garbage", seed) and f" {kind}, " in sim.reports[-1][1]
        if drawn:
            sim.run(3.1)  # a handshake may take 3 seconds
        sim.end()
        more = counted(sim) - before
        if any(more[reason] for reason in REFUSALS[kind]):
            break
    else:
        pytest.fail(f"no {kind} was refused: {more}")
    assert sim.world.leader() == leader
    assert not sim.world.loop.is_alive("stranger")
    sim.settle()


def test_damaged_segment_breaks_its_connection() -> None:
    reasons = ("broken_checksum", "broken_length", "broken_body")
    broken = 0
    for seed in range(6):
        sim = FaultHarness(warmup=1.0)
        a, _, b = sim.inject("damaged_segment", seed).split()
        sim.run(1.0)
        more = sum(counted(sim)[reason] for reason in reasons)
        broken += more
        assert more == 1 or sim.net._damage, "a corrupted segment was accepted"
        assert sim.net.connections(a, b) == 1
    assert broken >= 3


def came_late(sim: FaultHarness, a: str, b: str) -> bool:
    """Return whether old bytes from `a` reach `b` while a newer connection exists."""
    came = False
    deliver_held = sim.net.deliver_held

    def noted(end: Endpoint) -> None:
        nonlocal came
        ends = [e for e in sim.net._endpoints if (e.host.name, e.peer.host.name) == (a, b)]
        newer = [e for e in ends if e.is_open and not e.is_late]
        came |= end.is_late and bool(newer) and bool(end.held)
        deliver_held(end)

    sim.net.deliver_held = noted  # type: ignore[method-assign]
    sim.run(3.0)
    sim.net.deliver_held = deliver_held  # type: ignore[method-assign]
    sim.run(1.0)
    return came


@pytest.mark.parametrize("dies", [True, False])
def test_late_bytes_come_when_a_newer_connection_is_there(dies: bool) -> None:
    sim = FaultHarness(load=40.0)
    came = 0
    for seed in range(40):
        if (
            not sim.try_inject("late_bytes", seed)
            or ("killed process" in sim.reports[-1][1]) != dies
        ):
            sim.end()
            sim.run(1.0)
            continue
        a, _, b = sim.reports[-1][1].split(",")[0].split()
        ends = [e for e in sim.net._endpoints if e.is_late]
        assert {(e.host.name, e.peer.host.name) for e in ends} == {(a, b)}
        came += came_late(sim, a, b)
        assert sim.net.connections(a, b) >= 1
        if came == 2:
            break
    assert came == 2
    sim.settle()
