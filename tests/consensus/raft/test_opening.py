"""The entries with which a leader founds a cluster, or raises an old log before it serves."""

from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest

from chaos.simulation.cluster.builds import OLD, ORDINARY
from raftcoord.commands import LEVELS, Levels, OpenSession, level_of
from raftcoord.consensus.raft.core import HEADER, REGULAR, time_of
from raftcoord.consensus.raft.opening import first_command
from raftcoord.consensus.rules.identity import NO_FIRST_COMMAND
from raftcoord.machine import Machine
from raftcoord.machine.founding import NEW_BASES
from raftcoord.server.operations.leader.duties import features, founding_number, founding_payload
from tests.consensus.harness.lockstep import Stopped, World
from tests.consensus.harness.scenarios import fill, retry_allocations
from tests.consensus.raft.helpers import build, submit, upgrade

LOWEST = LEVELS.lowest_served
CLOSED = partial(founding_payload, closed=True)


def new_cluster(levels: Levels = LEVELS, **core: Any) -> World:
    core = {"features": features(levels), "founding": founding_payload} | core
    return World(machine=lambda: Machine(levels), **core)


def founding_of(world: World, name: str) -> int:
    with patch.object(world[name].core.net, "present", create=True):
        world[name].identity.present()
    return world[name].identity.founding


def open_session(world: World, name: str) -> int:
    (outcome,) = submit(world, name, ORDINARY)
    return int(outcome.reply.id)


def states(world: World) -> set[bytes]:
    return {b"".join(member.machine.pack()) for member in world.members.values()}


def test_a_request_that_waited_for_the_first_leader_follows_the_base() -> None:
    world = new_cluster()
    world.campaign("A")
    while not world.leaders:
        world.exchange(rounds=1)
    assert open_session(world, "A") > NEW_BASES.start


def test_the_leader_serves_no_read_before_the_base_is_committed() -> None:
    world = new_cluster()
    world.campaign("A")
    while not world.leaders:
        world.exchange(rounds=1)
    revisions: list[int] = []
    world["A"].reads.read(lambda _: revisions.append(world.members["A"].machine.revision))
    for _ in range(10):
        world.deliver("A", "B", 1)
        world.deliver("B", "A", 1)
        world.tick("A")
    assert revisions[0] > NEW_BASES.start


def test_later_leaders_keep_the_base() -> None:
    world = new_cluster()
    world.elect("A")
    first = open_session(world, "A")
    for name in "ABC":
        world.restart(name)
    world.elect("B")
    assert open_session(world, "B") == first + 1


def test_the_next_leader_draws_a_base_if_the_first_replicated_only_its_no_op() -> None:
    world = new_cluster()
    world.campaign("A")
    while not world.leaders:
        world.exchange(rounds=1)
    while world["B"].core.last().term == 0:
        assert world.deliver("A", "B", 1)
    assert world["B"].core.log.last_index < world["A"].core.log.last_index
    world.kill("A")
    world.elect("B", "BC")
    assert open_session(world, "B") > NEW_BASES.start
    world.start("A")
    world.pump()
    assert len(states(world)) == 1


def test_a_snapshot_without_commands_leaves_the_founding_number_open() -> None:
    """The member would otherwise count as one of another cluster after the first command."""
    world = new_cluster(founding_number=founding_number, trailing_entries=0)
    with patch("raftcoord.consensus.raft.raft.open_term", return_value=(0, 0)):
        world.kill("C")  # so that the level does not rise
        world.elect("A", "AB")
        world.pump()
    world["B"].snapshotter.take_snapshot()
    world.pump()
    assert world["B"].core.entries[0][2] > 0
    assert founding_of(world, "B") == 0
    world.restart("A")
    world.elect("A", "AB")
    world.pump()
    assert founding_of(world, "B") == founding_of(world, "A") > NO_FIRST_COMMAND


def stopped_at(level: int, **core: Any) -> World:
    """Return a cluster with one session, whose log is at `level`. A and B run this build."""
    founding = founding_payload if level >= 4 else None  # as in the releases
    world = new_cluster(Levels(*LEVELS.steps[:level]), founding=founding, **core)
    world.elect("A")
    open_session(world, "A")
    world.kill("C")
    world.settings = replace(world.settings, founding=founding_payload)
    for name in "AB":
        upgrade(world, name, LEVELS)
    return world


@pytest.mark.parametrize("level", range(1, LOWEST))
def test_a_majority_raises_an_old_log_and_keeps_its_numbers(level: int) -> None:
    world = stopped_at(level)
    world.campaign("B")
    while not world.leaders:
        world.exchange(rounds=1)
    second = open_session(world, "B")
    assert set(world.members["A"].machine.sessions.table.rows) == {second - 1, second}
    commands = [it[0][HEADER:] for it in world["B"].core.entries if it[0][:1] == REGULAR]
    assert level_of(commands[-2]) == world.members["A"].machine.level == LOWEST
    world.start("C")
    world.pump(rounds=30)
    assert len(states(world)) == 1
    assert world.members["C"].machine.level == LEVELS.highest


def test_a_member_of_the_previous_release_can_start_late() -> None:
    world = new_cluster()
    world.kill("C")
    world.elect("A", "AB")
    first = open_session(world, "A")
    build(world, OLD)
    world.start("C")
    world.pump(rounds=20)
    assert open_session(world, "C") == first + 1


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_the_log_rises_to_the_level_of_its_first_command(is_interrupted: bool) -> None:
    world = new_cluster(founding=CLOSED, batch=1)
    world.kill("C")
    world.campaign("A")
    while not world.leaders:
        world.exchange(rounds=1)
    if is_interrupted:
        while first_command(world["B"].core) is None:
            if not world.deliver("A", "B", 1):
                assert world.deliver("B", "A", 1)
        assert world["B"].core.log.last_index < world["A"].core.log.last_index
        world.kill("A")
        world.start("C")
        world.elect("B", "BC")
    world.pump()
    assert world.members["B"].machine.level == LEVELS.highest


def level_when_ready(world: World) -> int:
    """Elect A, let B take its entries one by one, and return A's level as soon as it serves."""
    world.campaign("A")
    while not world.leaders:
        world.exchange(rounds=1)
    while not world["A"].proposals.is_ready():
        world.deliver("A", "B", 1)
        world.tick("B")
        world.deliver("B", "A", 1)
        world.tick("A")
    return world.members["A"].machine.level


def test_the_leader_is_not_ready_before_an_old_log_has_risen() -> None:
    assert level_when_ready(stopped_at(LOWEST - 1, batch=1)) == LOWEST


def test_the_leader_is_not_ready_before_it_has_founded_the_cluster() -> None:
    world = new_cluster(founding=CLOSED, batch=1)
    world.kill("C")
    assert level_when_ready(world) == LEVELS.highest


def test_a_late_first_command_has_the_time_that_has_passed() -> None:
    world = new_cluster()
    world.kill("C")
    with patch("raftcoord.consensus.raft.raft.open_term", return_value=(0, 0)):
        world.elect("A", "AB")
    world.pump(rounds=50)
    before = world["A"].proposals.cluster_time()
    world["A"].transfer("B", lambda _: None)
    world.exchange(rounds=10)
    assert time_of(first_command(world["B"].core)[0]) > before - 100 > 2000


def test_an_old_log_rises_although_all_disks_are_full() -> None:
    """Deletions, which would free space, wait for the rise."""
    world = new_cluster(Levels(*LEVELS.steps[: LOWEST - 1]), segment=1 << 15)
    world.elect("A")
    for name in "ABC":
        fill(world, name)
    while not all(world[name].core.log.full for name in "BC"):
        submit(world, "A", OpenSession(500_000, meta={"x": "x" * 1000}))
        retry_allocations(world)
    for name in "ABC":
        upgrade(world, name, LEVELS)
    world.pump(rounds=2)
    retry_allocations(world)
    world.campaign("A")
    world.pump(rounds=30)
    assert all(world[name].core.log.full for name in "BC")
    assert all(world[name].proposals.is_ready() for name in "ABC")


def test_an_old_log_does_not_rise_while_a_member_that_lacks_the_level_runs() -> None:
    world = stopped_at(LOWEST - 1)
    for name in "AB":
        world[name].core.net.too_old = ["C"]
    world.pump(rounds=100)
    assert not world.leaders
    for name in "AB":
        world[name].core.net.too_old = ["no member"]
    world.pump(rounds=100)
    assert world.members["A"].machine.level == LOWEST


def test_an_old_member_does_not_block_a_log_that_has_risen() -> None:
    world = stopped_at(LOWEST - 1)
    world.campaign("A")
    while world["B"].core.last().term < 2 or world["B"].core.last() != world["A"].core.last():
        world.exchange(rounds=1)
    for name in "AB":
        world.restart(name).raft.core.net.too_old = ["C"]
        assert world.members[name].machine.level < LOWEST
    world.pump(rounds=100)
    assert world.members["A"].machine.level == LOWEST


def test_a_member_of_the_previous_release_is_stopped_before_it_meets_the_first_command() -> None:
    world = new_cluster(founding=CLOSED)
    world.kill("C")
    world.campaign("A")
    while not world.leaders:
        world.exchange(rounds=1)
    build(world, OLD)
    world.start("C")
    with pytest.raises(Stopped, match=f"the cluster has feature level {LEVELS.highest}"):
        world.deliver("A", "C")


def test_a_deposed_founder_does_not_stop_a_member_of_the_previous_release() -> None:
    world = new_cluster(founding=CLOSED)
    world.kill("C")
    world.campaign("A")
    while not world.leaders:
        world.exchange(rounds=1)
    world.isolate("A")
    world.settings = replace(world.settings, founding=founding_payload)
    world.restart("B")
    build(world, OLD)
    world.start("C")
    world.isolate("A")
    world.elect("B", "BC")
    world.connect("A", "B")
    world.pump(rounds=6)
    world.connect("A", "C")
    world.pump()
    assert {member.machine.level for member in world.members.values()} == {LOWEST}
