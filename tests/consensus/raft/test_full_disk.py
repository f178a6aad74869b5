"""Availability and recovery when two of three members remain, both with full disks."""

from tests.consensus.harness.lockstep import World, acknowledged
from tests.consensus.raft.test_transfer import (
    fill,
    led_by_a,
    propose_and_settle,
    retry_allocations,
    write_until_full,
)


def pumped(world: World, rounds: int = 100) -> None:
    for _ in range(rounds):
        world.pump(rounds=1)
        retry_allocations(world)


def test_they_have_a_leader_that_answers_reads_after_many_elections() -> None:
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


def test_what_one_has_and_the_other_cannot_take_waits_for_room() -> None:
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
