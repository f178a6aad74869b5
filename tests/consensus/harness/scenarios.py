"""Steps of lockstep scenarios: electing a leader, proposing, and filling a disk."""

from typing import Any

from raftcoord.consensus.raft.pending import Outcome
from tests.consensus.harness.lockstep import World, acknowledged


def led_by_a(names: str = "ABC", **core: Any) -> World:
    """Return a cluster in which all members know A as the leader."""
    world = World(names, **core)
    world.elect("A")
    world.pump(rounds=2)
    return world


def propose_and_settle(world: World, name: str, payload: str) -> list[Outcome]:
    """Propose a payload and exchange messages until it has an outcome."""
    results = world.propose(name, payload)
    world.exchange(rounds=6)
    return results


def fill(world: World, name: str) -> None:
    """Leave no space for another file on a member's disk."""
    world.disks[name].capacity = world.disks[name].used()


def write_until_full(world: World, name: str, through: str = "A") -> int:
    """Write until the member reports a full disk. Return the number of acknowledged writes."""
    results = []
    for n in range(200):
        if world[name].core.log.full:
            return sum(len(acknowledged(outcomes)) for outcomes in results)
        results.append(world.propose(through, f"{n:03}" + "x" * 1000))
        world.exchange()
    raise AssertionError("the disk never filled up")


def retry_allocations(world: World) -> None:
    """Retry failed allocations and free space, as the driver does periodically."""
    for member in world.members.values():
        member.raft.snapshotter.check_space()
