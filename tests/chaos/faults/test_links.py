"""Network faults: the directions they affect and their duration."""

from itertools import pairwise

import pytest

from tests.chaos.faults.harness import FaultHarness


def duration(report: str) -> float:
    return float(report.rpartition(" for ")[2].split()[0])


def test_split_partitions_two_groups_until_it_ends() -> None:
    sim = FaultHarness("five")
    report = sim.inject("split")
    blocked = sim.blocked()
    assert blocked
    assert blocked == {way[::-1] for way in blocked}
    group = {"n1"} | {b for b in sim.world.members if b != "n1" and ("n1", b) not in blocked}
    rest = sim.world.members.keys() - group
    assert blocked == {(a, b) for a in group for b in rest} | {(b, a) for a in group for b in rest}
    sim.run(duration(report) - 0.05)
    assert sim.blocked() == blocked
    sim.run(0.1)
    assert sim.blocked() == set()


def test_isolate_leader() -> None:
    sim = FaultHarness()
    leader = sim.world.leader()
    sim.inject("isolate_leader")
    others = sim.world.members.keys() - {leader}
    assert sim.blocked() == {(leader, b) for b in others} | {(b, leader) for b in others}


def test_deaf_and_mute() -> None:
    sim = FaultHarness()
    sim.inject("deaf")
    blocked = sim.blocked()
    (name,) = {b for _, b in blocked}
    assert blocked == {(a, name) for a in sim.world.members if a != name}
    sim.end()
    assert sim.blocked() == set()
    sim.inject("mute")
    (name,) = {a for a, _ in sim.blocked()}
    assert sim.blocked() == {(name, b) for b in sim.world.members if b != name}


def test_one_direction_and_one_link() -> None:
    sim = FaultHarness()
    sim.inject("one_way")
    assert len(sim.blocked()) == 1
    sim.end()
    sim.inject("cut_link")
    (one, other) = sim.blocked()
    assert one == other[::-1]


def test_overlapping_cuts_heal_when_the_last_ends() -> None:
    sim = FaultHarness()
    assert sim.try_inject("isolate_leader", 1, 3)
    first, second = (duration(report) for _, report in sim.reports)
    assert abs(first - second) > 0.2
    blocked = sim.blocked()
    sim.run(min(first, second) + 0.05)
    assert sim.blocked() == blocked
    sim.run(abs(first - second))
    assert sim.blocked() == set()


@pytest.mark.parametrize("seed", range(4))
def test_clients_and_members(seed: int) -> None:
    sim = FaultHarness()
    sim.inject("cut_clients", seed)
    blocked = sim.blocked()
    assert blocked
    assert all({a[0], b[0]} == {"n", "c"} for a, b in blocked)


def test_flapping() -> None:
    sim = FaultHarness()
    sim.inject("flapping")
    seen = []
    for _ in range(200):
        sim.run(0.02)
        seen.append(bool(sim.blocked()))
    assert sum(a != b for a, b in pairwise(seen)) > 5


def test_slowness_of_one_direction_and_of_all() -> None:
    sim = FaultHarness()
    report = sim.inject("slow_link")
    ((way, more),) = sim.net._slow.items()
    assert report.startswith(f"{way[0]} > {way[1]} {more * 1000:.0f} ms for ")
    sim.run(duration(report) + 0.05)
    assert not sim.net._slow
    sim.inject("slow_network")
    assert len(sim.net._slow) == 6
    sim.end()
    assert sim.net.is_healthy


def test_narrow_link_and_losses_end() -> None:
    sim = FaultHarness()
    for fault in ("narrow_link", "loss", "loss_with_reset"):
        report = sim.inject(fault)
        assert not sim.net.is_healthy
        sim.run(duration(report) + 0.1)
        assert sim.net.loss == sim.net.loss_reset == 0
        assert not sim.net._narrow


def connections(sim: FaultHarness) -> int:
    nodes = [member.node for member in sim.world.members.values()]
    return sum(node.status().counters["connections"] for node in nodes if node is not None)


def test_reset_links_reconnect() -> None:
    sim = FaultHarness()
    assert connections(sim) == 6
    a, b = sim.inject("reset").split()
    sim.run(1)
    assert connections(sim) == 8
    assert sim.net.connections(a, b) == 1
    sim.inject("storm")
    sim.run(8)
    assert connections(sim) > 8 + 3 * 2
    assert all(sim.net.connections("n1", name) == 1 for name in ("n2", "n3"))
