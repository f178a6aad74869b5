"""Lockstep steps that upgrade a member, or make a follower catch up from a snapshot."""

import dataclasses
from typing import Any

from chaos.simulation.cluster.builds import NEW
from raftcoord.commands import Envelope, Levels, encode
from raftcoord.consensus.raft.pending import Outcome
from raftcoord.machine import Machine
from raftcoord.server.operations.leader.duties import features
from tests.consensus.harness.lockstep import RunningMember, World, acknowledged


def build(world: World, levels: Levels) -> None:
    """Use this build for members started from now on."""
    world.machine = lambda: Machine(levels)
    world.settings = dataclasses.replace(world.settings, features=features(levels))


def upgrade(world: World, name: str, levels: Levels = NEW) -> RunningMember:
    build(world, levels)
    return world.restart(name)


def submit(world: World, name: str, command: Any) -> list[Outcome]:
    """Propose a command at a member, in the version that its gateway would choose."""
    machine = world.members[name].machine
    version = machine.levels.version(command, machine.level)
    results: list[Outcome] = []
    payload = encode(Envelope(name, 1, 0, 0, "", command, version), machine.levels)
    world[name].proposals.propose(payload, results.append)
    world.pump()
    return results


VALUES = [f"value-{n:02}" for n in range(60)]


def behind(**core: int) -> World:
    """Return a cluster in which C has just reconnected and needs leader A's snapshot."""
    world = World(**{"trailing_entries": 0, **core})
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("C")
    world.propose("A", *VALUES)
    world.pump("AB", rounds=4)
    world["A"].snapshotter.take_snapshot()
    world.pump("AB", rounds=2)
    assert world["A"].core.log[0][1] > world["C"].core.last().index
    world.heal("C")
    return world


def until_chunks(world: World, count: int) -> None:
    """Deliver messages one by one until C has `count` chunks."""
    for _ in range(200):
        if world.received("C") >= count * 64:
            return
        world.tick("A", dt=0.01)
        world.deliver("A", "C", 1)
        world.tick("C")
        world.deliver("C", "A")
        world.deliver("A", "B")
        world.deliver("B", "A")
    raise AssertionError("the snapshot does not travel")


def arrives(world: World, *, installs: int = 1) -> None:
    """Assert that C catches up with `installs` snapshots and then replicates normally."""
    world.pump(rounds=20)
    assert world.leaders, "a leader exists"
    [leader] = world.leaders
    results = world.propose(leader, "later")
    world.pump(rounds=3)
    assert acknowledged(results) == ["later"]
    assert world["C"].core.counters["installs"] == installs
    assert world.seen("C") == world.seen("A") == [*VALUES, "later"]
    assert world["C"].core.machine.clock == world["A"].core.machine.clock
    assert (
        world["A"].core.followers["C"].match_index == world["A"].core.last().index or leader != "A"
    )
