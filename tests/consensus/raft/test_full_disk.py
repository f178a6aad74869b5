"""Availability and recovery with full disks."""

from random import Random

import pytest

from raftcoord.errors import StorageFull
from tests.consensus.harness.lockstep import World, acknowledged, kinds
from tests.consensus.harness.scenarios import (
    fill,
    led_by_a,
    propose_and_settle,
    retry_allocations,
    write_until_full,
)


def test_a_burst_that_meets_full_disks_leaves_a_leader_that_answers_reads() -> None:
    """Entries that cannot be written must not block votes and responses."""
    world = led_by_a(segment=1 << 15)
    for name in "ABC":
        fill(world, name)
    results = world.propose("A", *(f"{n:03}" + "x" * 1000 for n in range(200)))
    for _ in range(20):
        world.pump(rounds=1)
        retry_allocations(world)
    assert world.leaders == "A"
    assert {type(outcome.error) for outcome in results if outcome.kind == "refused"} == {
        StorageFull
    }
    assert len(results) == 200
    read = world.read("B")
    world.pump(rounds=2)
    assert read == [world["A"].core.commit]
    world.kill("A")
    world.campaign("B")
    world.pump("BC", rounds=3)
    assert world.leaders == "B"
    for name in "BC":
        world.disks[name].capacity = None
    retry_allocations(world)
    world.pump("BC", rounds=4)
    assert acknowledged(propose_and_settle(world, "B", "value")) == ["value"]


@pytest.mark.parametrize("seed", range(5))
def test_a_leader_stuck_on_full_followers_steps_down(seed: int) -> None:
    """The leader appends a burst before it learns that the other disks are full, then restarts."""
    world = led_by_a(segment=1 << 15)
    for name in "BC":
        fill(world, name)
    world.propose("A", *(f"{n:03}" + "x" * 1000 for n in range(200)))
    for _ in range(20):
        world.pump(rounds=1)
        retry_allocations(world)
    world.restart("A")
    world.chance = Random(seed).random
    world.campaign("A")
    for _ in range(1_500):
        world.pump(rounds=1, dt=0.01)
        retry_allocations(world)
    assert any(world[name].proposals.is_ready() for name in world.leaders)
    read = world.read("B")
    world.pump(rounds=3)
    assert read != [None]


def test_timers_append_nothing_while_disks_are_full() -> None:
    world = led_by_a(segment=1 << 15, advance=lambda term: b"advance")
    for name in "BC":
        fill(world, name)
    for name in "BC":
        write_until_full(world, name)
    world.pump(rounds=5)
    end = world["A"].core.last()
    world.members["A"].machine.next_deadline = lambda: 1
    world.pump(rounds=5)
    assert world["A"].core.last() == end
    world.kill("C")
    world.restart("A")
    world.campaign("A")
    world.pump(rounds=20)
    assert world["A"].proposals.is_ready()


def test_a_leader_whose_disk_is_full_hands_over_to_one_with_space() -> None:
    world = led_by_a(segment=1 << 15)
    fill(world, "A")
    write_until_full(world, "A")
    world.pump(rounds=3, dt=0.02)
    [leader] = world.leaders
    assert leader in "BC"
    results = world.propose(leader, "value")
    world.pump(rounds=2)
    assert acknowledged(results) == ["value"], "of three, one may be full"
    assert not world.holds("A", "value"), "it acknowledges nothing more"
    assert world[leader].core.followers["A"].full
    world.disks["A"].capacity = None
    retry_allocations(world)
    world.pump(rounds=4)
    assert world.holds("A", "value")
    assert world.seen("A") == world.seen("B") == world.seen("C")


def test_writes_are_rejected_if_all_disks_are_full() -> None:
    world = led_by_a(segment=1 << 15)
    for name in "ABC":
        fill(world, name)
    write_until_full(world, "A")
    world.pump(rounds=3, dt=0.02)
    [leader] = world.leaders
    for through in "ABC":
        results = propose_and_settle(world, through, "value")
        assert kinds(results) == ["refused"]
        assert isinstance(results[0].error, StorageFull)
    read = world.read(leader)
    world.exchange()
    assert read == [world[leader].core.commit], "reads need no room"
    for name in "ABC":
        world.disks[name].capacity = None
    retry_allocations(world)
    world.pump(rounds=4)
    results = propose_and_settle(world, leader, "value")
    world.pump(rounds=1)
    assert acknowledged(results) == ["value"]
    assert world.seen("A") == world.seen("B") == world.seen("C")


def test_a_follower_whose_disk_is_full_acknowledges_nothing_more() -> None:
    world = led_by_a(segment=1 << 15)
    fill(world, "C")
    write_until_full(world, "C")
    end = world["C"].core.last().index
    results = world.propose("A", "value")
    world.pump(rounds=4)
    assert acknowledged(results) == ["value"], "A and B are a majority"
    assert world["C"].core.last().index == end
    assert not world.holds("C", "value")
    assert world["A"].core.followers["C"].match_index <= end
    assert world.leaders == "A"
    world.isolate("B")
    results = world.propose("A", "with C alone")
    world.pump("AC", rounds=3)
    assert not acknowledged(results)
    world.disks["C"].capacity = None
    retry_allocations(world)
    world.pump("AC", rounds=3)
    assert acknowledged(results) == ["with C alone"]


def test_writes_before_a_full_disk_survive_power_cuts() -> None:
    world = led_by_a(segment=1 << 15)
    for name in "ABC":
        fill(world, name)
    count = write_until_full(world, "B")
    for name in "ABC":
        world.disks[name].capacity = None
        world.restart(name, power=True)
    world.elect("B")
    world.pump(rounds=4)
    assert len(world.seen("C")) >= count > 10


# Two of three members remain, both with full disks.


def pumped(world: World, rounds: int = 100) -> None:
    for _ in range(rounds):
        world.pump(rounds=1)
        retry_allocations(world)


def test_reads_work_after_many_elections_on_full_disks() -> None:
    world = led_by_a(segment=1 << 15)
    for name in "BC":
        fill(world, name)
    for name in "BC":
        write_until_full(world, name)
    world.kill("A")
    for name in "BCBCBCBCBC":
        world.campaign(name)
        pumped(world, 5)
        read = world.read(name)
        pumped(world, 5)
        assert read == [world[name].core.commit]
    for name in "BC":
        world.disks[name].capacity = None
    pumped(world, 5)
    assert acknowledged(propose_and_settle(world, "C", "value")) == ["value"]


def test_unreplicated_entries_block_until_space_is_freed() -> None:
    """The third member may have helped to commit these entries, so a leader must have them.

    No leader can become ready until space is freed. Then one does, without intervention.
    """
    world = led_by_a(segment=1 << 15)
    for name in "BC":
        fill(world, name)
    results = world.propose("A", *(f"{n:03}" + "x" * 1000 for n in range(200)))
    pumped(world, 20)
    fill(world, "A")
    world.kill("C")
    world.restart("A")
    pumped(world)
    assert not any(world[name].proposals.is_ready() for name in "AB")
    assert 0 < len(acknowledged(results)) < 200
    world.disks["B"].capacity = None
    pumped(world)
    leader = world.leaders
    assert world[leader].proposals.is_ready()
    world.disks["A"].capacity = None
    pumped(world, 5)
    assert acknowledged(propose_and_settle(world, leader, "value")) == ["value"]
